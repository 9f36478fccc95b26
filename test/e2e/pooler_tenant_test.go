//go:build e2e

package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/internal/wait"
)

// tenant is a client of the poolers with a schema of its own.
type tenant struct {
	id                       int
	role, database, password string
	poolers                  []string
	rng                      *rand.Rand

	conn *pgx.Conn
	// newPassword may have replaced password.
	newPassword  string
	serial       int
	acknowledged []int
	succeeded    int // guarded by tenantCluster.mu
}

func (c *tenant) schema() string { return fmt.Sprint("t", c.id) }

// wrongResult is an error that no outage excuses.
type wrongResult string

func (w wrongResult) Error() string { return string(w) }

// isOutage reports whether the loss of a host can explain an error.
func isOutage(err error) bool {
	if server, ok := errors.AsType[*pgconn.PgError](err); ok { // PgBouncer's own errors have class 08
		return (strings.HasPrefix(server.Code, "08") || strings.HasPrefix(server.Code, "57P") || server.Code == "25006") &&
			!strings.Contains(server.Message, "too many") && !strings.Contains(server.Message, "reserved")
	}
	return !errors.As(err, new(wrongResult))
}

var tenantOperations = []struct {
	name   string
	weight int
	run    func(*tenant, context.Context) error
}{
	{"write", 30, (*tenant).write}, {"leave state", 25, (*tenant).leaveState}, {"look for state", 35, (*tenant).lookForState},
	{"migrate", 3, (*tenant).migrate}, {"cancel", 3, (*tenant).cancel}, {"abandon", 3, (*tenant).abandon},
	{"change password", 1, (*tenant).changePassword},
}

// work runs random operations until stop is done.
func (c *tenant) work(stop context.Context, record func(*tenant, string, error)) {
	defer c.disconnect()
	for wait.Sleep(stop, time.Duration(c.rng.Int64N(int64(2*time.Second)))) {
		choice := c.rng.IntN(100)
		for _, operation := range tenantOperations {
			if choice -= operation.weight; choice >= 0 {
				continue
			}
			ctx, cancel := context.WithTimeout(context.WithoutCancel(stop), 20*time.Second)
			err := c.connect(ctx)
			if err == nil {
				err = operation.run(c, ctx)
			}
			if cancel(); err != nil {
				c.disconnect()
			}
			record(c, operation.name, err)
			break
		}
	}
}

// dial connects to a random pooler that answers, as a load balancer would.
func (c *tenant) dial(ctx context.Context, _, _ string) (conn net.Conn, err error) {
	for _, i := range rand.Perm(len(c.poolers)) {
		if conn, err = (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "tcp", c.poolers[i]+":6432"); err == nil {
			break
		}
	}
	return conn, err
}

func (c *tenant) logIn(ctx context.Context, password string) (*pgx.Conn, error) {
	config, err := pgx.ParseConfig(fmt.Sprintf("host=%s port=6432 user=%s dbname=%s password=%s sslmode=require", c.poolers[0], c.role, c.database, password))
	if err != nil {
		return nil, err
	}
	config.DialFunc = c.dial
	return pgx.ConnectConfig(ctx, config)
}

func isWrongPassword(err error) bool {
	return err != nil && strings.Contains(err.Error(), "authentication failed")
}

func (c *tenant) connect(ctx context.Context) (err error) {
	if c.conn != nil {
		return nil
	}
	if c.conn, err = c.logIn(ctx, c.password); isWrongPassword(err) && c.newPassword != "" {
		if c.conn, err = c.logIn(ctx, c.newPassword); err == nil {
			c.password = c.newPassword
		}
	}
	return err
}

// disconnect neither cancels nor says goodbye.
func (c *tenant) disconnect() {
	if c.conn != nil {
		c.conn.PgConn().Conn().Close()
	}
	c.conn = nil
}

func (c *tenant) exec(ctx context.Context, format string, args ...any) error {
	return c.conn.PgConn().Exec(ctx, fmt.Sprintf(format, args...)).Close()
}

