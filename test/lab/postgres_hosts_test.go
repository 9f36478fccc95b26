//go:build lab

package lab

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// postgresScene begins and ends with a whole cluster, and has a client of its own: each can be run
// alone.
type postgresScene struct {
	name     string
	play     func(*testing.T, *harness.Recorder)
	database string // what the document says of it; empty is onTwo
	writers  int    // for each host; zero is one
	long     bool   // only with FERRYMAN_LONG
}

const asynchronous = ", durability: local"

func (s postgresSite) scenes() []postgresScene {
	return []postgresScene{
		{name: "switchovers in a row", play: s.manySwitchovers, writers: 8},
		{name: "a switchover is called off", play: s.calledOff},
		// Early, as after three failovers the cluster chooses nobody by itself.
		{name: "a backend does not end", play: s.backendStays, long: true},
		{name: "durability is required", play: s.keepsTheGuarantee, long: true},
		{name: "the primary's host is cut off", play: s.cutFromOthers},
		{name: "the postmaster is stopped", play: s.frozen},
		{name: "the postmaster is killed", play: s.postmasterEnds},
		{name: "the primary is restarted", play: s.restartPrimary},
		{name: "a backend crashes", play: s.backendCrashes},
		{name: "the primary's host is lost while a standby lacks writes", play: s.lostWithOneBehind},
		{name: "an old primary is started by hand", play: s.oldPrimaryByHand},
		{name: "a backend is orphaned", play: s.orphaned},
		{name: "agent and guard are killed", play: s.sidecarKilled, long: true},
		{name: "the agent hangs", play: s.agentHangs, long: true},
		{name: "hosts are rebooted", play: s.rebooted, long: true},
		{name: "a slow recovery", play: s.recoversSlowly, long: true},
		{name: "the package is installed again", play: s.reinstalled, long: true},
		{name: "a primary that cannot start again", play: s.startsNoMore, long: true},
		{name: "all hosts lose their power", play: s.allLost, long: true},
		{name: "all hosts boot with a typo in the agent's configuration", play: s.bootWithTypo, long: true},
		{name: "durability is preferred", play: s.keepsWriting, database: ", durability: preferred", long: true},
		{name: "durability is local", play: s.cutWithoutStandbys, database: asynchronous},
		{name: "a rewind fails", play: s.rewindFails, long: true},
		{name: "queries hold up the standbys", play: s.lostBehindQueries, database: withLongQueries, long: true},
		{name: "a standby is away for long", play: s.awayForLong, database: withLittleWAL, long: true},
		{name: "receivers that never confirm", play: s.neverConfirmed, database: withStreams, long: true},
		{name: "a stuck standby", play: s.besideAStuckStandby, database: withStreams, long: true},
		{name: "the archive hangs", play: s.slowArchiver, database: withArchive, long: true},
		{name: "called off while the archive hangs", play: s.calledOffWithBacklog, database: withArchive, long: true},
		{name: "room for more clients, and for fewer", play: s.resized, long: true},
		// These come last: a volume is not mounted again after a boot.
		{name: "the disk of the WAL is full", play: s.walFull, long: true},
		{name: "the disk is frozen", play: s.diskFrozen, long: true},
	}
}

// TestPostgreSQLOnHosts: three hosts with Debian's package become a cluster, which keeps what it
// acknowledged whatever happens to its hosts, its processes and its packages.
func TestPostgreSQLOnHosts(t *testing.T) {
	s := postgresSite{newSite(t)}
	began := time.Now()
	s.bootstrapProduction(t, "")
	t.Logf("bootstrap took %s", time.Since(began).Round(100*time.Millisecond))
	s.types(t, labHosts[1], commands(t, "New cluster")[3])
	t.Run("clone from a backup", func(t *testing.T) {
		defer s.diagnoseOnFailure(t, time.Now())
		s.cloneFromBackup(t)
	})
	// A restore discards committed rows, so it runs without the scenarios' client.
	t.Run("point-in-time restore", func(t *testing.T) {
		defer s.diagnoseOnFailure(t, time.Now())
		s.restoreToPointInTime(t)
	})
	for i, scene := range s.scenes() {
		if scene.long && !harness.Long(t, scene.name) {
			continue
		}
		if !t.Run(scene.name, func(t *testing.T) { s.performs(t, strconv.Itoa(i), scene) }) {
			s.whole(t) // or no other scene can follow
		}
	}
}

// performs plays a scene under a client of that name, and judges what that wrote.
func (s postgresSite) performs(t *testing.T, client string, scene postgresScene) {
	began := time.Now()
	t.Cleanup(func() {
		s.lab(t, "heal")
		for _, h := range labHosts {
			if _, err := s.try(h, "true"); err != nil {
				s.lab(t, "start", h)
			}
		}
	})
	defer s.diagnoseOnFailure(t, began)
	s.wants(t, cmp.Or(scene.database, onTwo))
	least, open := harness.Acknowledged, openPostgres
	if scene.database == asynchronous {
		least, open = harness.Accepted, openUnpromised
	} else {
		s.reports(t, "writes wait for a standby", func(r model.Report) bool { return r.State.Primary.SyncReplicas > 0 })
	}
	writers := max(1, scene.writers)
	calm := harness.Load{
		Writers:  writers,
		Interval: time.Duration(writers) * 10 * time.Millisecond,
		Reports:  500 * time.Millisecond,
	}
	e := calm.Start(t, s.report, client, least, open)
	e.AwaitWriteSoon(t)
	scene.play(t, e)
	e.AwaitWrite(t)
	e.Verify(t, s.whole(t), onNames{})
	s.removePreservedData(t)
}

// removePreservedData frees the hosts' disks, which are in memory.
func (s postgresSite) removePreservedData(t *testing.T) {
	t.Helper()
	s.onEach(t, "ferryman set-aside remove --older-than 0s")
}

// diagnoseOnFailure logs the status, recent events, and each server's log and processes.
func (s postgresSite) diagnoseOnFailure(t *testing.T, since time.Time) {
	if !t.Failed() {
		return
	}
	if r, err := s.report(t.Context()); err == nil {
		r.State.Events = slices.DeleteFunc(r.State.Events, func(e model.Event) bool {
			return e.Time.Before(since)
		})
		status, _ := s.try(harness.NameOf(r, r.View.Self), "ferryman", "status")
		t.Logf("events and status:\n%s%s", harness.EventLog(r), status)
	}
	script := fmt.Sprintf(`
		relevant() {
			grep -av 'read-only trans\|STATEMENT\|FATAL:  the database system is' | tail -n 40
		}
		journalctl -o cat --since=@%d -u %s -u ferryman-guard | relevant
		relevant </var/log/postgresql/postgresql-15-main.log
		ps -u postgres -o pid,stat,args`, since.Unix(), instance)
	for _, host := range labHosts {
		out, _ := s.try(host, "sh", "-c", script)
		t.Logf("server on %s:\n%s", host, out)
	}
}
