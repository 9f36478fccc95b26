package session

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
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
)

// ApplicationName is the application_name of the agent's connections.
const ApplicationName = "ferryman"

// ReserveName is the application_name of the subscriptions of a major upgrade's reserve.
const ReserveName = ApplicationName + "-reserve"

// SQLSTATE error codes.
const (
	DuplicateObject = "42710"
	objectInUse     = "55006"
	undefinedObject = "42704"
	NotAuthorized   = "28000"
	NoPrivilege     = "42501"
	InvalidPassword = "28P01"
	NoSuchDatabase  = "3D000"
	DatabaseClosed  = "55000"
	LockTimeout     = "55P03"
	DiskFull        = "53100"
	InternalError   = "XX000"
	undefinedFile   = "58P01"
	ioError         = "58030"
)

// Client is a single connection to a server.
type Client struct {
	Conn     *pgconn.PgConn
	Addr     string
	Database string
	password string // the one that the server accepted
	prepared bool   // see PrepareInfo
	// Checkpointer is when that process started. PrepareInfo sets it; a crash ends the session.
	Checkpointer Instant
}

// SplitAddress returns the host and port of addr. For a Unix socket it returns the directory, and
// the port from the socket's name or, if addr is only a directory, from bind.
func SplitAddress(addr, bind string) (host, port string, err error) {
	if !filepath.IsAbs(addr) {
		return net.SplitHostPort(addr)
	}
	if dir, name := filepath.Split(addr); strings.HasPrefix(name, ".s.PGSQL.") {
		return filepath.Clean(dir), strings.TrimPrefix(name, ".s.PGSQL."), nil
	}
	_, port, err = net.SplitHostPort(bind)
	return addr, port, err
}

// tlsConfig returns the TLS configuration. It reads the files each time, so that a renewed
// certificate takes effect at once.
func (d *Dialer) tlsConfig(host, addr string) (*tls.Config, error) {
	extra := d.cfg.Extra
	cfg := &tls.Config{ServerName: cmp.Or(extra[conf.OptionTLSServerName], host), MinVersion: tls.VersionTLS12}
	// The agent must reach its own server to find out that the certificate is bad.
	if trusted, _ := d.trustedFor(addr); trusted != "" && !d.isLocal(addr) && !d.unverified {
		cfg.ServerName, cfg.RootCAs = host, x509.NewCertPool()
		cfg.RootCAs.AppendCertsFromPEM([]byte(trusted))
	} else if !d.usesOwnCA(addr) {
		cfg.InsecureSkipVerify = true
	} else {
		raw, err := os.ReadFile(d.ownCAFile())
		if err != nil {
			return nil, fmt.Errorf("database.tls_ca_file: %w", err)
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(raw) {
			return nil, fmt.Errorf("database.tls_ca_file: %s contains no certificate", extra[conf.OptionTLSCA])
		}
	}
	if extra[conf.OptionTLSCert] != "" {
		own, err := tls.LoadX509KeyPair(extra[conf.OptionTLSCert], extra[conf.OptionTLSKey])
		if err != nil {
			return nil, fmt.Errorf("database.tls_cert_file and tls_key_file: %w", err)
		}
		cfg.Certificates = []tls.Certificate{own}
	}
	return cfg, nil
}

// Close closes the socket without sending a Terminate message.
func (c *Client) Close() {
	if held, err := c.Conn.Hijack(); err == nil {
		held.Conn.Close()
	}
}

// Query runs one or more statements. If v is not nil, it decodes the first column of the last row
// as JSON.
func (c *Client) Query(ctx context.Context, sql string, v any) error {
	results, err := c.Conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		if c.Conn.IsClosed() && !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, context.Canceled) {
			err = errors.Join(dbhooks.ErrGone, err)
		}
		return err
	}
	if v == nil {
		return nil
	}
	for _, result := range slices.Backward(results) {
		if rows := result.Rows; len(rows) > 0 && len(rows[len(rows)-1]) > 0 {
			return json.Unmarshal(rows[len(rows)-1][0], v)
		}
	}
	return fmt.Errorf("query on %s returned no rows", c.Addr)
}

// Settings returns the current values of the named settings.
func (c *Client) Settings(ctx context.Context, names []string) (all map[string]string, err error) {
	err = c.Query(ctx, "select json_object_agg(name, current_setting(name)) from unnest(array["+Literals(names)+"]) name", &all)
	return all, err
}

// ReplicationCommand runs a replication command and returns its only row.
func (c *Client) ReplicationCommand(ctx context.Context, command string) ([]string, error) {
	results, err := c.Conn.Exec(ctx, command).ReadAll()
	if err != nil {
		return nil, err
	}
	if len(results) != 1 || len(results[0].Rows) != 1 {
		return nil, fmt.Errorf("server %s returned no rows for replication command %s", c.Addr, command)
	}
	var all []string
	for _, value := range results[0].Rows[0] {
		all = append(all, string(value))
	}
	return all, nil
}

// explain adds advice to an error with which the server refused the agent.
func (d *Dialer) explain(err error, addr string) error {
	pgErr := ServerError(err)
	if pgErr == nil {
		return err
	}
	if UnreadableDir(pgErr) != "" {
		return pgErr
	}
	switch pgErr.Code {
	case InvalidPassword:
		return fmt.Errorf("%w: database.password_file has the wrong password for role "+
			"%s, or the password has expired", pgErr, d.User())
	case NotAuthorized:
		if pgErr.Routine == "InitializeSessionUserId" {
			return fmt.Errorf("%w: the agent's role %s must exist and have LOGIN", pgErr, d.User())
		}
		return fmt.Errorf("%w; on every node, add pg_hba.conf lines that admit the "+
			"agent's role %s to all databases and to replication", pgErr, d.User())
	case NoPrivilege:
		return fmt.Errorf("%w: the agent's role %s must be a superuser", pgErr, d.User())
	case "53300":
		if pgErr.Routine != "InitProcess" { // a limit of the role or the database
			return pgErr
		}
		return fmt.Errorf("%w: all WAL senders on %s are in use; raise max_wal_senders", pgErr, addr)
	}
	return pgErr
}

// dataFile matches a path in the data directory, which is the same in every language.
var dataFile = regexp.MustCompile(`\b(global|base)/\w`)

// UnreadableDir returns "global" or "base" if err means that the operating system has denied the
// server a file in that directory, and otherwise "".
func UnreadableDir(err error) string {
	if HasCode(err, NoPrivilege, undefinedFile, ioError) {
		if match := dataFile.FindStringSubmatch(ServerError(err).Message); match != nil {
			return match[1]
		}
	}
	return ""
}

// IsNotListening reports whether err means that no server listens at the address.
func IsNotListening(err error) bool {
	var op *net.OpError
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, fs.ErrNotExist) && errors.As(err, &op) && op.Op == "dial"
}

// IsOutOfConnections reports whether err means that the server has no free connection.
func IsOutOfConnections(err error) bool { return HasCode(err, "53300") }

// IsStartingOrStopping reports whether err means that the server is not accepting connections yet,
// or any more.
func IsStartingOrStopping(err error) bool { return HasCode(err, "57P03") }

// IsUnverifiable reports whether err means that a server has answered, but without a certificate
// that passes verification.
func IsUnverifiable(err error) bool {
	_, bad := errors.AsType[*tls.CertificateVerificationError](err)
	return bad || err != nil && strings.Contains(err.Error(), "server refused TLS connection") // pgx has no type for it
}
