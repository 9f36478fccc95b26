package reserve

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/session"
)

// Sentinel keeps the reserve's connections from making DROP DATABASE fail on the primary, and
// likewise renaming, moving or copying a database. No event trigger fires for these commands, but
// each first locks its database. The Sentinel holds the weakest lock on every followed database, so
// it sees such a command wait, disconnects the reserve, and lets the command proceed. The reserve
// cannot reconnect until the command has ended.
//
// The zero value is ready for use.
type Sentinel struct {
	mu   sync.Mutex
	stop context.CancelFunc
	done chan struct{}
}

const (
	sentinelPoll = 250 * time.Millisecond
	// sentinelRounds is the number of polls per transaction. It has no snapshot and no ID, so it
	// holds nothing back, but monitoring would report a long one.
	sentinelRounds = 80
)

// Keep starts the Sentinel unless it is running. It ends with its session, or with the last slot.
func (s *Sentinel) Keep(dialer *session.Dialer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.done != nil {
		select {
		case <-s.done:
		default:
			return
		}
	}
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan struct{})
	s.stop, s.done = stop, done
	go func() { // Close waits for it
		defer close(done)
		defer stop()
		c, err := dialer.DialLocal(ctx)
		if err != nil {
			return // the next call of Keep tries again, as after any other failure
		}
		defer c.Close()
		// The timeout releases the locks of an agent that is suspended.
		err = c.Query(ctx, `set idle_in_transaction_session_timeout = '3s'; set lock_timeout = '50ms';
			set log_statement = none; set log_min_duration_statement = -1`, nil)
		for err == nil {
			err = watchDatabases(ctx, c)
		}
	}()
}

// Close stops the Sentinel. Keep can start it again.
func (s *Sentinel) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.done != nil {
		s.stop()
		<-s.done
	}
}

// disconnectQuery terminates the reserve's connections to databases that a command is locking, and
// counts the commands and the connections. It reads pg_locks, which disturbs other sessions, only
// if an active query mentions "database". The savepoint releases the query's own locks.
const disconnectQuery = `savepoint poll; select pg_stat_clear_snapshot();
	select json_build_object('commands', count(*), 'senders', count(pg_terminate_backend(a.pid)))
	from pg_locks l left join pg_stat_activity a on a.datid = l.objid and a.application_name = '` + session.ReserveName + `'
	where l.locktype = 'object' and l.classid = 'pg_database'::regclass and l.mode in ('ShareLock', 'AccessExclusiveLock')
		and exists (select from pg_stat_activity where state = 'active' and pid <> pg_backend_pid() and query ~* 'database');
	rollback to poll; release poll`

var errNoSlots = errors.New("the server has no slots for a reserve")

// watchDatabases holds the locks for one transaction.
func watchDatabases(ctx context.Context, c *session.Client) error {
	var databases []string
	err := c.Query(ctx, `select to_json(array(select database from pg_replication_slots
		where slot_name ~ '`+replslot.ReservePattern+`' and not pg_is_in_recovery()))`, &databases)
	if err != nil || len(databases) == 0 {
		return errors.Join(err, errNoSlots)
	}
	if err := c.Query(ctx, "begin", nil); err != nil {
		return err
	}
	rounds := sentinelRounds
	for _, name := range databases {
		lock := fmt.Sprintf("savepoint lock; select pg_get_object_address('database', array[%s], '{}')", session.Literal(name))
		if c.Query(ctx, lock, nil) != nil { // a command has the database already
			if err := c.Query(ctx, "rollback to lock", nil); err != nil {
				return err
			}
			rounds = 1
		}
	}
	ticker := time.NewTicker(sentinelPoll)
	defer ticker.Stop()
	for closing := false; rounds > 0 || closing; rounds-- {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return ctx.Err()
		}
		var found struct{ Commands, Senders int }
		err := c.Query(ctx, disconnectQuery, &found)
		if err != nil && !session.HasCode(err, session.LockTimeout) {
			return err
		}
		if err != nil || found.Commands > 0 && found.Senders == 0 { // a sender releases its slot as it exits
			break
		}
		closing = found.Senders > 0
	}
	return c.Query(ctx, "rollback", nil)
}
