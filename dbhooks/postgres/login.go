package postgres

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
)

// The agent's sessions use mainDatabase unless it is missing, closed or locked.
const (
	mainDatabase     = "postgres"
	fallbackDatabase = "template1"
)

// connectTime bounds a login. The kernel would try an unreachable host for minutes.
const connectTime = 10 * time.Second

// sessionSettings override what ALTER ROLE, ALTER DATABASE and the configuration set for clients.
// A timeout would abort a checkpoint, a standby has no serializable transactions, and a superuser
// must not call a function that a user put in its search path.
var sessionSettings = map[string]string{
	"application_name":                ownName,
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

// disableTimeouts is a query because older releases refuse a login that names these settings.
const disableTimeouts = `select set_config(name, '0', false)
	from unnest('{idle_session_timeout,transaction_timeout}'::text[]) name
	where current_setting(name, true) <> '0'`

// user returns the role of the agents and the replicas.
func (e *Engine) user() string { return cmp.Or(e.cfg.Username, bootstrapRole) }

// localAddress returns where the agent connects to this node's server.
func (e *Engine) localAddress() string { return cmp.Or(e.cfg.Extra[Connect], e.cfg.Address) }

func (e *Engine) isLocal(addr string) bool {
	return addr == e.cfg.Address || addr == e.cfg.Extra[Connect] || filepath.IsAbs(addr)
}

// dial connects to this node's server, through its Unix socket if the configured login fails.
func (e *Engine) dial(ctx context.Context) (*client, error) {
	c, err := e.reach(ctx, e.localAddress())
	if isNotListening(err) && filepath.IsAbs(e.localAddress()) && e.socketPath() != "" {
		return e.reach(ctx, e.cfg.Address) // the socket file may have been deleted
	}
	if err == nil || isNotListening(err) || isStartingOrStopping(err) || full(err) || timedOut(err) {
		return c, err
	}
	if c := e.dialSocket(ctx); c != nil {
		e.monitor.setLoginError(err)
		return c, nil
	}
	return nil, err
}

// socketPath returns the Unix socket that the server has created, or "".
func (e *Engine) socketPath() string {
	const portLine, socketLine = 3, 4
	lines := strings.Split(e.dataFile("postmaster.pid"), "\n")
	if len(lines) <= socketLine || !filepath.IsAbs(lines[socketLine]) {
		return ""
	}
	return filepath.Join(lines[socketLine], ".s.PGSQL."+lines[portLine])
}

// dialSocket logs in as psql would on this host, which most installations allow by peer
// authentication. It returns nil if that fails or if the server does not belong to a cluster yet.
func (e *Engine) dialSocket(ctx context.Context) *client {
	socket := e.socketPath()
	if st, err := e.load(); err != nil || st.Epoch == 0 || socket == "" {
		return nil
	}
	roles := []string{e.user()}
	if me, err := user.Current(); err == nil && me.Username != e.user() {
		roles = []string{me.Username, e.user()}
	}
	for _, role := range roles {
		if c, err := e.loginAnyDatabase(ctx, socket, role); err == nil {
			return c
		}
	}
	return nil
}

// reach connects to a server of the cluster as the configured role.
func (e *Engine) reach(ctx context.Context, addr string) (*client, error) {
	for began := time.Now(); ; {
		c, err := e.loginAnyDatabase(ctx, addr, e.user())
		if !hasCode(err, notAuthorized) || !e.awaitsAdmission(addr) || time.Since(began) > admissionTime {
			return c, err
		}
		select {
		case <-time.After(admissionTime / 10):
		case <-ctx.Done():
			return nil, err
		}
	}
}

func (e *Engine) loginAnyDatabase(ctx context.Context, addr, role string) (*client, error) {
	first, second := mainDatabase, fallbackDatabase
	if e.isLocal(addr) && e.monitor.lockedRecently() {
		first, second = second, first
	}
	c, err := e.loginAs(ctx, endpoint{addr, first}, role)
	if ctx.Err() != nil || !errors.Is(err, errLoginBlocked) &&
		!hasCode(err, noSuchDatabase, databaseClosed, notAuthorized) {
		return c, err
	}
	c, failed := e.loginAs(ctx, endpoint{addr, second}, role)
	if failed == nil || isNotListening(failed) || isStartingOrStopping(failed) {
		return c, failed
	}
	return nil, err
}

// reachIn connects to one database as the configured role.
func (e *Engine) reachIn(ctx context.Context, addr, database string) (*client, error) {
	return e.loginAs(ctx, endpoint{addr, database}, e.user())
}

// loginAs tries the current password, and then those that were valid before a rotation.
func (e *Engine) loginAs(ctx context.Context, to endpoint, role string) (c *client, err error) {
	for _, password := range e.candidatePasswords() {
		if c, err = e.connect(ctx, to, role, password); !hasCode(err, invalidPassword) {
			break
		}
	}
	if err != nil {
		return nil, e.explain(err, to.addr)
	}
	if c.conn.ParameterStatus("is_superuser") == "off" {
		err = fmt.Errorf("the agent's role %s must be a superuser", role)
	} else {
		err = c.ask(ctx, disableTimeouts, nil)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	if !e.isLocal(to.addr) {
		e.passwords.accept(c.password)
	}
	return c, nil
}

// connect makes one login attempt, unless an abandoned one still occupies a backend there.
func (e *Engine) connect(ctx context.Context, to endpoint, role, password string) (*client, error) {
	if e.abandoned.pending(to) {
		return nil, errLoginBlocked
	}
	cfg, err := e.connectionConfig(to.addr)
	if err != nil {
		return nil, err
	}
	cfg.User, cfg.Password, cfg.Database = role, password, to.database
	var last *loginConn
	cfg.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		last.discard()
		last = &loginConn{Conn: conn}
		return last, nil
	}
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	switch {
	case err == nil:
		last.established.Store(true)
		if ip, ok := last.RemoteAddr().(*net.TCPAddr); ok && e.isLocal(to.addr) {
			e.localIP.Store(ip)
		}
		return &client{conn: conn, addr: to.addr, database: to.database, password: password}, nil
	case last != nil && (timedOut(err) || ctx.Err() != nil):
		e.abandoned.add(to, last.Conn)
		return nil, fmt.Errorf("%w: %w", errLoginBlocked, cmp.Or(ctx.Err(), context.DeadlineExceeded))
	}
	last.discard()
	return nil, err
}

func (e *Engine) connectionConfig(addr string) (*pgconn.Config, error) {
	host, port, err := split(addr, e.cfg.Bind())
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
	cfg.RuntimeParams, cfg.ConnectTimeout = maps.Clone(sessionSettings), connectTime
	if filepath.IsAbs(host) {
		return cfg, nil
	}
	if e.cfg.Extra[TLSCA] == "" { // sslmode=prefer
		cfg.Fallbacks = []*pgconn.FallbackConfig{{Host: host, Port: cfg.Port}}
	}
	cfg.TLSConfig, err = e.secure(host)
	return cfg, err
}

// serverError returns the server's error in err, or nil. A login can fail twice, with TLS and
// without. If pg_hba.conf rejected only one of the attempts, the other has the real cause.
func serverError(err error) *pgconn.PgError {
	switch err := err.(type) {
	case *pgconn.PgError:
		return err
	case interface{ Unwrap() error }:
		return serverError(err.Unwrap())
	case interface{ Unwrap() []error }:
		var best *pgconn.PgError
		for _, attempt := range err.Unwrap() {
			found := serverError(attempt)
			if best == nil || found != nil && best.Code == notAuthorized && found.Code != best.Code {
				best = found
			}
		}
		return best
	}
	return nil
}

// hasCode reports whether err is a server's error with one of the codes.
func hasCode(err error, codes ...string) bool {
	said := serverError(err)
	return said != nil && slices.Contains(codes, said.Code)
}

func timedOut(err error) bool {
	return errors.Is(err, errLoginBlocked) || errors.Is(err, context.DeadlineExceeded) ||
		pgconn.Timeout(err)
}
