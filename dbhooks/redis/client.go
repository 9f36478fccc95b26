package redis

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	goredis "github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"ferryman/dbhooks"
)

// The keys of dbhooks.Config's Extra that say how the servers are reached.
const (
	Connect       = "connect"         // of this node's own: host:port, or the path of a unix socket; else its address
	TLSCA         = "tls_ca_file"     // the authorities of the servers' certificates; without it there is no TLS
	TLSCert       = "tls_cert_file"   // the certificate that is shown to them
	TLSKey        = "tls_key_file"    // and its key
	TLSServerName = "tls_server_name" // the name in their certificates, where that is not the host of their address
)

// quiet keeps go-redis from writing to stderr what its callers get as an error.
type quiet struct{}

func (quiet) Printf(context.Context, string, ...any) {}

func init() { goredis.SetLogger(quiet{}) }

// client talks to one process: over the connection that was made first, and none after it.
type client struct {
	*goredis.Client
	conn net.Conn
	made time.Time
	lost atomic.Bool  // it broke, or was given up in the middle of an answer
	said atomic.Value // the error with which the server greeted; go-redis goes on, and sees only that it is closed then
	kept bool         // by who bound an engine to it, until that ends it
}

// ownName is what our connections are called in CLIENT LIST.
const ownName = "ferryman"

// dial connects to the server, or says that nothing listens. The connection belongs to one process
// and one operation.
func (e *Engine) dial(ctx context.Context) (*server, error) {
	if e.held != nil {
		return &server{Engine: e, client: e.held}, nil
	}
	c, err := e.reach(ctx, e.here())
	return &server{Engine: e, client: c}, err
}

// here is where the agent reaches its node's server.
func (e *Engine) here() string { return cmp.Or(e.cfg.Extra[Connect], e.cfg.Address) }

// connectWith connects to an instance. The user and the CA are the same on all nodes.
func (e *Engine) connectWith(ctx context.Context, addr, password string) (*client, error) {
	network := "tcp"
	if filepath.IsAbs(addr) {
		network = "unix"
	}
	conn, err := (&net.Dialer{}).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	if e.cfg.Extra[TLSCA] != "" && network == "tcp" {
		secured, err := e.secure(ctx, conn, addr)
		if err != nil {
			conn.Close()
			return nil, err
		}
		conn = secured
	}
	return newClient(conn, e.cfg.Username, password), nil
}

// secure makes a connection one by TLS. The files are read each time, so that a new certificate is
// used at once.
func (e *Engine) secure(ctx context.Context, conn net.Conn, addr string) (net.Conn, error) {
	extra := e.cfg.Extra
	raw, err := os.ReadFile(extra[TLSCA])
	if err != nil {
		return nil, fmt.Errorf("database.tls_ca_file: %w", err)
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	cfg := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: cmp.Or(extra[TLSServerName], host), MinVersion: tls.VersionTLS12}
	if !cfg.RootCAs.AppendCertsFromPEM(raw) {
		return nil, fmt.Errorf("database.tls_ca_file: %s contains no certificate", extra[TLSCA])
	}
	if extra[TLSCert] != "" {
		own, err := tls.LoadX509KeyPair(extra[TLSCert], extra[TLSKey])
		if err != nil {
			return nil, fmt.Errorf("database.tls_cert_file and tls_key_file: %w", err)
		}
		cfg.Certificates = []tls.Certificate{own}
	}
	secured := tls.Client(conn, cfg)
	if err := secured.HandshakeContext(ctx); err != nil {
		return nil, fmt.Errorf("TLS with %s: %w", addr, err)
	}
	return secured, nil
}

// connect is for those who know no more of a server than its address.
func connect(ctx context.Context, addr, username, password string) (*client, error) {
	return New(dbhooks.Config{Username: username, Password: password}).reach(ctx, addr)
}

// newClient makes a client whose contexts are obeyed. Its pool gets the one connection, and an
// error whenever it would make another: go-redis connects through the dialer alone.
func newClient(conn net.Conn, username, password string) *client {
	var taken atomic.Bool
	dialer := func(context.Context, string, string) (net.Conn, error) {
		if taken.Swap(true) {
			return nil, dbhooks.ErrGone
		}
		return conn, nil
	}
	pool := goredis.NewClient(&goredis.Options{
		Addr: conn.RemoteAddr().String(), Dialer: dialer, Username: username, Password: password, ClientName: ownName, Protocol: 2, DisableIdentity: true, ContextTimeoutEnabled: true,
		MaxRetries: -1, DialerRetries: 1, PoolSize: 1, ReadTimeout: time.Minute,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	})
	c := &client{Client: pool, conn: conn, made: time.Now()}
	pool.AddHook(c)
	return c
}

