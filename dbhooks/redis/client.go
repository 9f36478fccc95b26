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
	"ferryman/internal/host/hostname"
)

// Keys in dbhooks.Config.Extra that control how the engine connects to servers.
const (
	Connect       = "connect"         // local host:port or Unix socket; defaults to Address
	TLSCA         = "tls_ca_file"     // CA of the servers' certificates; enables TLS
	TLSCert       = "tls_cert_file"   // client certificate
	TLSKey        = "tls_key_file"    // key of the client certificate
	TLSServerName = "tls_server_name" // name in the servers' certificates, if not the host
)

// silentLogger keeps go-redis from logging errors to stderr that it also returns.
type silentLogger struct{}

func (silentLogger) Printf(context.Context, string, ...any) {}

func init() { goredis.SetLogger(silentLogger{}) }

// client talks to one server process over one connection. It never reconnects.
type client struct {
	*goredis.Client
	conn   net.Conn
	made   time.Time
	shares atomic.Int32 // users besides the first; the last Close closes the connection
	said   atomic.Value // the error reply to HELLO; go-redis ignores it and sees only the close
	amend  func(info)   // corrects the result of INFO; may be nil
	kept   bool         // owned by a bound engine, which closes it
}

// ownName is the name of the agent's connections in CLIENT LIST.
const ownName = "ferryman"

// dial connects to the local server for one operation. A bound engine reuses its connection.
func (e *Engine) dial(ctx context.Context) (*server, error) {
	if e.held != nil {
		return &server{Engine: e, client: e.held}, nil
	}
	c, err := e.reach(ctx, e.localAddress())
	return &server{Engine: e, client: c}, err
}

// localAddress returns the address at which the agent connects to the local server.
func (e *Engine) localAddress() string { return cmp.Or(e.cfg.Extra[Connect], e.cfg.Address) }

// connectWith connects to an instance. The user and the CA are the same on all nodes.
func (e *Engine) connectWith(ctx context.Context, addr, password string) (*client, error) {
	network := "tcp"
	if filepath.IsAbs(addr) {
		network = "unix"
	}
	conn, err := hostname.Dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	if e.cfg.Extra[TLSCA] != "" && network == "tcp" {
		secured, err := e.handshake(ctx, conn, addr)
		if err != nil {
			conn.Close()
			return nil, handshakeError{err}
		}
		conn = secured
	}
	c := newClient(conn, e.cfg.Username, password)
	if e.cfg.Dir != "" && addr == e.localAddress() {
		c.amend = e.nameSource
	}
	return c, nil
}

// handshakeError is a failure to set up TLS on a connection that was established.
type handshakeError struct{ error }

func (e handshakeError) Unwrap() error { return e.error }

