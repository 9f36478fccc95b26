package sqlobjects

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/internal/wait"
)

// A hold keeps every write to a table from passing without its triggers while another SQL node
// alters the table. Its two sessions use the order in which mysqld grants metadata locks:
//
//  1. The holder keeps a shared lock. Clients do not notice, but mysqld cannot replace the table.
//  2. mysqld asks for an exclusive lock to do that, and the clients queue behind its request.
//  3. The spare session queues a LOCK TABLES, which goes before clients, and the holder leaves.
//  4. mysqld replaces the table. The new holder creates the triggers, and then admits the clients.
//
// Step 3 is repeated for as long as NDB's schema lock is taken. CREATE TRIGGER needs that lock, and
// its owner may need the table, as does every client that has met the table's old version.
//
// mysqld gives up in step 4 if a client's transaction keeps the table open. The next session that
// opens the table must then replace it, and loses its place in the queue by that. The former holder
// does it, so that the spare session stays ahead of the clients.
type hold struct {
	db            *sql.DB
	name          Name
	holder, spare *sql.Conn
	locked        *atomic.Bool
	overtaken     bool // clients may have passed the spare session
}

const (
	waitsForTable = "Waiting for table metadata lock" // a state in the process list
	systemUser    = "system user"                     // runs the other SQL nodes' schema changes
	waitForever   = "SET lock_wait_timeout = 31536000"
)

// holdPoll is how often a hold looks for a queue at its table.
const holdPoll = 200 * time.Millisecond

// Hold keeps a table's triggers in effect for as long as needed returns true. It calls needed
// several times a second, and only while the triggers are safe. It sets locked while clients wait.
func Hold(ctx context.Context, db *sql.DB, name Name, needed func() bool, locked *atomic.Bool) error {
	return withSession(ctx, db, func(holder *sql.Conn) error {
		return withSession(ctx, db, func(spare *sql.Conn) (err error) {
			h := hold{db: db, name: name, holder: holder, spare: spare, locked: locked}
			for again := true; again && err == nil; {
				again, err = h.round(ctx, needed)
			}
			return err
		})
	})
}

// round holds the table until that is no longer needed, or another session has had its turn.
func (h *hold) round(ctx context.Context, needed func() bool) (again bool, err error) {
	err = execAll(ctx, h.holder, plainSession, waitForever, "START TRANSACTION",
		"SELECT 1 FROM "+h.name.String()+" LIMIT 0")
	if err != nil {
		return false, err
	}
	before, err := ReadTriggers(ctx, h.db, nil)
	for err == nil && needed() && wait.Sleep(ctx, holdPoll) {
		var wanted bool
		wanted, err = h.isWanted(ctx)
		if wanted {
			return true, errors.Join(h.restore(ctx, before), execAll(ctx, h.holder, "UNLOCK TABLES"))
		}
	}
	return false, cmp.Or(err, ctx.Err())
}

// isWanted reports whether a session may be waiting for the table. The server does not say which
// table a session waits for, and a probe that opened this one could itself have to wait for the
// schema lock. It also keeps both of the hold's sessions connected.
func (h *hold) isWanted(ctx context.Context) (bool, error) {
	waiting, err := sqlrow.FindSession(ctx, h.spare, func(s sqlrow.Session) bool { return s.State == waitsForTable })
	if waiting != nil {
		waiting, err = sqlrow.FindStatement(ctx, h.spare, func(s sqlrow.Session) bool {
			text := strings.ToUpper(s.Statement)
			return s.State == waitsForTable && (s.User == systemUser || strings.Contains(text, "DROP") ||
				strings.Contains(text, strings.ToUpper(h.name.Table)))
		})
	}
	return waiting != nil, errors.Join(err, h.holder.PingContext(ctx))
}

// restore lets the first session in the queue have the table, and creates the triggers if they are
// gone afterwards.
func (h *hold) restore(ctx context.Context, before Triggers) error {
	h.locked.Store(true)
	defer h.locked.Store(false)
	if err := h.giveWay(ctx); err != nil {
		return err
	}
	after, err := ReadTriggers(ctx, h.db, before.Set)
	old, current := before.Tables[h.name], after.Tables[h.name]
	wasAltered := old.IsSameAs(current) && (old != current || before.Drops == after.Drops && !before.Dropping)
	if err != nil || !wasAltered || len(after.TriggersOn(h.name)) > 0 {
		return err
	}
	for triggers := before.TriggersOn(h.name); len(triggers) > 0; {
		if err := createTriggers(ctx, h.db, h.holder, triggers); err == nil && h.overtaken {
			return errors.New("clients could write for a moment before they were created again")
		} else if !errors.Is(err, ErrSchemaLocked) {
			return err
		}
		wait.Sleep(ctx, statePoll)
		if err := h.giveWay(ctx); err != nil {
			return err
		}
	}
	return nil
}

// giveWay passes the table to the spare session, after any session that wants an exclusive lock.
func (h *hold) giveWay(ctx context.Context) error {
	reloads := countReloads(ctx, h.spare)
	lock, err := begin(ctx, h.spare, func() error {
		return execAll(ctx, h.spare, plainSession, waitForever, "LOCK TABLES "+h.name.String()+" WRITE")
	})
	if err != nil {
		return err
	}
	_, err = lock.awaitState(ctx, h.db, waitsForTable)
	err = errors.Join(err, execAll(ctx, h.holder, "ROLLBACK", "UNLOCK TABLES"), h.await(ctx, lock))
	h.overtaken = h.overtaken || countReloads(ctx, h.spare) != reloads
	h.holder, h.spare = h.spare, h.holder
	return err
}

// await returns the result of the spare session's LOCK TABLES. It gives up after 30 seconds, unless
// the table is outdated, in which case clients cannot use it anyway.
func (h *hold) await(ctx context.Context, lock statement) error {
	for began := time.Now(); !lock.hasEnded() && time.Since(began) < 30*time.Second && wait.Sleep(ctx, statePoll); {
		if time.Since(began) < time.Second {
			continue
		}
		if own, err := sqlrow.FindSession(ctx, h.db, func(s sqlrow.Session) bool {
			return s.State == waitsForTable && s.User == systemUser
		}); own == nil && err == nil {
			h.reload(ctx, lock)
		}
	}
	lock.cancelIfStuck(ctx, h.db, waitsForTable)
	return <-lock.result
}

// reload has mysqld replace the table if it is outdated, and waits for that or for the end of lock.
// SHOW CREATE TABLE opens a table without queueing for it.
func (h *hold) reload(ctx context.Context, lock statement) {
	show, err := begin(ctx, h.holder, func() error { return execAll(ctx, h.holder, "SHOW CREATE TABLE "+h.name.String()) })
	if err != nil {
		return
	}
	for wait.Sleep(ctx, 5*statePoll) && !show.hasEnded() && !lock.hasEnded() {
	}
	if !show.hasEnded() || ctx.Err() != nil {
		show.cancel(ctx, h.db)
	}
	<-show.result
}

// countReloads returns how many outdated tables a session has replaced, or -1 if that is unknown.
func countReloads(ctx context.Context, conn *sql.Conn) (n int) {
	if conn.QueryRowContext(ctx, "SHOW SESSION STATUS LIKE 'Handler_discover'").Scan(new(string), &n) != nil {
		return -1
	}
	return n
}
