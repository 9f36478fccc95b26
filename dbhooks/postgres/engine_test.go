package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/dbhooks"
	"ferryman/dbhooks/conformance"
	"ferryman/dbhooks/postgres"
)

// password contains characters that are special in shells, connection strings and configuration
// files.
const password = `p' "w\$:%@/=#`

// server returns the PostgreSQL binary under test, from POSTGRES_SERVER or Debian's default path.
func server(t *testing.T) string {
	t.Helper()
	if os.Getenv("FERRYMAN_REAL_SERVERS") == "" && os.Getenv("POSTGRES_SERVER") == "" {
		t.Skip("starts real servers; set FERRYMAN_REAL_SERVERS=1 or use scripts/lab/test")
	}
	if os.Getuid() == 0 {
		t.Skip("PostgreSQL does not run as root: go test -exec scripts/lab/as-nobody; scripts/lab/test runs this")
	}
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres")
	for _, name := range append([]string{os.Getenv("POSTGRES_SERVER")}, found...) {
		if path, err := exec.LookPath(name); name != "" && err == nil {
			return path
		}
	}
	t.Skip("no postgres in /usr/lib/postgresql or POSTGRES_SERVER; scripts/lab/test installs one and runs this")
	return ""
}

// client connects as an application would.
func client(ctx context.Context, cfg dbhooks.Config, database string) (*pgconn.PgConn, error) {
	host, port, err := net.SplitHostPort(cfg.Address)
	if err != nil {
		return nil, err
	}
	c, err := pgconn.ParseConfig(fmt.Sprintf("host=%s port=%s user=postgres dbname=%s sslmode=disable", host, port, database))
	if err != nil {
		return nil, err
	}
	c.Password = password
	return pgconn.ConnectConfig(ctx, c)
}

func put(ctx context.Context, cfg dbhooks.Config, key, value string) error {
	return putInto(ctx, cfg, "postgres", key, value)
}

// waits is a statement that blocks until a replica has flushed all earlier commits.
const waits = `do $$ declare at pg_lsn := pg_current_wal_lsn(); begin
	while not exists (select from pg_stat_get_wal_senders() where flush_lsn >= at) loop perform pg_sleep(0.001); end loop; end $$`

func putInto(ctx context.Context, cfg dbhooks.Config, database, key, value string) error {
	c, err := client(ctx, cfg, database)
	if err != nil {
		return err
	}
	defer c.Close(ctx)
	insert := fmt.Sprintf("insert into kv values ('%s', '%s') on conflict (k) do update set v = excluded.v", key, value)
	_, err = c.Exec(ctx, insert).ReadAll()
	var said *pgconn.PgError
	if errors.As(err, &said) && said.Code == "42P01" {
		_, err = c.Exec(ctx, "create table if not exists kv (k text primary key, v text); "+insert).ReadAll()
	}
	if err == nil {
		_, err = c.Exec(ctx, waits).ReadAll()
	}
	return err
}

func get(ctx context.Context, cfg dbhooks.Config, key string) (string, bool, error) {
	c, err := client(ctx, cfg, "postgres")
	if err != nil {
		return "", false, err
	}
	defer c.Close(ctx)
	results, err := c.Exec(ctx, fmt.Sprintf("select v from kv where k = '%s'", key)).ReadAll()
	if err != nil || len(results[0].Rows) == 0 {
		return "", false, err
	}
	return string(results[0].Rows[0][0]), true, nil
}

func suite(program string) conformance.Suite {
	return conformance.Suite{
		New: func(cfg dbhooks.Config) dbhooks.Engine {
			cfg.Program, cfg.Password = program, password
			return postgres.New(cfg)
		},
		LockedOut: func(cfg dbhooks.Config) dbhooks.Engine {
			cfg.Program, cfg.Username, cfg.Password = program, "missing", password
			return postgres.New(cfg)
		},
		Put: put, Get: get,
		Parameters: map[string]string{"work_mem": "8MB", "max_connections": "110"},
		Refused:    map[string]string{"port": "1"},
		Fatal:      []map[string]string{{"work_mem": "some"}, {"shared_preload_libraries": "nope"}},
		PutElsewhere: func(ctx context.Context, cfg dbhooks.Config, key, value string) error {
			c, err := client(ctx, cfg, "postgres")
			if err != nil {
				return err
			}
			defer c.Close(ctx)
			if _, err := c.Exec(ctx, "create database other").ReadAll(); err != nil {
				return err
			}
			return putInto(ctx, cfg, "other", key, value)
		},
		Without: map[string]string{
			"RefusesWritesOnAFullDisk": "the limit on a file's size, by which the case fills a disk, keeps the server from starting at all",
			"LoadsSlowly":              "nothing slows down how the server replays its log",
		},
	}
}

func TestConformance(t *testing.T) {
	conformance.Run(t, suite(ofAnotherGroup(t, server(t))))
}
