package pgbouncer

import (
	"strings"

	"ferryman/model"
)

// watchClient makes the server end a statement whose connection PgBouncer has closed. One that
// waits for a lock would keep its connection, which counts toward no limit. The server does not end
// a commit that waits for a replica.
const watchClient = "SET client_connection_check_interval=500"

const (
	// beginReset makes any later error leave an aborted transaction, which PgBouncer gives to no
	// client, and which the timeout ends.
	beginReset = "BEGIN;SET idle_in_transaction_session_timeout=1;END;BEGIN ISOLATION LEVEL READ COMMITTED"

	// checkSearchPath fails if the reset would change a search_path that the server does not report.
	//
	// From 1.26 on, PgBouncer accepts search_path as a startup parameter, and cannot be made to
	// refuse it. Before PostgreSQL 18 it does not learn of the reset, and so would run that client's
	// next transaction in the wrong schema. On a new connection it sets the parameter again.
	checkSearchPath = `SELECT concat('prefer SET LOCAL search_path')::int WHERE current_setting('server_version_num')<'180000'
		AND current_setting('search_path')<>set_config('search_path',NULL,false)`

	// discardAll is what DISCARD ALL does. That command cannot be combined with others.
	discardAll = "SET SESSION AUTHORIZATION DEFAULT;RESET ALL;CLOSE ALL;DEALLOCATE ALL;UNLISTEN *;" +
		"SELECT pg_advisory_unlock_all();DISCARD PLANS;DISCARD TEMP;DISCARD SEQUENCES"
)

// resetQuery returns what PgBouncer runs after each transaction, so that no client inherits the
// session of another. PgBouncer cannot send more than 506 bytes.
func (f findings) resetQuery() string {
	statements := []string{beginReset}
	if f.version == "" || !model.PoolerIsBefore(f.version, 26, 0) {
		statements = append(statements, oneLine(checkSearchPath))
	}
	if statements = append(statements, discardAll); !f.ignoresClients {
		statements = append(statements, watchClient)
	}
	return strings.Join(append(statements, "END"), ";")
}