// DialHook implements goredis.Hook.
func (c *client) DialHook(next goredis.DialHook) goredis.DialHook { return next }

// ProcessPipelineHook implements goredis.Hook.
func (c *client) ProcessPipelineHook(next goredis.ProcessPipelineHook) goredis.ProcessPipelineHook {
	return next
}

// ProcessHook notes when the connection is lost, and has each command's error say what to do about
// it.
func (c *client) ProcessHook(next goredis.ProcessHook) goredis.ProcessHook {
	return func(ctx context.Context, cmd goredis.Cmder) error {
		err := next(ctx, cmd)
		if !answered(err) {
			c.lost.Store(true)
			if said, ok := c.said.Load().(string); ok {
				err = fmt.Errorf("%s: %w", said, err)
			}
		} else if err != nil && cmd.Name() == "hello" {
			c.said.Store(err.Error())
		}
		if err != nil {
			err = c.explain(err)
			cmd.SetErr(err)
		}
		return err
	}
}

// Close ends a connection that belongs to one operation.
func (c *client) Close() error {
	if c.kept {
		return nil
	}
	return c.end()
}

// end closes the connection, also when no command ever used it.
func (c *client) end() error {
	err := c.Client.Close()
	c.conn.Close()
	return err
}

// lacks finds the command that an ACL user may not run: "config|set".
var lacks = regexp.MustCompile(`^NOPERM .* run the '([^']+)' command`)

// explain says what to do where the server refuses the agent. One that lets in nobody from another
// host says so too, and closes, and mostly only the latter is seen.
func (c *client) explain(err error) error {
	if err == nil {
		return nil
	}
	text, user := err.Error(), cmp.Or(c.Options().Username, "default")
	at, ok := c.conn.RemoteAddr().(*net.TCPAddr)
	closed := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) || strings.Contains(text, "DENIED")
	switch command := lacks.FindStringSubmatch(text); {
	case command != nil:
		return fmt.Errorf("%w; grant user %s this permission on every node: ACL SETUSER %[2]s +%[3]s", err, user, command[1])
	case strings.HasPrefix(text, "NOAUTH"):
		return fmt.Errorf("%w; set database.password_file on every node", err)
	case strings.HasPrefix(text, "WRONGPASS"):
		return fmt.Errorf("%w; database.password_file does not contain the correct password for user %s", err, user)
	case full(err):
		return fmt.Errorf("%w; the maxclients limit has been reached", err)
	case closed && ok && !at.IP.IsLoopback() && c.Options().Password == "":
		return fmt.Errorf("%w; without a password, Redis accepts only loopback connections; set "+
			"database.password_file on every node", err)
	}
	return err
}

// answered says that an error, or none, is the server's own word.
func answered(err error) bool {
	var said goredis.Error
	return err == nil || errors.As(err, &said)
}

// ping says why the server does not let this client in, if it does not. One that cannot write to
// its disk answers with that, and so does answer.
func (c *client) ping(ctx context.Context) error {
	err := c.Ping(ctx).Err()
	if err != nil && strings.HasPrefix(err.Error(), "MISCONF") {
		return nil
	}
	return err
}

// full says that a server lives, and lets in no further client.
func full(err error) bool {
	return err != nil && strings.Contains(err.Error(), "max number of clients")
}

// absent says that nobody listens there.
func absent(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, fs.ErrNotExist) && isDial(err)
}

func isDial(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}

// sendAway ends the connections of all clients but ours, so that they look for the primary anew.
// Most ask a Sentinel only when they connect, and what was their primary would refuse their writes
// for as long as they stay. Who cannot be sent away stays.
func (c *client) sendAway(ctx context.Context) {
	list, _ := c.Do(ctx, "client", "list").Text()
	for line := range strings.Lines(list) {
		fields := map[string]string{}
		for _, f := range strings.Fields(line) {
			name, value, _ := strings.Cut(f, "=")
			fields[name] = value
		}
		if fields["name"] != ownName && !strings.ContainsAny(fields["flags"], "MS") { // nor a primary or a replica
			_ = c.Do(ctx, "client", "kill", "id", fields["id"]).Err()
		}
	}
}

func ask(ctx context.Context, c *client) (info, error) {
	text, err := c.Info(ctx).Result()
	if err != nil {
		return nil, err
	}
	in := parseInfo(text)
	if in["role"] == "" {
		return nil, errors.New("INFO output has no role field; check this user's ACL permissions")
	}
	return in, nil
}
