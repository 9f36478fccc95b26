package postgres

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/text/unicode/norm"

	"ferryman/dbhooks"
)

// The keys of dbhooks.Config's Extra that say how the servers are reached.
const (
	Connect       = "connect"         // of this node's own: host:port, or the directory of its unix socket; else its address
	TLSCA         = "tls_ca_file"     // the authorities of the servers' certificates; without it those are not looked at
	TLSCert       = "tls_cert_file"   // the certificate that is shown to them
	TLSKey        = "tls_key_file"    // and its key
	TLSServerName = "tls_server_name" // the name in their certificates, where that is not the host of their address
)

// ownName is what our connections are called in pg_stat_activity.
const ownName = "ferryman"

// session keeps what is set for a database's clients from the agent: a time-out would end a
// promotion or a checkpoint, a standby has no serializable transactions, and a superuser must call
// no function that a user put in its path.
var session = map[string]string{
	"application_name": ownName, "replication": "database", "client_encoding": "UTF8",
	"statement_timeout": "0", "lock_timeout": "0", "default_transaction_isolation": "read committed",
	"search_path": "pg_catalog", "standard_conforming_strings": "on", "jit": "off",
}

// connectTime ends the wait for a host that is gone, which the kernel would try for minutes.
const connectTime = 10 * time.Second

// Codes of the server's errors.
const (
	duplicateObject = "42710"
	objectInUse     = "55006"
	undefinedObject = "42704"
)

// client talks to one process, over one connection.
type client struct {
	conn *pgconn.PgConn
	addr string
	made time.Time
}

// user is whom the engine logs in as, on all nodes.
func (e *Engine) user() string { return cmp.Or(e.cfg.Username, "postgres") }

// dial connects to this node's server, or says that nothing listens.
func (e *Engine) dial(ctx context.Context) (*client, error) {
	return e.reach(ctx, cmp.Or(e.cfg.Extra[Connect], e.cfg.Address))
}

// reach connects to an instance of the cluster: users, passwords and authorities are the same on
// all nodes. It is a connection for replication, which can ask all that others can: such ones have
// room of their own, also where clients use up max_connections.
func (e *Engine) reach(ctx context.Context, addr string) (*client, error) {
	return e.reachIn(ctx, addr, "postgres")
}

