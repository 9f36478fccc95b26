package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/internal/host/hostname"
	"ferryman/internal/wait"
)

// The agent's sessions use MainDatabase unless it is missing, closed or locked.
const (
	MainDatabase     = "postgres"
	FallbackDatabase = "template1"
)

// ConnectTimeout bounds a login. The kernel would try an unreachable host for minutes.
const ConnectTimeout = 10 * time.Second

// sessionSettings override what ALTER ROLE, ALTER DATABASE and the configuration set for clients.
// A timeout would abort a checkpoint, a standby has no serializable transactions, and a superuser
// must not call a function that a user put in its search path.
var sessionSettings = map[string]string{
	"application_name":                ApplicationName,
	"replication":                     "database", // not subject to max_connections
	"client_encoding":                 "UTF8",
	"role":                            "none",
	"statement_timeout":               "0",
	"lock_timeout":                    "0",
	"default_transaction_isolation":   "read committed",
	"default_transaction_read_only":   "off",
	"search_path":                     "pg_catalog",
	"standard_conforming_strings":     "on",
	"exit_on_error":                   "off",
	"jit":                             "off",
	"max_parallel_workers_per_gather": "0",
	"tcp_keepalives_idle":             "30", // frees the WAL sender of an agent whose host died
	"tcp_keepalives_interval":         "5",
}

// DisableTimeouts is a query because older releases refuse a login that names these settings.
const DisableTimeouts = `select set_config(name, '0', false)
	from unnest('{idle_session_timeout,transaction_timeout}'::text[]) name
	where current_setting(name, true) <> '0'`

// User returns the role of the agents and the replicas.
func (d *Dialer) User() string { return cmp.Or(d.cfg.Username, BootstrapRole) }

// LocalAddress returns where the agent connects to this node's server.
func (d *Dialer) LocalAddress() string { return cmp.Or(d.cfg.Extra[conf.OptionConnect], d.cfg.Address) }

func (d *Dialer) isLocal(addr string) bool {
	return addr == d.cfg.Address || addr == d.cfg.Extra[conf.OptionConnect] || filepath.IsAbs(addr)
}

// DialLocal connects to this node's server, through its Unix socket if the configured login fails.
func (d *Dialer) DialLocal(ctx context.Context) (*Client, error) {
	c, err := d.Dial(ctx, d.LocalAddress())
	if IsNotListening(err) && filepath.IsAbs(d.LocalAddress()) && d.socketPath() != "" {
		return d.Dial(ctx, d.cfg.Address) // the socket file may have been deleted
	}
	if err == nil || IsNotListening(err) || IsStartingOrStopping(err) || IsOutOfConnections(err) || timedOut(err) {
		return c, err
	}
	if c := d.dialSocket(ctx); c != nil {
		d.loginErr.Store(err)
		return c, nil
	}
	return nil, err
}

// socketPath returns the Unix socket that the server has created, or "".
func (d *Dialer) socketPath() string {
	const portLine, socketLine = 3, 4
	lines := strings.Split(d.data.ReadFile("postmaster.pid"), "\n")
	if len(lines) <= socketLine || !filepath.IsAbs(lines[socketLine]) {
		return ""
	}
	return filepath.Join(lines[socketLine], ".s.PGSQL."+lines[portLine])
}

// dialSocket logs in as psql would on this host, which most installations allow by peer
// authentication. It returns nil if that fails or if the server does not belong to a cluster yet.
func (d *Dialer) dialSocket(ctx context.Context) *Client {
	socket := d.socketPath()
	if st, err := d.data.LoadState(); err != nil || st.Epoch == 0 || socket == "" {
		return nil
	}
	roles := []string{d.User()}
	if me, err := user.Current(); err == nil && me.Username != d.User() {
		roles = []string{me.Username, d.User()}
	}
	for _, role := range roles {
		if c, err := d.LoginAnyDatabase(ctx, socket, role); err == nil {
			return c
		}
	}
	return nil
}

// Dial connects to a server of the cluster as the configured role.
func (d *Dialer) Dial(ctx context.Context, addr string) (*Client, error) {
	for began := time.Now(); ; {
		c, err := d.LoginAnyDatabase(ctx, addr, d.User())
		if !HasCode(err, NotAuthorized) || !d.awaitsAdmission(addr) || time.Since(began) > admissionTime {
			return c, err
		}
		if !wait.Sleep(ctx, admissionTime/10) {
			return nil, err
		}
	}
}

// LoginAnyDatabase logs in to MainDatabase or, failing that, to FallbackDatabase.
func (d *Dialer) LoginAnyDatabase(ctx context.Context, addr, role string) (*Client, error) {
	first, second := MainDatabase, FallbackDatabase
	if d.isLocal(addr) && d.LockedRecently() {
		first, second = second, first
	}
	c, err := d.loginAs(ctx, Endpoint{Addr: addr, Database: first}, role)
	if ctx.Err() != nil || !errors.Is(err, errLoginBlocked) &&
		!HasCode(err, NoSuchDatabase, DatabaseClosed, NotAuthorized) {
		return c, err
	}
	c, failed := d.loginAs(ctx, Endpoint{Addr: addr, Database: second}, role)
	if failed == nil || IsNotListening(failed) || IsStartingOrStopping(failed) {
		return c, failed
	}
	return nil, err
}

