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
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/dbhooks"
)

// Keys in dbhooks.Config.Extra that configure connections to the servers.
const (
	Connect       = "connect"         // host:port or socket directory of the local server
	TLSCA         = "tls_ca_file"     // CA certificates; without them, servers are not verified
	TLSCert       = "tls_cert_file"   // client certificate
	TLSKey        = "tls_key_file"    // client key
	TLSServerName = "tls_server_name" // name in the servers' certificates, if not their host
)

// ownName is the application_name of the agent's connections.
const ownName = "ferryman"

// SQLSTATE error codes.
const (
	duplicateObject = "42710"
	objectInUse     = "55006"
	undefinedObject = "42704"
	notAuthorized   = "28000"
	invalidPassword = "28P01"
	noSuchDatabase  = "3D000"
	databaseClosed  = "55000"
	lockTimeout     = "55P03"
	diskFull        = "53100"
	internalError   = "XX000"
)

// client is a single connection to a server.
type client struct {
	conn     *pgconn.PgConn
	addr     string
	database string
	password string // the one that the server accepted
	prepared bool   // see prepareLook
}

// split returns the host and port of addr. For a Unix socket it returns the directory, and the port
// from the socket's name or, if addr is only a directory, from bind.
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

// secure returns the TLS configuration. It reads the files each time, so that a renewed certificate
// takes effect at once.
func (e *Engine) secure(host string) (*tls.Config, error) {
	extra := e.cfg.Extra
	cfg := &tls.Config{ServerName: cmp.Or(extra[TLSServerName], host), MinVersion: tls.VersionTLS12,
		InsecureSkipVerify: extra[TLSCA] == ""}
	if extra[TLSCA] != "" {
		raw, err := os.ReadFile(extra[TLSCA])
		if err != nil {
			return nil, fmt.Errorf("database.tls_ca_file: %w", err)
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(raw) {
			return nil, fmt.Errorf("database.tls_ca_file: %s contains no certificate", extra[TLSCA])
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

// Close closes the socket without sending a Terminate message.
func (c *client) Close() {
	if held, err := c.conn.Hijack(); err == nil {
		held.Conn.Close()
	}
}

// ask runs one or more statements. If v is not nil, it decodes the first column of the last row as
// JSON.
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
	return fmt.Errorf("query on %s returned no rows", c.addr)
}

// settings returns the current values of the named settings.
func (c *client) settings(ctx context.Context, names []string) (all map[string]string, err error) {
	err = c.ask(ctx, "select json_object_agg(name, current_setting(name)) from unnest(array["+literals(names)+"]) name", &all)
	return all, err
}

// row runs a replication command and returns its only row.
func (c *client) row(ctx context.Context, command string) ([]string, error) {
	results, err := c.conn.Exec(ctx, command).ReadAll()
	if err != nil {
		return nil, err
	}
	if len(results) != 1 || len(results[0].Rows) != 1 {
		return nil, fmt.Errorf("server %s returned no rows for replication command %s", c.addr, command)
	}
	var all []string
	for _, value := range results[0].Rows[0] {
		all = append(all, string(value))
	}
	return all, nil
}

// explain adds advice to an error with which the server refused the agent.
func (e *Engine) explain(err error, addr string) error {
	said := serverError(err)
	if said == nil {
		return err
	}
	switch said.Code {
	case invalidPassword:
		return fmt.Errorf("%w: database.password_file has the wrong password for role "+
			"%s, or the password has expired", said, e.user())
	case notAuthorized:
		if said.Routine == "InitializeSessionUserId" {
			return fmt.Errorf("%w: the agent's role %s must exist and have LOGIN", said, e.user())
		}
		return fmt.Errorf("%w; on every node, add pg_hba.conf lines that admit the "+
			"agent's role %s to all databases and to replication", said, e.user())
	case "42501":
		return fmt.Errorf("%w: the agent's role %s must be a superuser", said, e.user())
	case "53300":
		if said.Routine != "InitProcess" { // a limit of the role or the database
			return said
		}
		return fmt.Errorf("%w: all WAL senders on %s are in use; raise max_wal_senders", said, addr)
	}
	return said
}

// isNotListening reports whether err means that no server listens at the address.
func isNotListening(err error) bool {
	var op *net.OpError
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, fs.ErrNotExist) && errors.As(err, &op) && op.Op == "dial"
}

// full reports whether err means that the server has no free connection.
func full(err error) bool { return hasCode(err, "53300") }

// isStartingOrStopping reports whether err means that the server is not accepting connections yet,
// or any more.
func isStartingOrStopping(err error) bool { return hasCode(err, "57P03") }
