//go:build lab

package lab

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/model"
	"ferryman/test/internal/random"
)

// detectionTime is longer than Ferryman takes to replace a primary that it considers hung.
var detectionTime = 5 * model.DefaultLeaseTTL.Std()

// tasks returns routine DBA work, none of which may interrupt the application.
func (s postgresCluster) tasks() []random.Action {
	const app = `\connect app`
	return []random.Action{
		{Name: "checkpoint", Do: s.sqlOnAll("checkpoint")},
		{Name: "switch-wal", Do: s.sqlOnPrimary(switchSegments(3)...)},
		{Name: "vacuum-freeze", Do: s.sqlOnPrimary(app, "vacuum (freeze, analyze)")},
		{Name: "vacuum-full-catalogs", Do: s.sqlOnPrimary(
			"vacuum full pg_class, pg_proc, pg_authid, pg_database")},
		{Name: "reindex-concurrently", Do: s.sqlOnPrimary(app, "reindex table concurrently writes")},
		{Name: "bulk-load", Do: s.sqlOnPrimary(
			"create table bulk as select generate_series(1, 300000)", "drop table bulk")},
		{Name: "create-database", Do: s.sqlOnPrimary(
			"create database scratch strategy file_copy", "drop database scratch with (force)")},
		{Name: "amcheck", Do: s.shellOnPrimary(asPostgres + pgBin + "pg_amcheck --install-missing app")},
		{Name: "reset-statistics", Do: s.sqlOnAll("select pg_stat_reset(), " +
			"pg_stat_reset_shared('archiver'), pg_stat_reset_shared('wal')")},
		{Name: "terminate-sessions", Do: s.sqlOnAll("select pg_terminate_backend(pid) " +
			"from pg_stat_activity where usename = '" + agentRole + "'")},
		{Name: "alter-system-reset-all", Do: s.sqlOnAll("alter system reset all", reloadConfig)},
		{Name: "rotate-logs", Do: s.shellOnAll(
			"truncate -cs0 /var/log/postgresql/*.log; systemctl reload postgresql")},
		{Name: "renew-certificate", Do: s.shellOnAll(
			"make-ssl-cert generate-default-snakeoil --force-overwrite; systemctl reload " + instance)},
		{Name: "dump", Do: s.shellOnPrimary(asPostgres + "pg_dumpall >/dev/null")},
		{Name: "backup", Do: s.shellOnPrimary("ferryman backups create"),
			Conflicts: []string{"failing-archive"}},
		{Name: "start-base-backup", Do: s.startBaseBackup},
		{Name: "pause-replay", Do: s.pauseReplay},
		// REINDEX would wait for the prepared transaction's uncommitted row in pg_class.
		{Name: "lock-catalog", Conflicts: []string{"prepared-transaction"},
			Do: s.sqlOnPrimary("begin", "reindex table pg_class",
				fmt.Sprintf("select pg_sleep(%f)", detectionTime.Seconds()), "commit")},
		{Name: "rotate-password", Do: s.rotatePassword},
		{Name: "lock-out-agents", Do: s.lockOutAgents},
		{Name: "exhaust-connections", Do: s.exhaustConnections},
	}
}

const reloadConfig = "select pg_reload_conf()"

func (s postgresCluster) sqlOnPrimary(statements ...string) actionFunc {
	return func(t *testing.T, on random.Target) { s.mustSQL(t, on.Primary, statements...) }
}

func (s postgresCluster) sqlOnAll(statements ...string) actionFunc {
	return func(t *testing.T, _ random.Target) {
		for _, host := range labHosts {
			s.mustSQL(t, host, statements...)
		}
	}
}

func (s postgresCluster) shellOnAll(script string) actionFunc {
	return func(t *testing.T, _ random.Target) { s.runOnEach(t, script) }
}

// scratchSQL runs a statement on the server that startScratchCopy starts.
const scratchSQL = asPostgres + "psql -XAtq -h /tmp -p 5499 -c "

// startScratchCopy starts a base backup of a host's server as a separate server.
func (s postgresCluster) startScratchCopy(t *testing.T, host, prepare string) (remove func()) {
	t.Helper()
	return s.runUndoable(t, host, asPostgres+`pg_basebackup -D /tmp/scratch -c fast --no-sync
		cd /tmp/scratch
		echo 'local all all peer' >pg_hba.conf
		printf '%s\n' port=5499 "unix_socket_directories='/tmp'" "listen_addresses=''" \
			max_connections=200 max_prepared_transactions=10 max_wal_senders=50 >postgresql.conf
		`+prepare+"\n"+asPostgres+pgBin+"pg_ctl -D . -l server.log start || ! cat server.log",
		asPostgres+pgBin+"pg_ctl -D /tmp/scratch stop; rm -r /tmp/scratch")
}

// startBaseBackup starts a server from a base backup of the primary, and checks that it accepts
// writes. pg_lsclusters must not show the primary as being in recovery either.
func (s postgresCluster) startBaseBackup(t *testing.T, on random.Target) {
	defer s.startScratchCopy(t, on.Primary, "")()
	s.run(t, on.Primary, "timeout 30 "+scratchSQL+"'create table only_in_copy ()'")
	if out := s.run(t, on.Primary, "pg_lsclusters"); strings.Contains(out, "recovery") {
		t.Errorf("pg_lsclusters shows the primary in recovery:\n%s", out)
	}
}

func (s postgresCluster) pauseReplay(t *testing.T, on random.Target) {
	s.mustSQL(t, on.Replica, "select pg_wal_replay_pause()")
	s.awaitCommit(t, on, 5*time.Second)
	s.mustSQL(t, on.Replica, "select pg_wal_replay_resume()")
}

func (s postgresCluster) rotatePassword(t *testing.T, on random.Target) {
	password := fmt.Sprintf("rotated: %d", time.Now().Unix())
	s.mustSQL(t, on.Primary, "alter role "+agentRole+" password '"+password+"'")
	s.runOnEach(t, "echo '"+password+"' >/etc/ferryman/database-password")
	s.awaitCommit(t, on, detectionTime)
}

// lockOutAgents refuses the agents' logins, while established replication continues.
func (s postgresCluster) lockOutAgents(t *testing.T, on random.Target) {
	s.mustSQL(t, on.Primary, "alter role "+agentRole+" nologin",
		"select pg_terminate_backend(pid) from pg_stat_activity "+
			"where usename = '"+agentRole+"' and application_name !~ ':5432$'")
	s.awaitCommit(t, on, detectionTime)
	s.mustSQL(t, on.Primary, "alter role "+agentRole+" login")
}

// exhaustConnections uses up all connection slots, including those reserved for superusers.
func (s postgresCluster) exhaustConnections(t *testing.T, on random.Target) {
	conninfo := fmt.Sprintf("host=%s port=5432 user=postgres dbname=postgres password='%s'",
		addressOf(on.Primary), ownerPassword)
	for {
		conn, err := pgconn.Connect(t.Context(), conninfo)
		if err != nil {
			if !strings.Contains(err.Error(), "too many clients") {
				t.Fatal(err)
			}
			break
		}
		defer conn.Close(t.Context())
	}
	s.awaitCommit(t, on, detectionTime)
}
