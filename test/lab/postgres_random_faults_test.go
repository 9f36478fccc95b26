//go:build lab

package lab

import (
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/random"
)

// faults returns crashes, partitions and other actions that may interrupt writes.
func (c postgresRandom) faults() []random.Action {
	return withKind(random.Fault, []random.Action{
		{Name: "switchover", Do: c.switchover},
		{Name: "kill-postmaster", Do: c.shellOnPrimary(killPostmaster)},
		{Name: "immediate-shutdown", Do: c.shellOnPrimary(
			asPostgres + pgBin + "pg_ctl stop -W -m immediate -D " + pgData)},
		{Name: "restart-unit", Do: c.shellOnPrimary("systemctl restart " + instance)},
		{Name: "kill-subtransactions", Do: c.killSubtransactions},
		{Name: "lose-primary", Do: c.losePrimary},
		{Name: "lose-primary-in-bulk-load", Do: c.losePrimaryInBulkLoad},
		{Name: "isolate-primary", Do: c.isolatePrimary()},
		{Name: "isolate-primary-one-way", Do: c.isolatePrimary("--one-way")},
		{Name: "cut-one-link", Do: c.cutOneLink},
		{Name: "stall-replicas", Do: c.stallReplicas},
		{Name: "power-cycle", Do: func(t *testing.T, _ random.Target) { c.powerCycle(t) }},
		// Without a working archive, the copy and the cluster take the same timeline ID.
		// Archiving then needs an operator, as in TestManagedBackupWithTimelineOfACopy.
		{Name: "promote-scratch-copy", Do: c.promoteScratchCopy,
			Conflicts: []string{"failing-archive", "slow-restore"}},
		{Name: "promote-replica", Do: c.promoteReplica},
		{Name: "change-max-connections", Do: c.edit(func(doc *model.Document) {
			if parameters := doc.Database.Parameters; parameters["max_connections"] == "120" {
				parameters["max_connections"] = "80"
			} else {
				parameters["max_connections"] = "120"
			}
		})},
	})
}

func (c postgresRandom) switchover(t *testing.T, on random.Target) {
	to := c.candidate(t, on)
	c.run(t, to, "ferryman switchover --yes "+to)
	c.mustSQL(t, to, "select pg_current_xact_id()") // fails during recovery
}

// killSubtransactions crashes the primary after a checkpoint whose snapshot has overflowed.
// A standby that starts from such a checkpoint accepts no connections.
func (c postgresRandom) killSubtransactions(t *testing.T, on random.Target) {
	c.put(t, on.Primary, map[string]string{"/srv/subtransactions.sql": `begin;
		create table nested (n int);
		do $$ begin for n in 1..100 loop
			begin insert into nested values (n); exception when others then raise; end;
		end loop; end $$;
		select pg_advisory_lock(1), pg_sleep(3600);`})
	defer c.inBackground(t, on.Primary, "session", "psql -f /srv/subtransactions.sql")()
	const locks = " from pg_locks where locktype = 'advisory'"
	c.awaitSQL(t, on.Primary, "select count(*) = 1"+locks)
	c.run(t, on.Primary, "kill -9 "+c.mustSQL(t, on.Primary, "checkpoint", "select pid"+locks))
}

// losePrimaryInBulkLoad uses large records, so that the replicas' WAL probably ends inside one.
func (c postgresRandom) losePrimaryInBulkLoad(t *testing.T, on random.Target) {
	start := c.mustSQL(t, on.Primary, "select pg_current_wal_lsn()")
	defer c.inBackground(t, on.Primary, "load", `psql -c "select pg_sleep(0.02),
		pg_logical_emit_message(true, '', repeat('x', 500000)) from generate_series(1, 300)"`)()
	c.awaitSQL(t, on.Primary, "select pg_current_wal_lsn() - '"+start+"' > 1e7")
	c.losePrimary(t, on)
}

// stallReplicas blocks commits for so long that the status has to report it.
func (c postgresRandom) stallReplicas(t *testing.T, on random.Target) {
	for _, host := range append(on.Others, on.Replica) {
		_, resume := c.suspendBackend(t, host, walReceiver)
		defer resume()
	}
	time.Sleep(detectionTime) // the duration of the fault
}

// promoteScratchCopy puts a foreign timeline into the archive before all nodes restart.
func (c postgresRandom) promoteScratchCopy(t *testing.T, on random.Target) {
	// The archive may already have a stray timeline, which the copy could not follow.
	remove := c.startScratchCopy(t, on.Primary, `touch standby.signal
		echo recovery_target_timeline=current >>postgresql.conf
		sed '/^ssl/d; s|pgbackrest|& --pg1-path=/tmp/scratch|' \
			`+pgConfig+`/conf.d/production.conf >>postgresql.conf`)
	c.run(t, on.Primary, "timeout 60 "+scratchSQL+
		"'select pg_promote()' -c 'create table only_in_copy ()'")
	remove() // the shutdown archives the copy's WAL
	c.awaitCommit(t, on, 2*time.Second)
	c.powerCycle(t)
	c.awaitCommit(t, on, 0)
	for _, host := range labHosts {
		c.awaitSQL(t, host, "select to_regclass('only_in_copy') is null")
	}
}

// promoteReplica promotes a replica by hand, and later cuts the power of all hosts.
func (c postgresRandom) promoteReplica(t *testing.T, on random.Target) {
	defer on.Clients.Avoid(on.Replica)()
	c.disturbReplica(t, on, asPostgres+pgBin+"pg_ctl promote -W -D "+pgData)
	c.powerCycle(t)
	c.awaitCommit(t, on, 0)
	c.awaitHealthy(t)
}
