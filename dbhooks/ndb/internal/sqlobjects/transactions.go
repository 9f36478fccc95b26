package sqlobjects

import (
	"context"
	"database/sql"
	"time"

	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/internal/wait"
)

// FindTransaction describes a transaction or query that keeps a table open for more than two
// seconds, or returns "". Only a lock can prove that there is none, so other queries on the table
// wait meanwhile if there is one.
func FindTransaction(ctx context.Context, db *sql.DB, name Name) (found string, err error) {
	err = withSession(ctx, db, func(conn *sql.Conn) error {
		lock, err := begin(ctx, conn, func() error {
			return execAll(ctx, conn, "LOCK TABLES "+name.String()+" WRITE", "UNLOCK TABLES")
		})
		if err != nil {
			return err
		}
		for !lock.hasEnded() && wait.Sleep(ctx, 100*time.Millisecond) {
			if session := SessionUsing(ctx, db, name); !lock.hasEnded() {
				found = session
			}
		}
		return <-lock.result
	})
	if sqlrow.ErrorNumber(err) == erLockWaitTimeout {
		return "an open transaction" + found, nil
	}
	return "", err
}

// SessionUsing returns " (session ID)" for the oldest session whose transaction has a table open.
// It returns "" if there is none, or if the Performance Schema is off.
func SessionUsing(ctx context.Context, db sqlrow.Querier, name Name) string {
	rows, _ := sqlrow.Query(ctx, db, "SELECT processlist_id FROM performance_schema.metadata_locks "+
		"JOIN performance_schema.threads ON thread_id = owner_thread_id WHERE object_type = 'TABLE' "+
		"AND object_schema = ? AND object_name = ? AND lock_status = 'GRANTED' AND processlist_id IS NOT NULL "+
		"AND lock_type IN ('SHARED_READ', 'SHARED_WRITE', 'SHARED_READ_ONLY') ORDER BY processlist_time DESC LIMIT 1",
		name.Schema, name.Table)
	if len(rows) == 0 {
		return ""
	}
	return " (session " + rows[0]["processlist_id"] + ")"
}
