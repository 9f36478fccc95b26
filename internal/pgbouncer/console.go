package pgbouncer

import (
	"context"
	"fmt"
	"os"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"
)

// row is a row of a result, by column name.
type row map[string]string

func (r row) number(columns ...string) (sum int) {
	for _, column := range columns {
		n, _ := strconv.Atoi(r[column]) // a column that this version lacks counts nothing
		sum += n
	}
	return sum
}

// isObsolete reports whether a row of SHOW SERVERS is a connection that serves a client, and was
// opened before the target changed or the pools were renewed.
func (r row) isObsolete() bool { return r["close_needed"] == "1" && r["link"] != "" }

// query runs one command, in the simple protocol that PgBouncer's console requires.
func query(ctx context.Context, conn *pgconn.PgConn, command string) (rows []row, err error) {
	results, err := conn.Exec(ctx, command).ReadAll()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", command, err)
	}
	for _, result := range results {
		for _, values := range result.Rows {
			r := row{}
			for i, field := range result.FieldDescriptions {
				r[field.Name] = string(values[i])
			}
			rows = append(rows, r)
		}
	}
	return rows, nil
}

// baseConfig returns a configuration that ignores the user's password file.
func baseConfig(user, database, host string, port int) (*pgconn.Config, error) {
	cfg, err := pgconn.ParseConfig("sslmode=disable passfile=" + os.DevNull)
	if err == nil {
		cfg.User, cfg.Database, cfg.Host, cfg.Port, cfg.Fallbacks = user, database, host, uint16(port), nil
	}
	return cfg, err
}

// openConsole needs no password, because PgBouncer runs as the same user.
func openConsole(ctx context.Context, dir string, port int) (*pgconn.PgConn, error) {
	cfg, err := baseConfig("pgbouncer", "pgbouncer", dir, port)
	if err != nil {
		return nil, err
	}
	return pgconn.ConnectConfig(ctx, cfg)
}
