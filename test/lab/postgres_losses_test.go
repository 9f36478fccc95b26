//go:build lab

package lab

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// Scenes of TestPostgreSQLOnHosts: hosts that are lost, cut off, or away for long.

// cutFromOthers cuts the primary's host off from the others, and not from the clients, which go on
// to write there.
func (s postgresSite) cutFromOthers(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host, at := harness.PrimaryHost(before), time.Now()
	for _, other := range harness.Others(before) {
		s.lab(t, "cut", host, other)
	}
	after := s.succeeded(t, e, before)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(e, at))
	if n := s.lab(t, "heal"); n == "0" {
		t.Error("the cut met no packet")
	}
	s.returned(t, host, after)
}

// hostLost takes the power from the primary's host, and gives it back.
func (s postgresSite) hostLost(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	at := time.Now()
	s.lab(t, "kill", host)
	after := s.succeeded(t, e, before)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(e, at))
	s.lab(t, "start", host)
	s.returned(t, host, after)
}

// lostWithOneBehind loses the primary's host while a replica lacks what others acknowledged: the
// other one takes its place. A primary that is cut off from Raft's leader would lose its role
// first.
func (s postgresSite) lostWithOneBehind(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	host, behind := harness.PrimaryHost(before), harness.Others(before)[0]
	if behind == harness.NameOf(before, before.View.Self) {
		behind = harness.Others(before)[1]
	}
	s.lab(t, "cut", host, behind)
	has := s.sql(behind, "select pg_last_wal_receive_lsn()")
	harness.Soon(t, "others have more than "+behind, func() error {
		if ahead := s.sql(host, "select pg_current_wal_flush_lsn() - '"+has+"'::pg_lsn > 10000"); ahead != "t" {
			return errors.New(ahead)
		}
		return nil
	})
	at := time.Now()
	s.lab(t, "kill", host)
	s.lab(t, "heal")
	after := s.succeeded(t, e, before)
	if harness.PrimaryHost(after) == behind {
		t.Errorf("%s became the primary, which lacked what was acknowledged\n%s", behind, harness.EventLog(after))
	}
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(e, at))
	s.lab(t, "start", host)
	s.returned(t, host, after)
}

// allLost takes the power from all hosts at once, and gives it back.
func (s postgresSite) allLost(t *testing.T, e *harness.Recorder) {
	s.whole(t)
	at := time.Now()
	for _, h := range labHosts {
		s.lab(t, "kill", h)
	}
	for _, h := range labHosts {
		s.lab(t, "start", h)
	}
	after := s.whole(t)
	e.AwaitWrite(t)
	t.Logf("all hosts were lost, the primary is %s: no write was acknowledged for %s", harness.PrimaryHost(after), s.gapSince(e, at))
}

// bootWithTypo cuts the power while a mistake lies dormant in every agent's configuration.
func (s postgresSite) bootWithTypo(t *testing.T, e *harness.Recorder) {
	const file = "/etc/ferryman/agent.d/typo.yaml"
	for _, host := range labHosts {
		defer s.meanwhile(t, host, "mkdir -p /etc/ferryman/agent.d; echo 'databse: {}' >"+file, "rm "+file)()
	}
	s.prints(t, labHosts[0], "status", "configuration is invalid .*typo.yaml")
	s.allLost(t, e)
}

// rebooted restarts the host of a standby, and then that of the primary, which hands over first.
func (s postgresSite) rebooted(t *testing.T, e *harness.Recorder) {
	before := s.whole(t)
	for epochs, host := range []string{harness.Others(before)[0], harness.PrimaryHost(before)} {
		at := time.Now()
		_, _ = s.try(host, "systemctl", "reboot") // which may end the command before it answers
		s.reports(t, host+" is back", func(r model.Report) bool {
			boot := harness.StatusOf(t, r, host).BootID
			return boot != "" && boot != harness.StatusOf(t, before, host).BootID
		})
		after := s.whole(t)
		failedOver := !slices.EqualFunc(after.State.Failovers, before.State.Failovers, time.Time.Equal)
		if got := after.State.Primary.Epoch - before.State.Primary.Epoch; got != uint64(epochs) || failedOver {
			t.Errorf("the reboot of %s took %d epochs; want %d, and no failover", host, got, epochs)
		}
		t.Logf("%s was rebooted: no write was acknowledged for %s", host, s.gapSince(e, at))
	}
}