// DialDatabase connects to one database as the configured role.
func (d *Dialer) DialDatabase(ctx context.Context, addr, database string) (*Client, error) {
	return d.loginAs(ctx, Endpoint{Addr: addr, Database: database}, d.User())
}

// DialOrdinary connects to a database of the local server as an application does.
func (d *Dialer) DialOrdinary(ctx context.Context, database string) (*Client, error) {
	return d.loginAs(ctx, Endpoint{Addr: d.LocalAddress(), Database: database, Ordinary: true}, d.User())
}

// loginAs tries the current password, and then those that were valid before a rotation.
func (d *Dialer) loginAs(ctx context.Context, to Endpoint, role string) (c *Client, err error) {
	for _, password := range d.candidatePasswords() {
		if c, err = d.Connect(ctx, to, role, password); !HasCode(err, InvalidPassword) {
			break
		}
	}
	if err != nil {
		return nil, d.explain(err, to.Addr)
	}
	if c.Conn.ParameterStatus("is_superuser") == "off" {
		err = fmt.Errorf("the agent's role %s must be a superuser", role)
	} else {
		err = c.Query(ctx, DisableTimeouts, nil)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	if !d.isLocal(to.Addr) {
		d.acceptPassword(c.password)
	}
	return c, nil
}

// Connect makes one login attempt, unless an abandoned one still occupies a backend there.
func (d *Dialer) Connect(ctx context.Context, to Endpoint, role, password string) (*Client, error) {
	if d.abandoned.pending(to) {
		return nil, errLoginBlocked
	}
	cfg, err := d.connectionConfig(to.Addr)
	if err != nil {
		return nil, err
	}
	cfg.User, cfg.Password, cfg.Database = role, password, to.Database
	if to.AsClient {
		cfg.RuntimeParams = map[string]string{"application_name": ApplicationName}
	} else if to.Ordinary {
		delete(cfg.RuntimeParams, "replication")
	} else if to.physical {
		cfg.RuntimeParams = map[string]string{"application_name": ApplicationName, "replication": "true"}
	}
	var last *loginConn
	cfg.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		if tcp, ok := conn.(*net.TCPConn); ok && !d.isLocal(to.Addr) {
			limitSilence(tcp, ConnectTimeout) // a slow query is not affected
		}
		last.discard()
		last = &loginConn{Conn: conn}
		return last, nil
	}
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	switch {
	case err == nil:
		last.established.Store(true)
		if ip, ok := last.RemoteAddr().(*net.TCPAddr); ok && d.isLocal(to.Addr) {
			d.localIP.Store(ip)
		}
		return &Client{Conn: conn, Addr: to.Addr, Database: to.Database, password: password}, nil
	case last != nil && (timedOut(err) || ctx.Err() != nil):
		d.abandoned.add(to, last.Conn)
		return nil, fmt.Errorf("%w: %w", errLoginBlocked, cmp.Or(ctx.Err(), context.DeadlineExceeded))
	}
	last.discard()
	return nil, err
}

func (d *Dialer) connectionConfig(addr string) (*pgconn.Config, error) {
	host, port, err := SplitAddress(addr, d.cfg.Bind())
	if err != nil {
		return nil, err
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("invalid port in %s: %w", addr, err)
	}
	cfg, err := pgconn.ParseConfig(
		"host=127.0.0.1 port=1 user=nobody dbname=postgres sslmode=disable passfile=/dev/null")
	if err != nil {
		return nil, err
	}
	cfg.Host, cfg.Port, cfg.Fallbacks = host, uint16(number), nil
	cfg.RuntimeParams, cfg.ConnectTimeout = maps.Clone(sessionSettings), ConnectTimeout
	cfg.LookupFunc = func(ctx context.Context, host string) ([]string, error) {
		ips, err := hostname.Lookup(ctx, host)
		return hostname.Strings(ips), err
	}
	if filepath.IsAbs(host) {
		return cfg, nil
	}
	if d.unverified {
		cfg.RequireAuth = "!password"
	}
	if cfg.TLSConfig, err = d.tlsConfig(host, addr); err == nil && cfg.TLSConfig.InsecureSkipVerify { // sslmode=prefer
		cfg.Fallbacks = []*pgconn.FallbackConfig{{Host: host, Port: cfg.Port}}
	}
	return cfg, err
}

// ServerError returns the server's error in err, or nil. A login can fail twice, with TLS and
// without. If pg_hba.conf rejected only one of the attempts, the other has the real cause.
func ServerError(err error) *pgconn.PgError {
	switch err := err.(type) {
	case *pgconn.PgError:
		return err
	case interface{ Unwrap() error }:
		return ServerError(err.Unwrap())
	case interface{ Unwrap() []error }:
		var best *pgconn.PgError
		for _, attempt := range err.Unwrap() {
			found := ServerError(attempt)
			if best == nil || found != nil && best.Code == NotAuthorized && found.Code != best.Code {
				best = found
			}
		}
		return best
	}
	return nil
}

// HasCode reports whether err is a server's error with one of the codes.
func HasCode(err error, codes ...string) bool {
	pgErr := ServerError(err)
	return pgErr != nil && slices.Contains(codes, pgErr.Code)
}

// timedOut reports whether the server was too slow. A DNS timeout does not count.
func timedOut(err error) bool {
	if hostname.IsUnresolved(err) {
		return false
	}
	return errors.Is(err, errLoginBlocked) || errors.Is(err, context.DeadlineExceeded) ||
		pgconn.Timeout(err)
}
