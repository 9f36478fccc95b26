//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/dbhooks/postgres"
	"ferryman/internal/sandbox"
	"ferryman/test/internal/harness"
)

// The client that writes to every PostgreSQL of a lab.

// onNames are servers whose addresses have names that only the lab's hosts know.
type onNames struct{ sandbox.Engine }

func (onNames) Read(ctx context.Context, addr string, keys []string) (map[string]string, error) {
	return postgres.Read(ctx, reachable(addr), "", ownerPassword, keys)
}

func reachable(addr string) string {
	host, port, _ := strings.Cut(addr, ":")
	return addressOf(host) + ":" + port
}

// postgresPutter writes to one PostgreSQL. What that says it has committed is on a replica too, as
// replication is synchronous.
type postgresPutter struct {
	addr string
	conn *pgconn.PgConn
}

func openPostgres(addr string) harness.Putter { return &postgresPutter{addr: reachable(addr)} }

func (p *postgresPutter) Close() {
	if p.conn != nil {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = p.conn.Close(ctx)
	}
	p.conn = nil
}

func (p *postgresPutter) Put(ctx context.Context, key, value string) (harness.Outcome, time.Time) {
	if p.conn == nil {
		host, port, _ := strings.Cut(p.addr, ":")
		conn, err := pgconn.Connect(ctx, fmt.Sprintf("host=%s port=%s user=postgres password='%s' dbname=postgres sslmode=prefer", host, port, ownerPassword))
		if err != nil {
			return harness.Refused, time.Now()
		}
		p.conn = conn
	}
	const insert = "insert into ferryman_demo values ('%s', '%s')"
	_, err := p.conn.Exec(ctx, fmt.Sprintf(insert, key, value)).ReadAll()
	at := time.Now()
	var said *pgconn.PgError
	switch {
	case err == nil:
		return harness.Acknowledged, at
	case errors.As(err, &said) && (said.Code == "25006" || said.Code == "42P01"): // read-only; no such table yet
		return harness.Refused, at
	}
	p.Close()
	if errors.Is(err, syscall.ECONNREFUSED) {
		return harness.Refused, at
	}
	return harness.Unknown, at
}

// unpromised writes to a PostgreSQL whose commits wait for no standby.
type unpromised struct{ harness.Putter }

func openUnpromised(addr string) harness.Putter { return unpromised{openPostgres(addr)} }

func (p unpromised) Put(ctx context.Context, key, value string) (harness.Outcome, time.Time) {
	o, at := p.Putter.Put(ctx, key, value)
	return min(o, harness.Accepted), at
}
