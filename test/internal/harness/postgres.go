package harness

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

type postgresPutter struct {
	addr, password string
	conn           *pgconn.PgConn
}

// OpenPostgres returns a client of one PostgreSQL server. It reports commits as acknowledged, so
// replication must be synchronous.
func OpenPostgres(addr, password string) Putter {
	return &postgresPutter{addr: addr, password: password}
}

func (p *postgresPutter) Close() {
	if p.conn != nil {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = p.conn.Close(ctx)
	}
	p.conn = nil
}

func (p *postgresPutter) Put(ctx context.Context, key, value string) (Outcome, time.Time) {
	if p.conn == nil {
		host, port, _ := strings.Cut(p.addr, ":")
		conn, err := pgconn.Connect(ctx, fmt.Sprintf("host=%s port=%s user=postgres password='%s' dbname=postgres sslmode=prefer", host, port, p.password))
		if err != nil {
			return Refused, time.Now()
		}
		p.conn = conn
	}
	const insert = "insert into ferryman_demo values ('%s', '%s')"
	_, err := p.conn.Exec(ctx, fmt.Sprintf(insert, key, value)).ReadAll()
	at := time.Now()
	var refusal *pgconn.PgError
	switch {
	case err == nil:
		return Acknowledged, at
	case errors.As(err, &refusal) && (refusal.Code == "25006" || refusal.Code == "42P01"): // read-only; no such table yet
		return Refused, at
	}
	p.Close()
	if errors.Is(err, syscall.ECONNREFUSED) {
		return Refused, at
	}
	return Unknown, at
}
