package pgbouncer

import "ferryman/model"

// resetQuery returns what PgBouncer runs after each transaction, so that no client inherits the
// session of another. version may be unknown.
func resetQuery(version string) string {
	if version != "" && model.PoolerIsBefore(version, 26, 0) {
		return "DISCARD ALL"
	}
	return oneLine(resetOrClose)
}

// resetOrClose is DISCARD ALL, but closes the connection if that would change a search_path that
// the server does not report.
//
// From 1.26 on, PgBouncer accepts search_path as a startup parameter, and cannot be made to refuse
// it. Before PostgreSQL 18 it does not learn of the reset, and so would run that client's next
// transaction in the wrong schema. On a new connection it sets the parameter again. The failed cast
// leaves an aborted transaction, which PgBouncer gives to no client, and which the timeout ends.
//
// PgBouncer cannot send a reset of more than 506 bytes.
const resetOrClose = `BEGIN; SET idle_in_transaction_session_timeout=1; END;
	BEGIN ISOLATION LEVEL READ COMMITTED;
	SELECT concat('search_path has changed; prefer SET LOCAL')::int
	WHERE current_setting('server_version_num')<'180000'
	AND current_setting('search_path')<>set_config('search_path',NULL,false);
	SET SESSION AUTHORIZATION DEFAULT; RESET ALL; CLOSE ALL; DEALLOCATE ALL; UNLISTEN *;
	SELECT pg_advisory_unlock_all(); DISCARD PLANS; DISCARD TEMP; DISCARD SEQUENCES; END`
