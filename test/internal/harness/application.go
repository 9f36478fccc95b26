package harness

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// PostgresApplication returns an application and its write function, which reconnects as needed.
func PostgresApplication(name, conninfo string) (*Application, func(context.Context) error) {
	var conn *pgconn.PgConn
	return &Application{Name: name, Errors: map[string]int{}}, func(ctx context.Context) (err error) {
		if conn == nil || conn.IsClosed() {
			if conn, err = pgconn.Connect(ctx, conninfo); err != nil {
				return err
			}
		}
		if _, err = conn.Exec(ctx, "insert into kept values (1)").ReadAll(); err != nil {
			_ = conn.Close(ctx)
		}
		return err
	}
}

// Application records the writes of a client that finds the primary by itself.
type Application struct {
	Name string

	mu     sync.Mutex
	wrote  []time.Time
	total  int
	Errors map[string]int // counts by message, since the last Reset
}

// Record records the result of a write; failed is empty if the write succeeded.
func (a *Application) Record(failed string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if failed == "" {
		a.wrote, a.total = append(a.wrote, time.Now()), a.total+1
		return
	}
	a.Errors[failed]++
}

// Write writes until ctx ends.
func (a *Application) Write(ctx context.Context, put func(context.Context) error) {
	for ctx.Err() == nil {
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		failed := ""
		if err := put(attempt); err != nil {
			failed = err.Error()
		}
		cancel()
		a.Record(failed)
		time.Sleep(5 * time.Millisecond)
	}
}

// Since returns the number of writes since t, the longest write downtime, and the errors received.
func (a *Application) Since(t time.Time) (writes int, gap time.Duration, errs string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	last := t
	for _, at := range a.wrote {
		if at.After(t) {
			writes, gap, last = writes+1, max(gap, at.Sub(last)), at
		}
	}
	var all []string
	for text, n := range a.Errors {
		all = append(all, fmt.Sprintf("%d× %s", n, text))
	}
	slices.Sort(all)
	return writes, max(gap, time.Since(last)), strings.Join(all, "; ")
}

// Totals returns the number of all acknowledged writes, and of the errors since the last Reset.
func (a *Application) Totals() (acknowledged, errors int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, n := range a.Errors {
		errors += n
	}
	return a.total, errors
}

func (a *Application) Reset() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.wrote, a.Errors = nil, map[string]int{}
}

// AwaitWrites waits until every application writes steadily again, and logs its downtime.
func AwaitWrites(t *testing.T, what string, began time.Time, all []*Application) {
	t.Helper()
	now := time.Now()
	for _, a := range all {
		Fast.Until(t, a.Name+" writes", func() error {
			if n, _, errs := a.Since(now); n < 20 {
				return fmt.Errorf("%d writes so far; errors: %s", n, errs)
			}
			return nil
		})
	}
	for _, a := range all {
		_, gap, errs := a.Since(began)
		t.Logf("%s: %s %d ms; %s", what, a.Name, gap.Milliseconds(), errs)
	}
}
