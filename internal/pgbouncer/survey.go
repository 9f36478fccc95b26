package pgbouncer

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

const surveyTimeout = 2 * time.Second

// server is what a database server says of itself. The zero value stands for no answer.
type server struct {
	address  string
	writable bool
	// connections is how many it has for ordinary roles.
	connections int
	rules       string
	// ignoresClients reports that it lacks client_connection_check_interval, as PostgreSQL 13 does.
	ignoresClients bool
}

const surveyQuery = `select not pg_is_in_recovery() as writable, pg_read_file(current_setting('hba_file')) as rules,
	current_setting('client_connection_check_interval', true) is null as ignores_clients,
	current_setting('max_connections')::int -
	current_setting('superuser_reserved_connections')::int -
	coalesce(current_setting('reserved_connections', true)::int, 0) as connections`

func (d Directive) connect(ctx context.Context, address, role, password, database string) (*pgconn.PgConn, error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	host, port, _ := net.SplitHostPort(address)
	number, _ := strconv.Atoi(port)
	cfg, err := baseConfig(role, database, host, number)
	if err != nil {
		return nil, err
	}
	cfg.Password, cfg.TLSConfig = password, &tls.Config{ServerName: host, RootCAs: x509.NewCertPool()}
	cfg.TLSConfig.RootCAs.AppendCertsFromPEM([]byte(d.CAs))
	cfg.RuntimeParams = map[string]string{"application_name": "ferryman", "search_path": "pg_catalog",
		"tcp_keepalives_idle": keepaliveIdle, "tcp_keepalives_interval": keepaliveInterval, "tcp_user_timeout": "23s"}
	return pgconn.ConnectConfig(ctx, cfg)
}

func (d Directive) connectAsAgent(ctx context.Context, address string) (*pgconn.PgConn, error) {
	conn, err := d.connect(ctx, address, d.Role, d.Password, "postgres")
	if refusal := new(pgconn.PgError); errors.As(err, &refusal) && refusal.Code == "3D000" { // it has been dropped
		return d.connect(ctx, address, d.Role, d.Password, "template1")
	}
	return conn, err
}

// ask returns the zero value after any error. The agents report what is wrong with a server.
func (d Directive) ask(ctx context.Context, address string) server {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	conn, err := d.connectAsAgent(ctx, address)
	if err != nil {
		return server{}
	}
	defer conn.Close(ctx)
	rows, err := query(ctx, conn, surveyQuery)
	if err != nil || len(rows) != 1 {
		return server{}
	}
	return server{address, rows[0]["writable"] == "t", rows[0].number("connections"), rulesIn(rows[0]["rules"]),
		rows[0]["ignores_clients"] == "t"}
}

// findPrimary returns the one member that accepts writes, or the zero value.
func (d Directive) findPrimary(ctx context.Context) server {
	found := make([]server, len(d.Members))
	var asking sync.WaitGroup
	for i, address := range d.Members {
		asking.Go(func() { found[i] = d.ask(ctx, address) })
	}
	asking.Wait()
	if found = slices.DeleteFunc(found, func(s server) bool { return !s.writable }); len(found) != 1 {
		return server{}
	}
	return found[0]
}

// resolveMembers returns the members' IP addresses, as far as they can be found. It omits loopback
// addresses, to which a host's own name may resolve, unless there are no others.
func (d Directive) resolveMembers(ctx context.Context) (all []netip.Addr) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout/2)
	defer cancel()
	for _, address := range d.Members {
		host, _, _ := net.SplitHostPort(address)
		if ips, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host); len(ips) > 0 {
			all = append(all, ips[0].Unmap())
		}
	}
	if others := slices.DeleteFunc(slices.Clone(all), netip.Addr.IsLoopback); len(others) > 0 {
		return others
	}
	return all
}