// handshake performs a TLS handshake on conn. It reads the files each time, so that a renewed
// certificate takes effect immediately.
func (e *Engine) handshake(ctx context.Context, conn net.Conn, addr string) (net.Conn, error) {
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

// connect connects to a server without an Engine.
func connect(ctx context.Context, addr, username, password string) (*client, error) {
	return New(dbhooks.Config{Username: username, Password: password}).reach(ctx, addr)
}

// newClient returns a client that honors context deadlines. Its dialer, the only way in which
// go-redis connects, returns conn once and fails after that.
func newClient(conn net.Conn, username, password string) *client {
	var taken atomic.Bool
	dialer := func(context.Context, string, string) (net.Conn, error) {
		if taken.Swap(true) {
			return nil, dbhooks.ErrGone
		}
		return conn, nil
	}
	pool := goredis.NewClient(&goredis.Options{
		Addr: conn.RemoteAddr().String(), Dialer: dialer, Username: username, Password: password,
		ClientName: ownName, Protocol: 2, DisableIdentity: true, ContextTimeoutEnabled: true,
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

// ProcessHook adds advice to command errors.
func (c *client) ProcessHook(next goredis.ProcessHook) goredis.ProcessHook {
	return func(ctx context.Context, cmd goredis.Cmder) error {
		err := next(ctx, cmd)
		if !isServerReply(err) {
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

// Close closes the connection, unless a bound engine owns it or another user shares it.
func (c *client) Close() error {
	if c.kept || c.shares.Add(-1) >= 0 {
		return nil
	}
	return c.end()
}

// end closes the connection, even if no command has used it.
func (c *client) end() error {
	err := c.Client.Close()
	c.conn.Close()
	return err
}

// deniedCommand extracts the denied command, such as "config|set", from an ACL error.
var deniedCommand = regexp.MustCompile(`^NOPERM .* run the '([^']+)' command`)

// explain adds advice to an error with which the server refuses the agent. A server in protected
// mode replies DENIED and closes the connection, but often only the close is seen.
func (c *client) explain(err error) error {
	if err == nil {
		return nil
	}
	text, user := err.Error(), cmp.Or(c.Options().Username, "default")
	at, ok := c.conn.RemoteAddr().(*net.TCPAddr)
	closed := isClosed(err) || strings.Contains(text, "DENIED")
	switch command := deniedCommand.FindStringSubmatch(text); {
	case command != nil:
		return fmt.Errorf("%w; grant user %s this permission on every node: ACL SETUSER %[2]s +%[3]s", err, user, command[1])
	case strings.HasPrefix(text, "NOAUTH"):
		return fmt.Errorf("%w; set database.password_file on every node", err)
	case strings.HasPrefix(text, "WRONGPASS"):
		return fmt.Errorf("%w; database.password_file does not contain the correct password for user %s", err, user)
	case isMaxClients(err):
		return fmt.Errorf("%w; the maxclients limit has been reached", err)
	case closed && ok && !at.IP.IsLoopback() && c.Options().Password == "":
		return fmt.Errorf("%w; without a password, Redis accepts only loopback connections; set "+
			"database.password_file on every node", err)
	}
	return err
}

// isServerReply reports whether err is nil or an error reply from the server.
func isServerReply(err error) bool {
	var said goredis.Error
	return err == nil || errors.As(err, &said)
}

// ping returns an error if the server does not accept this client. MISCONF (the server cannot write
// to its disk) counts as accepted.
func (c *client) ping(ctx context.Context) error {
	err := c.Ping(ctx).Err()
	if err != nil && strings.HasPrefix(err.Error(), "MISCONF") {
		return nil
	}
	return err
}

// isMaxClients reports whether err means that the server has reached maxclients.
func isMaxClients(err error) bool {
	return err != nil && strings.Contains(err.Error(), "max number of clients")
}

// isLoading reports whether err is the reply of a server that is loading its dataset.
func isLoading(err error) bool { return err != nil && strings.HasPrefix(err.Error(), "LOADING") }

// isClosed reports whether err means that the server closed the connection.
func isClosed(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// isNotListening reports whether err means that nothing is listening.
func isNotListening(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, fs.ErrNotExist) && isDial(err)
}

func isDial(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}

// sendAway disconnects all clients except the agent, so that they look up the primary again. Most
// clients ask a Sentinel only when they connect, and would otherwise keep writing to the old
// primary in vain. Failures are ignored.
func (c *client) sendAway(ctx context.Context) {
	list, _ := c.Do(ctx, "client", "list").Text()
	for line := range strings.Lines(list) {
		fields := clientFields(line)
		if fields["name"] != ownName && !strings.ContainsAny(fields["flags"], "MS") { // keep replication links
			_ = c.Do(ctx, "client", "kill", "id", fields["id"]).Err()
		}
	}
}

// clientFields parses a line of CLIENT LIST.
func clientFields(line string) info {
	fields := info{}
	for _, f := range strings.Fields(line) {
		name, value, _ := strings.Cut(f, "=")
		fields[name] = value
	}
	return fields
}

func queryInfo(ctx context.Context, c *client) (info, error) {
	text, err := c.Info(ctx).Result()
	if err != nil {
		return nil, err
	}
	in := parseInfo(text)
	if in["role"] == "" {
		return nil, errors.New("INFO output has no role field; check this user's ACL permissions")
	}
	if c.amend != nil {
		c.amend(in)
	}
	return in, in.checkFormat()
}
