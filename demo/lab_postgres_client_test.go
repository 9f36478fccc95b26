package demo

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman"
	"ferryman/dbhooks/postgres"
)

// The client that writes to every PostgreSQL of a lab.

// onNames are servers whose addresses have names that only the lab's hosts know.
type onNames struct{ engine }

func (onNames) read(ctx context.Context, addr string, keys []string) (map[string]string, error) {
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

func openPostgres(addr string) putter { return &postgresPutter{addr: reachable(addr)} }

func (p *postgresPutter) close() {
	if p.conn != nil {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = p.conn.Close(ctx)
	}
	p.conn = nil
}

func (p *postgresPutter) put(ctx context.Context, key, value string) (outcome, time.Time) {
	if p.conn == nil {
		host, port, _ := strings.Cut(p.addr, ":")
		conn, err := pgconn.Connect(ctx, fmt.Sprintf("host=%s port=%s user=postgres password='%s' dbname=postgres sslmode=prefer", host, port, ownerPassword))
		if err != nil {
			return refused, time.Now()
		}
		p.conn = conn
	}
	const insert = "insert into ferryman_demo values ('%s', '%s')"
	_, err := p.conn.Exec(ctx, fmt.Sprintf(insert, key, value)).ReadAll()
	at := time.Now()
	var said *pgconn.PgError
	switch {
	case err == nil:
		return acknowledged, at
	case errors.As(err, &said) && (said.Code == "25006" || said.Code == "42P01"): // read-only; no such table yet
		return refused, at
	}
	p.close()
	if errors.Is(err, syscall.ECONNREFUSED) {
		return refused, at
	}
	return unknown, at
}

// goesOnSoon waits for the first write that is answered well.
func (e *everyone) goesOnSoon(t *testing.T) {
	t.Helper()
	soon(t, "writes begin", func() error { return e.answeredSince(time.Time{}) })
}

// outlastsLease waits for a write that is answered well after any lease of now has run out.
func (e *everyone) outlastsLease(t *testing.T) {
	t.Helper()
	over := time.Now().Add(ferryman.DefaultLeaseTTL.Std())
	soon(t, "writes outlast the lease", func() error { return e.answeredSince(over) })
}

// unpromised writes to a PostgreSQL whose commits wait for no standby.
type unpromised struct{ putter }

func openUnpromised(addr string) putter { return unpromised{openPostgres(addr)} }

func (p unpromised) put(ctx context.Context, key, value string) (outcome, time.Time) {
	o, at := p.putter.put(ctx, key, value)
	return min(o, accepted), at
}
