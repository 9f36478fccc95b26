package harness

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// KeptTable creates the table to which PostgreSQL's drivers write. Each numbers its acknowledged
// rows from 1.
const KeptTable = "create table if not exists kept (n int, client text)"

// RequireDrivers skips the test unless the stage has installed the drivers.
func RequireDrivers(t *testing.T) {
	t.Helper()
	if os.Getenv("FERRYMAN_PYTHON") == "" {
		t.Skip("needs the drivers of several languages; scripts/lab/test installs them and runs this")
	}
}

// StartDriver runs a program of testdata/clients until the test ends.
func StartDriver(t *testing.T, driver, settings string) *Application {
	t.Helper()
	program, file := os.Getenv("FERRYMAN_PYTHON"), "write.py"
	switch driver {
	case "pgx":
		return StartWriter(t, driver, PgxWriter(driver, settings))
	case "ioredis", "node-postgres", "node-redis":
		program, file = "node", "write.js"
	case "jdbc", "jdbc-direct":
		program, file = "java", "Write.java"
	case "rails":
		program, file = "ruby", "write.rb"
	}
	cmd := exec.CommandContext(t.Context(), program, filepath.Join("..", "internal", "harness", "testdata", "clients", file), driver, settings)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	a := &Application{Name: driver, Errors: map[string]int{}}
	var reading sync.WaitGroup
	t.Cleanup(reading.Wait)
	reading.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			a.Record(strings.TrimSuffix(lines.Text(), "ok"))
		}
		_ = cmd.Wait() // killed with the test
	})
	return a
}

// PgxWriter returns a function that writes a row of the named client with a prepared statement. It
// reconnects only if the connection is closed.
func PgxWriter(client, url string) func(context.Context) error {
	var conn *pgx.Conn
	n := 1
	return func(ctx context.Context) (err error) {
		if conn == nil || conn.IsClosed() {
			if conn, err = pgx.Connect(ctx, url); err != nil {
				return err
			}
		}
		if _, err = conn.Exec(ctx, "insert into kept values ($1, $2)", n, client); err == nil {
			n++
		}
		return err
	}
}

// StartWriter is StartDriver for Go. Like it, it adds no timeout to the driver's.
func StartWriter(t *testing.T, name string, put func(context.Context) error) *Application {
	a := &Application{Name: name, Errors: map[string]int{}}
	a.KeepWriting(t, 50*time.Millisecond, put)
	return a
}

// KeepWriting calls put until the test ends, and pauses after each call.
func (a *Application) KeepWriting(t *testing.T, pause time.Duration, put func(context.Context) error) {
	var writing sync.WaitGroup
	t.Cleanup(writing.Wait)
	writing.Go(func() {
		for ; t.Context().Err() == nil; time.Sleep(pause) {
			if err := put(t.Context()); err != nil {
				a.Record(err.Error())
			} else {
				a.Record("")
			}
		}
	})
}

// AwaitNewWrites waits until each application has made want more writes.
func AwaitNewWrites(t *testing.T, w Wait, want int, all ...*Application) {
	t.Helper()
	now := time.Now()
	w.Until(t, "the clients write", func() (err error) {
		for _, a := range all {
			if n, _, errs := a.Since(now); n < want {
				err = errors.Join(err, fmt.Errorf("%s has made %d writes; errors: %.300s", a.Name, n, errs))
			}
		}
		return err
	})
}

// CheckRows looks for every acknowledged row in a table or subquery that is like KeptTable.
func CheckRows(t *testing.T, url, table string, all ...*Application) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), url)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	for _, a := range all {
		var missing []int
		acknowledged, _ := a.Totals()
		err := conn.QueryRow(t.Context(), "select array(select generate_series(1, $1::int) except select n from "+table+" as t where client = $2)",
			acknowledged, a.Name).Scan(&missing)
		if err != nil || len(missing) > 0 {
			t.Errorf("%s: acknowledged rows %v are missing (%v)", a.Name, missing, err)
		}
	}
}