// rewindFails has an old primary whose pg_rewind fails each time: it is cloned.
func (s postgresSite) rewindFails(t *testing.T, e *harness.Recorder) {
	const program = "/usr/lib/postgresql/15/bin/pg_rewind"
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	s.meanwhile(t, host, "mv "+program+" /srv; cp /bin/false "+program, "mv /srv/pg_rewind "+program)
	s.cutFromOthers(t, e)
	if told := eventsBetween(before, s.now(t)); !strings.Contains(told, "pg_rewind: exit status 1") {
		t.Error("no rewind failed")
	}
}

// withLongQueries lets the queries on a standby hold up its replay without end.
const withLongQueries = onTwo + ", parameters: {max_standby_streaming_delay: '-1'}"

// lostBehindQueries loses the primary's host, and then a postmaster, while no standby replays.
func (s postgresSite) lostBehindQueries(t *testing.T, e *harness.Recorder) {
	s.holdsUpReplay(t, "first-report")
	s.hostLost(t, e)
	before := s.holdsUpReplay(t, "second-report")
	s.run(t, harness.PrimaryHost(before), killPostmaster)
	s.recovered(t, e, before)
}

// holdsUpReplay has a query on each standby read a table that the primary drops.
func (s postgresSite) holdsUpReplay(t *testing.T, unit string) model.Report {
	t.Helper()
	before := s.whole(t)
	host := harness.PrimaryHost(before)
	s.executes(t, host, "create table reported as select generate_series(1, 1000) n")
	for _, h := range harness.Others(before) {
		s.comesTrue(t, h, "select count(*) = 1000 from reported")
		s.inBackground(t, h, unit, "psql -c 'select pg_sleep(3600) from reported'")
		s.comesTrue(t, h, "select count(*) = 1 from pg_stat_activity where wait_event = 'PgSleep'")
	}
	s.executes(t, host, "delete from reported", "vacuum reported", "drop table reported")
	for _, h := range harness.Others(before) {
		s.reports(t, h+" tells that it has received more than it has replayed", func(r model.Report) bool {
			d := instanceOn(r, h).Detail
			return d != nil && d.Received > d.Replayed+10000
		})
	}
	return before
}

// withLittleWAL keeps two segments for a standby that is away, and denies it the archive.
const withLittleWAL = onTwo +
	", parameters: {max_slot_wal_keep_size: 32MB, wal_keep_size: '0', restore_command: 'exit 1'}"

// awayForLong has a standby miss more WAL than its slot may keep.
func (s postgresSite) awayForLong(t *testing.T, _ *harness.Recorder) {
	before := s.whole(t)
	host, away := harness.PrimaryHost(before), harness.Others(before)[0]
	s.lab(t, "kill", away)
	needed := s.executes(t, host, "select pg_walfile_name(pg_current_wal_lsn())")
	harness.Soon(t, "the primary gives up the WAL that "+away+" needs", func() error {
		kept := "select count(*) from pg_ls_waldir() where name = '" + needed + "'"
		if s.executes(t, host, append(segments(1), "checkpoint", kept)...) != "0" {
			return errors.New("it still has " + needed)
		}
		return nil
	})
	s.lab(t, "start", away)
	s.reports(t, away+" is cloned, and its old data are kept", func(r model.Report) bool {
		return len(instanceOn(r, away).SetAside) > len(instanceOn(before, away).SetAside)
	})
	s.returned(t, away, before)
	s.comesTrue(t, host, "select bool_and(active and wal_status <> 'lost') from pg_replication_slots")
}
