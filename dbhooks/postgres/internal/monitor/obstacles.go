package monitor

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"ferryman/dbhooks/postgres/internal/session"
)

// This file finds what keeps clients from connecting or writing, although the agent's own session
// works. Another primary would fare no better, so none of it makes the server unhealthy. The
// queries need no session in any other database, however many there are.

// connectionsExhausted is an SQL condition: only roles with reserved slots can still connect.
const connectionsExhausted = `((select count(*) from pg_stat_get_activity(null) where backend_type = 'client backend')
	>= current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
		- coalesce(current_setting('reserved_connections', true)::int, 0))`

const setsReadOnly = `setting ~* '^default_transaction_read_only=(on|t|y|1)'`

// ownersReadOnly is an SQL condition: in every database but postgres, the owner is read-only by
// default. Applications may still write as other roles, or to postgres.
const ownersReadOnly = `coalesce((select bool_and(exists (select from pg_db_role_setting, unnest(setconfig) setting
		where setdatabase in (d.oid, 0) and setrole in (datdba, 0) and ` + setsReadOnly + `))
	from pg_database d where datallowconn and not datistemplate and datname <> 'postgres'), false)`

// allDatabasesReadOnly is an SQL condition: ALTER DATABASE has made every database read-only by
// default.
const allDatabasesReadOnly = `coalesce((select bool_and(oid in (select setdatabase from pg_db_role_setting, unnest(setconfig) setting
		where setrole = 0 and ` + setsReadOnly + `))
	from pg_database where datallowconn and not datistemplate), false)`

// lockoutQuery returns a lockoutCauses. It reads no catalog, because one of them may be locked.
//
// Logins are blocked if a session that has not finished starting waits for a lock, as during
// REINDEX or VACUUM FULL of a system catalog. Before PostgreSQL 18, such a session has no activity
// yet.
const lockoutQuery = `select json_build_object('exhausted', ` + connectionsExhausted + `,
	'blocked', exists (select from pg_lock_status() where not granted and locktype = 'relation'
		and pid not in (select pid from pg_stat_get_activity(null) where state is distinct from 'starting')),
	'preloads', concat(current_setting('session_preload_libraries'), current_setting('local_preload_libraries')) <> '')`

type lockoutCauses struct{ Exhausted, Blocked, Preloads bool }

// obstaclesQuery returns the obstacleCounts of a primary.
//
// Advisory locks and CREATE INDEX CONCURRENTLY wait for a long time by design. PostgreSQL ignores a
// database whose DROP was interrupted, which has the connection limit -2. Version 13 has no
// waitstart.
const obstaclesQuery = `with awaited as (select pid, locktype, (to_json(l)->>'waitstart')::timestamptz as waitstart
		from pg_lock_status() l where not granted),
	stalled as (select pid, waitstart from awaited join pg_stat_get_activity(null) using (pid)
		where backend_type = 'client backend' and locktype not in ('advisory', 'virtualxid')),
	databases as (select * from pg_database where datconnlimit <> -2)
select json_build_object('readOnly', ` + session.ReadOnlyByDefault + ` or ` + allDatabasesReadOnly + `,
	'ownersReadOnly', ` + ownersReadOnly + `,
	'waiters', (select count(*) from stalled),
	'firstWaiter', (select json_build_object('pid', pid, 'since', extract(epoch from waitstart)) from stalled
		where waitstart < now() - interval '5s' order by waitstart limit 1),
	'xid', (select json_build_object('database', datname, 'age', age(datfrozenxid),
			'vacuumAt', current_setting('autovacuum_freeze_max_age')::int)
		from databases order by age(datfrozenxid) desc limit 1),
	'multixact', (select json_build_object('database', datname, 'age', mxid_age(datminmxid),
			'vacuumAt', current_setting('autovacuum_multixact_freeze_max_age')::int)
		from databases order by mxid_age(datminmxid) desc limit 1))`

// blockerQuery describes the session at the head of the lock queue of a process, or returns null.
// It omits the statement, which may contain secrets. Process 0 is a prepared transaction.
const blockerQuery = `with recursive queue(pid, depth) as (select %d, 0
	union all select (pg_blocking_pids(pid))[1], depth + 1 from queue where pid > 0 and depth < 10)
select coalesce((select to_json(case when pid = 0 then 'a prepared transaction; see pg_prepared_xacts' else
		format('process %%s (role %%s, database %%s, application %%L, %%s); let it finish, or run SELECT pg_terminate_backend(%%1$s)',
			pid, usename, datname, application_name, state) end)
	from queue left join pg_stat_activity using (pid) where depth > 0 and pid is not null order by depth desc limit 1), 'null')`

type obstacleCounts struct {
	ReadOnly, OwnersReadOnly bool
	Waiters                  int
	FirstWaiter              struct {
		PID   int
		Since session.Instant
	}
	XID, Multixact oldestID
}

// oldestID is the oldest transaction or multixact ID that has not been frozen.
type oldestID struct {
	Database      string
	Age, VacuumAt int64
}

const (
	// stopAge is the age at which PostgreSQL assigns no more IDs.
	stopAge = 1<<31 - 1 - 3_000_000
	// warnAge leaves time for a long VACUUM. PostgreSQL itself warns only 37 million IDs ahead.
	warnAge = 1_500_000_000
)