func (e *Engine) reachIn(ctx context.Context, addr, database string) (*client, error) {
	host, port, err := split(addr, e.cfg.Bind())
	if err != nil {
		return nil, err
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("the port of %s: %w", addr, err)
	}
	cfg, err := pgconn.ParseConfig("host=127.0.0.1 port=1 user=nobody dbname=postgres sslmode=disable passfile=/dev/null")
	if err != nil {
		return nil, err
	}
	cfg.Host, cfg.Port, cfg.User, cfg.Password, cfg.Database = host, uint16(number), e.user(), e.cfg.Password, database
	cfg.RuntimeParams, cfg.ConnectTimeout = maps.Clone(session), connectTime
	cfg.Fallbacks = nil
	if !filepath.IsAbs(host) {
		secured, err := e.secure(host)
		if err != nil {
			return nil, err
		}
		if e.cfg.Extra[TLSCA] != "" {
			cfg.TLSConfig = secured
		} else { // for those that let in nobody without
			cfg.Fallbacks = []*pgconn.FallbackConfig{{Host: host, Port: cfg.Port, TLSConfig: secured}}
		}
	}
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	// PostgreSQL keeps some characters as the plain ones that they stand for, and pgconn does not.
	if plain := norm.NFKC.String(cfg.Password); plain != cfg.Password && says(err, "28P01") {
		cfg.Password = plain
		conn, err = pgconn.ConnectConfig(ctx, cfg)
	}
	if err != nil {
		return nil, e.explain(err, addr)
	}
	c := &client{conn: conn, addr: addr, made: time.Now()}
	// Older releases do not know these, and would refuse a connection that names them.
	if err := c.ask(ctx, `select set_config(name, '0', false) from unnest('{idle_session_timeout,transaction_timeout}'::text[]) name
		where current_setting(name, true) <> '0'`, nil); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// split is host and port of an address, or the directory of a unix socket and the port that is in
// its name.
func split(addr, bind string) (host, port string, err error) {
	if !filepath.IsAbs(addr) {
		return net.SplitHostPort(addr)
	}
	if dir, name := filepath.Split(addr); strings.HasPrefix(name, ".s.PGSQL.") {
		return filepath.Clean(dir), strings.TrimPrefix(name, ".s.PGSQL."), nil
	}
	_, port, err = net.SplitHostPort(bind)
	return addr, port, err
}

// secure is how to speak TLS. The files are read each time, so that a new certificate is used at
// once.
func (e *Engine) secure(host string) (*tls.Config, error) {
	extra := e.cfg.Extra
	cfg := &tls.Config{ServerName: cmp.Or(extra[TLSServerName], host), MinVersion: tls.VersionTLS12, InsecureSkipVerify: extra[TLSCA] == ""}
	if extra[TLSCA] != "" {
		raw, err := os.ReadFile(extra[TLSCA])
		if err != nil {
			return nil, fmt.Errorf("database.tls_ca_file: %w", err)
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(raw) {
			return nil, fmt.Errorf("database.tls_ca_file: %s holds no certificate", extra[TLSCA])
		}
	}
	if extra[TLSCert] != "" {
		own, err := tls.LoadX509KeyPair(extra[TLSCert], extra[TLSKey])
		if err != nil {
			return nil, fmt.Errorf("database.tls_cert_file and tls_key_file: %w", err)
		}
		cfg.Certificates = []tls.Certificate{own}
	}
	return cfg, nil
}

// Close ends the connection without a word: an operation that had its answer has nothing to say.
func (c *client) Close() {
	if held, err := c.conn.Hijack(); err == nil {
		held.Conn.Close()
	}
}

// ask carries out one or more statements, and decodes the first value of the last row into v, if
// that is given.
func (c *client) ask(ctx context.Context, sql string, v any) error {
	results, err := c.conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		if c.conn.IsClosed() && !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, context.Canceled) {
			err = errors.Join(dbhooks.ErrGone, err)
		}
		return err
	}
	if v == nil {
		return nil
	}
	for i := len(results) - 1; i >= 0; i-- {
		if rows := results[i].Rows; len(rows) > 0 && len(rows[len(rows)-1]) > 0 {
			return json.Unmarshal(rows[len(rows)-1][0], v)
		}
	}
	return fmt.Errorf("%s answered without a row", c.addr)
}

// settings are the values that the server runs with.
func (c *client) settings(ctx context.Context, names []string) (all map[string]string, err error) {
	err = c.ask(ctx, "select json_object_agg(name, current_setting(name)) from unnest(array["+literals(names)+"]) name", &all)
	return all, err
}

// row is the only row of a command of replication.
func (c *client) row(ctx context.Context, command string) ([]string, error) {
	results, err := c.conn.Exec(ctx, command).ReadAll()
	if err != nil {
		return nil, err
	}
	if len(results) != 1 || len(results[0].Rows) != 1 {
		return nil, fmt.Errorf("%s answered %s without a row", c.addr, command)
	}
	var all []string
	for _, value := range results[0].Rows[0] {
		all = append(all, string(value))
	}
	return all, nil
}

// explain says what to do where the server refuses the agent.
func (e *Engine) explain(err error, addr string) error {
	var said *pgconn.PgError
	if !errors.As(err, &said) {
		return err
	}
	switch said.Code {
	case "28P01":
		return fmt.Errorf("%w: database.password_file does not hold the password of role %s", said, e.user())
	case "28000":
		return fmt.Errorf("%w: let role %s of this agent in, on every node, by a line of pg_hba.conf for all databases, and one for replication", said, e.user())
	case "42501":
		return fmt.Errorf("%w: role %s of the agent has to be a superuser", said, e.user())
	case "53300":
		return fmt.Errorf("%w: all of max_wal_senders of %s are in use", said, addr)
	}
	return said
}

// absent says that nobody listens there.
func absent(err error) bool {
	var op *net.OpError
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, fs.ErrNotExist) && errors.As(err, &op) && op.Op == "dial"
}

// full says that a server lives, and has no room for another connection.
func full(err error) bool { return says(err, "53300") }

// notYet says that a server is there and lets in nobody, as it starts or ends.
func notYet(err error) bool { return says(err, "57P03") }

// says tells whether an error is a server's, with that code.
func says(err error, code string) bool {
	var said *pgconn.PgError
	return errors.As(err, &said) && said.Code == code
}
