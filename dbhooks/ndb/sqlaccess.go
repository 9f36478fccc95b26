package ndb

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"

	"ferryman/model"
)

// describeAccess reports the settings that keep applications out. The agent's own session proves
// nothing about them, because administrators are exempt. It returns false if no client can connect.
func describeAccess(ctx context.Context, db *sql.DB, in *model.Instance, connections int) bool {
	var offline, readOnly bool
	var limit int
	err := db.QueryRowContext(ctx, "SELECT @@offline_mode, @@read_only, @@max_connections").Scan(&offline, &readOnly, &limit)
	switch {
	case err != nil:
		in.Reason = "mysqld is not responding: " + err.Error()
	case offline:
		in.Reason = "mysqld refuses applications, because offline_mode is ON; turn it off to put the node back in service"
	case readOnly:
		in.ReadOnly = cmp.Or(in.ReadOnly, "read_only is ON")
	}
	// Only warn: failing the health check would send the excess clients to the other SQL nodes.
	if err == nil && connections >= limit {
		in.Warnings = append(in.Warnings, fmt.Sprintf("all %d connections are in use, so new clients get "+
			"\"Too many connections\"; raise max_connections or close idle sessions", limit))
	}
	return err == nil && !offline
}
