package sqlobjects

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/internal/wait"
)

// statePoll is how often a statement is looked at while clients may be waiting for it.
const statePoll = 10 * time.Millisecond

// statement runs in the background, so that other sessions can watch it. Its owner must receive the
// result.
type statement struct {
	session int
	result  chan error
}

// begin calls run, which must use conn.
func begin(ctx context.Context, conn *sql.Conn, run func() error) (statement, error) {
	s := statement{result: make(chan error, 1)}
	if err := conn.QueryRowContext(ctx, "SELECT CONNECTION_ID()").Scan(&s.session); err != nil {
		return s, err
	}
	go func() { s.result <- run() }()
	return s, nil
}

func (s statement) hasEnded() bool { return len(s.result) > 0 }

// awaitState reports whether the statement has reached a state of the process list before its end.
func (s statement) awaitState(ctx context.Context, db *sql.DB, state string) (reached bool, err error) {
	for !reached && err == nil && !s.hasEnded() && wait.Sleep(ctx, statePoll) {
		reached, err = s.isIn(ctx, db, state)
	}
	return reached, err
}

func (s statement) isIn(ctx context.Context, db *sql.DB, state string) (bool, error) {
	found, err := sqlrow.FindSession(ctx, db, func(o sqlrow.Session) bool { return o.ID == s.session && o.State == state })
	return found != nil, err
}

// cancelIfStuck waits for the statement's end, unless it stays in a state for a second or cannot be
// watched. It then cancels it.
func (s statement) cancelIfStuck(ctx context.Context, db *sql.DB, state string) (cancelled bool) {
	for moved := time.Now(); !s.hasEnded() || ctx.Err() != nil; wait.Sleep(ctx, statePoll) {
		if waiting, err := s.isIn(ctx, db, state); err == nil && !waiting {
			moved = time.Now()
		} else if time.Since(moved) > time.Second || ctx.Err() != nil {
			s.cancel(ctx, db)
			return true
		}
	}
	return false
}

// cancel interrupts the statement, which closing its connection would not do.
func (s statement) cancel(ctx context.Context, db *sql.DB) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	_, _ = db.ExecContext(ctx, fmt.Sprint("KILL QUERY ", s.session)) // it may have ended
}