// write relies on a plain SET within its transaction.
func (c *tenant) write(ctx context.Context) error {
	c.serial++
	err := c.exec(ctx, "begin; set app.tenant = %d; set search_path = %s", c.id, c.schema())
	if err == nil {
		_, err = c.conn.Exec(ctx, "insert into items (tenant, n) values (current_setting('app.tenant')::int, $1)", c.serial)
	}
	if err == nil {
		err = c.exec(ctx, "commit")
	}
	if err == nil {
		c.acknowledged = append(c.acknowledged, c.serial)
	}
	return err
}

func (c *tenant) leaveState(ctx context.Context) error {
	return c.exec(ctx, []string{
		"set app.tenant = %d", "set search_path = t%d", "create temp table own as select %d", "select pg_advisory_lock(%d)",
		"listen t%d", "prepare own as select %d", "declare own cursor with hold for select %d", "set statement_timeout = '1%dmin'",
	}[c.rng.IntN(8)], c.id)
}

// lookForState accepts the tenant's own search_path, which PgBouncer tracks if the server reports
// it.
func (c *tenant) lookForState(ctx context.Context) error {
	const session = `select concat_ws(' ', current_user, current_database(), nullif(current_setting('app.tenant', true), ''),
		nullif(nullif(current_setting('search_path'), '"$user", public'), $1), to_regclass('pg_temp.own'),
		nullif(current_setting('statement_timeout'), '0'), (select min(name) from pg_prepared_statements where from_sql),
		(select min(objid::text) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()),
		(select min(name) from pg_cursors where is_holdable), (select min(c) from pg_listening_channels() c))`
	var got string
	err := c.conn.QueryRow(ctx, session, c.schema()).Scan(&got)
	if err == nil && got != c.role+" "+c.database {
		return wrongResult("its session has " + got)
	}
	return err
}

// migrate prepares a query before a new column, and again after a restart of the application.
func (c *tenant) migrate(ctx context.Context) error {
	c.serial++
	columns := func() (int, error) {
		rows, _ := c.conn.Query(ctx, "select * from "+c.schema()+".items") // Err has the error
		n := len(rows.FieldDescriptions())
		rows.Close()
		return n, rows.Err()
	}
	defer c.disconnect()
	before, err := columns()
	if err == nil {
		err = c.exec(ctx, "alter table %s.items add c%d int", c.schema(), c.serial)
	}
	if c.disconnect(); err == nil {
		err = c.connect(ctx)
	}
	if err != nil {
		return err
	}
	after, err := columns()
	if err == nil && after != before+1 {
		return wrongResult(fmt.Sprintf("%d columns follow %d", after, before))
	}
	return err
}

// cancel repeats its request, which has no effect before the statement has a server connection.
func (c *tenant) cancel(ctx context.Context) error {
	defer c.disconnect() // a late request must not meet the next statement
	conn, ended := c.conn.PgConn(), make(chan error, 1)
	sleeping := conn.Exec(ctx, "select pg_sleep(600)")
	go func() { ended <- sleeping.Close() }()
	for {
		select {
		case err := <-ended:
			if server, ok := errors.AsType[*pgconn.PgError](err); ok && server.Code == "57014" {
				return nil
			}
			return err
		case <-time.After(100 * time.Millisecond):
			attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
			_ = conn.CancelRequest(attempt) // through any pooler; the next one may succeed
			cancel()
		}
	}
}

func (c *tenant) abandon(ctx context.Context) error {
	c.conn.PgConn().Exec(context.WithoutCancel(ctx), "select pg_sleep(600)")
	wait.Sleep(ctx, time.Duration(c.rng.Int64N(int64(300*time.Millisecond))))
	c.disconnect()
	return nil
}

// changePassword is only for a role that no other tenant uses.
func (c *tenant) changePassword(ctx context.Context) error {
	if c.role != c.schema() {
		return c.lookForState(ctx)
	}
	c.serial++
	old := c.password
	c.newPassword = fmt.Sprint("secret", c.serial)
	err := c.exec(ctx, "alter role current_user password '%s'", c.newPassword)
	if c.disconnect(); err != nil {
		return err
	}
	c.password = c.newPassword
	if c.conn, err = c.logIn(ctx, old); err == nil {
		return wrongResult("the old password still works")
	} else if !isWrongPassword(err) {
		return err
	}
	return c.connect(ctx)
}
