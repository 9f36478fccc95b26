package pgbouncer

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/hostfs"
	"ferryman/internal/wait"
	"ferryman/model"
)

const (
	socketName = "control.sock"
	// directiveName has the latest Directive, so that a restart does not depend on the agent.
	directiveName = "directive.json"
)

// Run runs the pooler in dir until stop is done and the directive's notice has passed. Only one may
// run there at a time.
func Run(stop context.Context, dir string, log *slog.Logger) error {
	ctx, cancel := context.WithCancel(context.WithoutCancel(stop))
	defer cancel()
	k := &keeper{dir: dir, log: log}
	if d, err := Saved(dir); err == nil {
		k.accept(d)
	} else if !errors.Is(err, fs.ErrNotExist) {
		log.Warn("the pooler is waiting for its agent", "error", err)
	}
	socket := filepath.Join(dir, socketName)
	if err := os.Remove(socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return err
	}
	server := &http.Server{ReadTimeout: time.Minute, Handler: k.routes(ctx)}
	var tasks sync.WaitGroup
	tasks.Go(func() { _ = server.Serve(listener) }) // it only ends by Shutdown
	tasks.Go(func() {
		for ; ctx.Err() == nil; wait.Sleep(ctx, time.Second) {
			k.survey(ctx)
			k.follow(ctx, nil)
			k.compareProgram(ctx)
		}
	})
	tasks.Go(func() {
		for ; ctx.Err() == nil; wait.Sleep(ctx, time.Second) {
			k.tendLookup(ctx)
			k.follow(ctx, nil)
		}
	})
	tasks.Go(func() {
		defer k.watcher.close()
		for ; ctx.Err() == nil; wait.Sleep(ctx, watchInterval) {
			k.watch(ctx)
			k.follow(ctx, nil)
		}
	})
	tasks.Go(func() {
		defer cancel()
		<-stop.Done()
		wait.Sleep(ctx, k.announceStop())
	})
	for ; ctx.Err() == nil; wait.Sleep(ctx, time.Second/2) {
		k.follow(ctx, nil)
	}
	err = server.Shutdown(context.WithoutCancel(ctx))
	tasks.Wait()
	k.stop()
	return err
}

// routes returns the handler of the control socket. A caller that misses an answer asks again.
func (k *keeper) routes(ctx context.Context) http.Handler {
	mux := http.NewServeMux()
	route := func(pattern string, serve func(io.Reader) (any, error)) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if answer, err := serve(r.Body); err != nil {
				http.Error(w, err.Error(), http.StatusBadRequest)
			} else {
				_ = json.NewEncoder(w).Encode(answer)
			}
		})
	}
	route("GET /{$}", func(io.Reader) (any, error) {
		return model.PoolerStatus{Running: k.running.Load(), Stopping: k.stopping.Load()}, nil
	})
	route("POST /{$}", func(body io.Reader) (any, error) {
		var d Directive
		if err := json.NewDecoder(body).Decode(&d); err != nil {
			return nil, err
		}
		return k.follow(ctx, &d), nil
	})
	route("GET /pools", func(io.Reader) (any, error) { return k.listPools(ctx) })
	route("POST /renew", func(io.Reader) (any, error) { return nil, k.renew(ctx) })
	return mux
}

// announceStop returns how long the pooler should still take clients.
func (k *keeper) announceStop() time.Duration {
	k.stopping.Store(true)
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.process == nil {
		return 0
	}
	return k.directive.Notice.Std()
}

// TakesClients reports whether new clients should be sent to the pooler in dir. It needs no agent.
func TakesClients(ctx context.Context, dir string) bool {
	c := NewClient(dir)
	defer c.Close()
	var status model.PoolerStatus
	return c.call(ctx, http.MethodGet, "", nil, &status) == nil && status.TakesClients()
}

// Saved returns the latest directive for the pooler in dir. It is never Current.
func Saved(dir string) (d Directive, err error) {
	err = hostfs.ReadJSON(filepath.Join(dir, directiveName), &d)
	return d, err
}

// Client is the agent's connection to the pooler. It is not safe for concurrent use.
type Client struct {
	dir  string
	http http.Client
}

// NewClient returns a client of the pooler in dir.
func NewClient(dir string) *Client {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(dir, socketName))
	}
	return &Client{dir: dir, http: http.Client{Transport: &http.Transport{DialContext: dial}, Timeout: 2 * consoleTimeout}}
}

// StartedBefore reports whether program has been installed since the pooler's start.
func (c *Client) StartedBefore(program string) bool {
	var stat unix.Stat_t
	socket, err := os.Stat(filepath.Join(c.dir, socketName))
	if err != nil || unix.Stat(program, &stat) != nil {
		return false
	}
	installed := time.Unix(stat.Ctim.Unix()) // a package sets the other times
	return socket.ModTime().Before(installed) && installed.Before(time.Now())
}

// Close closes the connection. The pooler keeps running.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Save creates the pooler's directory, and leaves d there for its next start.
func (c *Client) Save(d Directive) error {
	d.Current, d.Pause, d.PauseFor = false, 0, 0
	raw, _ := json.Marshal(d) // cannot fail for these field types
	path := filepath.Join(c.dir, directiveName)
	if saved, _ := os.ReadFile(path); bytes.Equal(raw, saved) {
		return nil
	}
	if err := os.MkdirAll(c.dir, 0o700); err != nil {
		return err
	}
	return atomicfile.Write(path, raw, 0o600, atomicfile.NoSync())
}

// Send returns the pooler's status once it has acted on d. It does not wait for transactions.
func (c *Client) Send(ctx context.Context, d Directive) (status model.PoolerStatus, err error) {
	raw, _ := json.Marshal(d) // cannot fail for these field types
	err = c.call(ctx, http.MethodPost, "", raw, &status)
	return status, err
}

// Pools returns the pools that have clients or server connections.
func (c *Client) Pools(ctx context.Context) (pools []Pool, err error) {
	err = c.call(ctx, http.MethodGet, "pools", nil, &pools)
	if errors.As(err, new(*json.UnmarshalTypeError)) {
		err = errors.New("it still runs an earlier release, and restarts after the last agent's upgrade; see `ferryman status`")
	}
	return pools, err
}

// Renew has the server connections replaced, each after its transaction.
func (c *Client) Renew(ctx context.Context) error {
	return c.call(ctx, http.MethodPost, "renew", nil, new(any))
}

func (c *Client) call(ctx context.Context, method, path string, body []byte, answer any) error {
	request, err := http.NewRequestWithContext(ctx, method, "http://pooler/"+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	response, err := c.http.Do(request)
	if err != nil {
		return errors.Unwrap(err) // without the made-up URL
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(response.Body) // what has arrived is the best explanation
		return fmt.Errorf("the pooler has answered: %s", model.Brief(string(text)))
	}
	return json.NewDecoder(response.Body).Decode(answer)
}