// describe returns a warning if the IDs of a kind are running out, or "".
func (o oldestID) describe(kind string) string {
	state := fmt.Sprintf("only %d million %s IDs are left until wraparound protection stops writes", (stopAge-o.Age)/1e6, kind)
	if o.Age >= stopAge {
		state = "wraparound protection refuses new " + kind + " IDs"
	} else if o.Age < max(warnAge, o.VacuumAt+o.VacuumAt/20) {
		return ""
	}
	return fmt.Sprintf("%s; end old transactions, prepared transactions and replication slots, then run VACUUM in database %s",
		state, o.Database)
}

// memberFiles hold the 2^32 multixact members that PostgreSQL allows before version 19.
var memberFiles = 82040

// MultixactWarnings returns a warning if three quarters of the space for the members of multixacts
// are in use. It can run out long before their IDs do, and only its files show that.
func MultixactWarnings(in session.Info, data string) []string {
	dir, err := os.Open(filepath.Join(data, "pg_multixact", "members"))
	if err != nil {
		return nil
	}
	defer dir.Close()
	if names, _ := dir.Readdirnames(0); in.Replica || in.Major() >= 19 || len(names) < memberFiles*3/4 {
		return nil
	}
	return []string{"over 75% of the space for multixact members is in use, and shared row locks fail at the limit; " +
		"end old transactions, then run VACUUM (FREEZE) in the databases with the highest mxid_age(datminmxid)"}
}

// Obstacles are the findings of FindObstacles.
type Obstacles struct {
	At       time.Time
	Lockout  string   // why new clients cannot connect
	ReadOnly string   // why a primary rejects writes
	AtLimit  bool     // ReadOnly is due to wraparound protection
	Warnings []string // they include both
}

// FindObstacles inspects the server through the monitoring session c. It must not run concurrently.
func (m *Monitor) FindObstacles(ctx context.Context, c *session.Client, in session.Info) (o Obstacles, err error) {
	var logins lockoutCauses
	if err := c.Query(ctx, lockoutQuery, &logins); err != nil {
		return o, err
	}
	o.At = time.Now()
	warn := func(text string) string {
		if text != "" {
			o.Warnings = append(o.Warnings, text)
		}
		return text
	}
	const lockout = "new clients cannot connect, because "
	switch {
	case logins.Blocked:
		o.Lockout = warn(lockout + "a transaction has locked a system catalog; wait for it, or find it in pg_locks")
	case logins.Exhausted:
		o.Lockout = warn(lockout + "all connection slots that are not reserved are in use; " +
			"end idle sessions, or raise max_connections")
	case logins.Preloads && m.testPreload(ctx, in) != "":
		o.Lockout = warn(lockout + "a library fails to load (" + m.preload.failure + "); " +
			"correct session_preload_libraries or local_preload_libraries, and reload")
	}
	if in.Replica || logins.Blocked {
		return o, nil
	}
	var found obstacleCounts
	if err := c.Query(ctx, obstaclesQuery, &found); err != nil {
		return o, err
	}
	if data, _ := m.data.Path(); found.ReadOnly && !m.data.StopsWrites(data) {
		o.ReadOnly = "default_transaction_read_only is on"
		warn(o.ReadOnly + " in the server's configuration or for every database, " +
			"so clients must override it to write; reset it and reload unless that is intended")
	} else if found.OwnersReadOnly && !found.ReadOnly {
		warn("default_transaction_read_only is on for every database but postgres, or for its owner; " +
			"unless that is intended, run ALTER DATABASE or ALTER ROLE … RESET default_transaction_read_only")
	}
	if why := warn(found.XID.describe("transaction")); found.XID.Age >= stopAge {
		o.ReadOnly, o.AtLimit = why, true
	}
	warn(found.Multixact.describe("multixact")) // most writes need none
	var blocker string
	if first := found.FirstWaiter; first.PID != 0 && c.Query(ctx, fmt.Sprintf(blockerQuery, first.PID), &blocker) == nil && blocker != "" {
		warn(fmt.Sprintf("sessions are waiting for locks (%d now), the first since %s, behind %s",
			found.Waiters, first.Since.Format("15:04:05 MST"), blocker))
	}
	return o, nil
}

// preloadEvery is how often libraries that load are tested again without a reload.
const preloadEvery = time.Minute

// preloadTest is the last login as an application.
type preloadTest struct {
	at, loaded time.Time
	failure    string
}

// testPreload returns why sessions cannot load their libraries, or "". The agent's sessions are WAL
// senders, which load none.
func (m *Monitor) testPreload(ctx context.Context, in session.Info) string {
	if last := m.preload; last.failure == "" && last.loaded.Equal(in.Loaded.Time) && time.Since(last.at) < preloadEvery {
		return ""
	}
	m.preload = preloadTest{at: time.Now(), loaded: in.Loaded.Time}
	c, err := m.dialer.DialOrdinary(ctx, session.MainDatabase)
	if err == nil {
		c.Close()
	} else if refusal := session.ServerError(err); refusal != nil && refusal.File == "dfmgr.c" {
		m.preload.failure = refusal.Message
	}
	return m.preload.failure
}
