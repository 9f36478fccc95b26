// Package session connects to servers, classifies their errors, and has the commands that several
// components send.
package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	goredis "github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis/internal/info"
)

// silentLogger keeps go-redis from logging errors to stderr that it also returns.
type silentLogger struct{}

func (silentLogger) Printf(context.Context, string, ...any) {}

func init() { goredis.SetLogger(silentLogger{}) }

// commands is the part of go-redis's client that the engine uses. Embedding the client itself would
// make every package that imports this one compile 1,500 method wrappers, which each binary's
// linker has to read.
type commands interface {
	Do(ctx context.Context, args ...any) *goredis.Cmd
	Ping(ctx context.Context) *goredis.StatusCmd
	Info(ctx context.Context, sections ...string) *goredis.StringCmd
	ConfigGet(ctx context.Context, parameter string) *goredis.MapStringStringCmd
	ConfigSet(ctx context.Context, parameter, value string) *goredis.StatusCmd
	LastSave(ctx context.Context) *goredis.IntCmd
	Time(ctx context.Context) *goredis.TimeCmd
	Get(ctx context.Context, key string) *goredis.StringCmd
	Set(ctx context.Context, key string, value any, expiration time.Duration) *goredis.StatusCmd
	Wait(ctx context.Context, replicas int, timeout time.Duration) *goredis.IntCmd
	Pipelined(ctx context.Context, fn func(goredis.Pipeliner) error) ([]goredis.Cmder, error)
	Close() error
}

// Client talks to one server process over one connection. It never reconnects.
type Client struct {
	commands
	username, password string

	conn   net.Conn
	Made   time.Time
	Shares atomic.Int32      // users besides the first; the last Close closes the connection
	said   atomic.Value      // the error reply to HELLO; go-redis ignores it and sees only the close
	amend  func(info.Fields) // corrects the result of INFO; may be nil
	Kept   bool              // owned by a bound engine, which closes it
}

// OwnName is the name of the agent's connections in CLIENT LIST.
const OwnName = "ferryman"

// NewClient returns a client that honors context deadlines. Its dialer, the only way in which
// go-redis connects, returns conn once and fails after that.
func NewClient(conn net.Conn, username, password string) *Client {
	var taken atomic.Bool
	dialer := func(context.Context, string, string) (net.Conn, error) {
		if taken.Swap(true) {
			return nil, dbhooks.ErrGone
		}
		return conn, nil
	}
	pool := goredis.NewClient(&goredis.Options{
		Addr: conn.RemoteAddr().String(), Dialer: dialer, Username: username, Password: password,
		ClientName: OwnName, Protocol: 2, DisableIdentity: true, ContextTimeoutEnabled: true,
		MaxRetries: -1, DialerRetries: 1, PoolSize: 1, ReadTimeout: time.Minute,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	})
	c := &Client{commands: pool, username: username, password: password, conn: conn, Made: time.Now()}
	pool.AddHook(c)
	return c
}

// Password returns the password with which c has logged in.
func (c *Client) Password() string { return c.password }

// DialHook implements goredis.Hook.
func (c *Client) DialHook(next goredis.DialHook) goredis.DialHook { return next }

// ProcessPipelineHook implements goredis.Hook.
func (c *Client) ProcessPipelineHook(next goredis.ProcessPipelineHook) goredis.ProcessPipelineHook {
	return next
}

