package ndb

import (
	"context"
	"database/sql"
	"strings"
	"sync"
	"time"
)

// discoveryLimit is the longest that an SQL node counts as not ready while it looks for new tables.
const discoveryLimit = 30 * time.Second

// discovery has an SQL node look for the tables that were created in single user mode, as they are
// by a restore. By itself mysqld does that once a minute, and reports them as missing until then.
type discovery struct {
	mu    sync.Mutex
	due   bool
	until time.Time // zero unless a search is running
}

// whyNotReady returns why, the caller's reason that the server cannot write, if it is set.
// Otherwise it gives a reason while mysqld searches for new tables. A failed search is ignored.
func (d *discovery) whyNotReady(ctx context.Context, db *sql.DB, why string) string {
	const singleUserError = "Got error 299 "
	d.mu.Lock()
	defer d.mu.Unlock()
	if why != "" {
		d.due = d.due || strings.Contains(why, singleUserError)
		return why
	}
	if d.due {
		_, _ = db.ExecContext(ctx, "SET GLOBAL ndb_metadata_sync = @@ndb_metadata_check")
		d.due, d.until = false, time.Now().Add(discoveryLimit)
	}
	var searching bool
	if time.Now().Before(d.until) && db.QueryRowContext(ctx, "SELECT @@ndb_metadata_sync").Scan(&searching) == nil && searching {
		return "mysqld is looking for tables that were created in single user mode"
	}
	d.until = time.Time{}
	return ""
}
