package pgbouncer

import (
	"strings"

	"ferryman/model"
)

const (
	// beginReset makes any later error leave an aborted transaction, which PgBouncer gives to no
	// client, and which the keeper ends.
	beginReset = "BEGIN;SET SESSION AUTHORIZATION DEFAULT"

	// checkSearchPath closes the connection if the reset, or a client's own RESET ALL, changes a
	// search_path that the server does not report.
	//
	// From 1.26 on, PgBouncer accepts search_path as a startup parameter, and cannot be made to
	// refuse it. Before PostgreSQL 18 it does not learn of a reset, and so would run the next
	// transaction of such a client in the wrong schema. On a new connection it sets it again.
	checkSearchPath = `SELECT pg_terminate_backend(pg_backend_pid()) WHERE current_setting('server_version_num')<'180000'
		AND current_setting('search_path')||current_setting('ferryman.p')<>set_config('search_path',NULL,false)||1`

	// discardAll is the rest of what DISCARD ALL does. That command cannot be combined with others.
	discardAll = "RESET ALL;CLOSE ALL;DEALLOCATE ALL;UNLISTEN *;SELECT pg_advisory_unlock_all();DISCARD PLANS;DISCARD TEMP;DISCARD SEQUENCES"
)

// The server ends the sessions of a lost host after about 23 seconds, which frees their share.
const keepaliveIdle, keepaliveInterval = "5", "2"

// sessionSettings returns what each server connection runs at first, and after each reset.
//
// client_connection_check_interval ends a statement whose connection PgBouncer has closed. One that
// waits for a lock would keep its connection, which counts toward no limit. The server does not end
// a commit that waits for a replica.
func (f findings) sessionSettings() string {
	sql := "SET ferryman.p=1;SET tcp_keepalives_idle=" + keepaliveIdle + ";SET tcp_keepalives_interval=" + keepaliveInterval
	if !f.ignoresClients {
		sql += ";SET client_connection_check_interval=500"
	}
	return sql
}

// resetQuery returns what PgBouncer runs after each transaction, so that no client inherits the
// session of another. PgBouncer cannot send more than 506 bytes.
func (f findings) resetQuery() string {
	statements := []string{beginReset}
	if f.version == "" || !model.PoolerIsBefore(f.version, 26, 0) {
		statements = append(statements, oneLine(checkSearchPath))
	}
	return strings.Join(append(statements, discardAll, f.sessionSettings(), "END"), ";")
}