// ProcessHook adds advice to command errors.
func (c *Client) ProcessHook(next goredis.ProcessHook) goredis.ProcessHook {
	return func(ctx context.Context, cmd goredis.Cmder) error {
		err := next(ctx, cmd)
		if !IsServerReply(err) {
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

// Close closes the connection, unless c is nil, a bound engine owns it or another user shares it.
func (c *Client) Close() error {
	if c == nil || c.Kept || c.Shares.Add(-1) >= 0 {
		return nil
	}
	return c.Disconnect()
}

// Disconnect closes the connection, even if no command has used it.
func (c *Client) Disconnect() error {
	err := c.commands.Close()
	c.conn.Close()
	return err
}

// Probe returns an error if the server rejects this client. MISCONF (the server cannot write
// to its disk) and MASTERDOWN (it has no data to serve) count as accepted.
func (c *Client) Probe(ctx context.Context) error {
	err := c.Ping(ctx).Err()
	if err != nil && (strings.HasPrefix(err.Error(), "MISCONF") || strings.HasPrefix(err.Error(), "MASTERDOWN")) {
		return nil
	}
	return err
}

// SendAway disconnects all clients except the agent, so that they look up the primary again. Most
// clients ask a Sentinel only when they connect, and would otherwise keep writing to the old
// primary in vain. Failures are ignored.
func (c *Client) SendAway(ctx context.Context) {
	list, _ := c.Do(ctx, "client", "list").Text()
	for line := range strings.Lines(list) {
		fields := info.ParseClient(line)
		if fields["name"] != OwnName && !strings.ContainsAny(fields["flags"], "MS") { // keep replication links
			_ = c.Do(ctx, "client", "kill", "id", fields["id"]).Err()
		}
	}
}

// QueryInfo asks the server for INFO.
func (c *Client) QueryInfo(ctx context.Context) (info.Fields, error) {
	text, err := c.Info(ctx).Result()
	if err != nil {
		return nil, err
	}
	in := info.Parse(text)
	if in["role"] == "" {
		return nil, errors.New("INFO output has no role field; check this user's ACL permissions")
	}
	if c.amend != nil {
		c.amend(in)
	}
	return in, in.CheckFormat()
}

// Values returns the server's value for each key of settings.
func Values(ctx context.Context, c *Client, settings map[string]string) (map[string]string, error) {
	all := map[string]string{}
	for name := range settings {
		value, err := c.ConfigGet(ctx, name).Result()
		if err != nil {
			return nil, err
		}
		all[name] = value[name]
	}
	return all, nil
}

// deniedCommand extracts the denied command, such as "config|set", from an ACL error.
var deniedCommand = regexp.MustCompile(`^NOPERM .* run the '([^']+)' command`)

// explain adds advice to an error with which the server refuses the agent. A server in protected
// mode replies DENIED and closes the connection, but often only the close is seen.
func (c *Client) explain(err error) error {
	if err == nil {
		return nil
	}
	text, user := err.Error(), cmp.Or(c.username, "default")
	at, ok := c.conn.RemoteAddr().(*net.TCPAddr)
	closed := IsClosed(err) || strings.Contains(text, "DENIED")
	switch command := deniedCommand.FindStringSubmatch(text); {
	case command != nil:
		return fmt.Errorf("%w; grant user %s this permission on every node: ACL SETUSER %[2]s +%[3]s", err, user, command[1])
	case strings.HasPrefix(text, "NOAUTH"):
		return fmt.Errorf("%w; set database.password_file on every node", err)
	case strings.HasPrefix(text, "WRONGPASS"):
		return fmt.Errorf("%w; database.password_file does not contain the correct password for user %s", err, user)
	case IsMaxClients(err):
		return fmt.Errorf("%w; the maxclients limit has been reached", err)
	case closed && ok && !at.IP.IsLoopback() && c.password == "":
		return fmt.Errorf("%w; without a password, Redis accepts only loopback connections; set "+
			"database.password_file on every node", err)
	}
	return err
}

// IsServerReply reports whether err is nil or an error reply from the server.
func IsServerReply(err error) bool {
	var said goredis.Error
	return err == nil || errors.As(err, &said)
}

// IsRefusal reports whether err means that a listening server and the agent did not accept each
// other, as opposed to a server that is down or hung. A closed connection counts, because a TLS
// server at maxclients only closes it, and a hung server never does.
func IsRefusal(err error) bool {
	if err == nil {
		return false
	}
	_, handshake := errors.AsType[handshakeError](err)
	op, ok := errors.AsType[*net.OpError](err)
	tlsAlert := ok && op.Op == "remote error"
	return IsServerReply(err) || IsMaxClients(err) || strings.Contains(err.Error(), "DENIED") ||
		IsClosed(err) || tlsAlert || handshake && !dbhooks.IsTimeout(err) && !errors.Is(err, context.Canceled)
}

// IsMaxClients reports whether err means that the server has reached maxclients.
func IsMaxClients(err error) bool {
	return err != nil && strings.Contains(err.Error(), "max number of clients")
}

// IsCommandUnavailable reports whether err means that the server lacks a command, or does not
// permit this user to run it.
func IsCommandUnavailable(err error) bool {
	return err != nil && (strings.HasPrefix(err.Error(), "NOPERM") || strings.HasPrefix(err.Error(), "ERR unknown command"))
}

// IsLoading reports whether err is the reply of a server that is loading its dataset.
func IsLoading(err error) bool { return err != nil && strings.HasPrefix(err.Error(), "LOADING") }

// IsClosed reports whether err means that the server closed the connection.
func IsClosed(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// IsNotListening reports whether err means that nothing is listening.
func IsNotListening(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, fs.ErrNotExist) && ok && op.Op == "dial"
}
