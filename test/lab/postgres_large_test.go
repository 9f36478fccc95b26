//go:build lab

package lab

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// fullDiskTest is a cluster whose data disks are 80% full. It needs LAB_DATA.
type fullDiskTest struct {
	*majorTest
	rows string // the checksum that every node must have
}

const checksumQuery = "select count(*) || ':' || sum(hashtextextended(big::text, 0)) from big"

var (
	slowCopy = harness.Wait{Timeout: majorTimeout, Interval: harness.Slow.Interval}
	often    = harness.Wait{Timeout: majorTimeout, Interval: 50 * time.Millisecond}
)

// These two tests run every operation that copies the database, with a power failure in each, and
// compare all rows.

func TestPostgreSQLRecoversOnFullDisks(t *testing.T) {
	s := newFullDiskTest(t)
	s.runLoggingEvents(t,
		scenario{"verification", s.verifyBackup},
		scenario{"reinit", s.reinit},
		scenario{"emptied host", s.emptyHost},
		scenario{"restore and its undo", s.restoreAndUndo},
	)
}

func TestPostgreSQLUpgradesOnFullDisks(t *testing.T) {
	s := newFullDiskTest(t)
	s.runLoggingEvents(t,
		scenario{"major upgrade and its undo", s.upgradeAndUndo},
		scenario{"major upgrade and the release of its reserve", s.upgradeAndRelease},
	)
}

func newFullDiskTest(t *testing.T) *fullDiskTest {
	s := &fullDiskTest{majorTest: newMajorTest(t)}
	s.bootstrapOlderVersion(t, s.desiredStateScript(", parameters: {max_wal_size: 64MB, min_wal_size: 32MB, wal_keep_size: 16MB}")+
		aptInstall+`pgbackrest; install -d -o postgres -g postgres -m 700 /shared/backups
		echo 'backups: {directories: [/shared/backups]}' >/etc/ferryman/agent.d/backups.yaml
		echo 'backups: {repository: {path: /shared/backups, unencrypted: true}}' >>/etc/ferryman/desired.yaml
		echo postgresql-17 >>/etc/ferryman/packages; ferryman setup
	`)
	s.awaitBackups(t, "the first backup is verified", func(b *model.BackupState) bool { return b.Verified != nil })
	s.load(t)
	return s
}

// used returns the percentage of a host's disk that has data. XFS allocates up to a growing file's
// size ahead, and would return that only after five minutes.
func (s *fullDiskTest) used(t *testing.T, host string) int {
	t.Helper()
	if strings.HasPrefix(os.Getenv("LAB_DATA"), "xfs") {
		if out, err := exec.Command("xfs_spaceman", "-c", "prealloc -s", s.lab(t, "root", host)+"/var/lib/postgresql").CombinedOutput(); err != nil || len(out) > 0 {
			t.Fatalf("xfs_spaceman: %v: %s", err, out)
		}
	}
	percent, err := strconv.Atoi(s.run(t, host, "df --output=pcent /var/lib/postgresql | tr -dc 0-9"))
	if err != nil {
		t.Fatal(err)
	}
	return percent
}

func (s *fullDiskTest) load(t *testing.T) {
	primary := harness.PrimaryHost(s.awaitHealthy(t))
	s.mustSQL(t, primary, "create table big (n serial primary key, pad text)")
	for s.used(t, primary) < 80 {
		s.mustSQL(t, primary, "insert into big (pad) select repeat(md5(n::text), 30) from generate_series(1, 25000) n",
			"vacuum freeze big", "select pg_switch_wal()")
		s.awaitSQL(t, primary, "select count(*) = 0 from pg_ls_archive_statusdir() where name like '%.ready'")
		s.awaitSQL(t, primary, "select bool_and(replay_lsn > pg_current_wal_lsn() - 1e6) from pg_stat_replication")
		s.onAll(t, "cd /; "+asPostgres+"psql -Xqc checkpoint")
	}
	s.runBlock(t, primary, "ferryman backups create --full 2>&1; df -h /var/lib/postgresql")
	s.change(t, "update big set pad = 'changed' where n % 10000 = 1")
}

// change runs a statement on the primary, and records the rows that result.
func (s *fullDiskTest) change(t *testing.T, statement string) {
	t.Helper()
	s.rows = s.mustSQL(t, harness.PrimaryHost(s.currentReport(t)), statement, checksumQuery)
}

// compare waits until the cluster has settled, and compares the rows of all nodes but a reserve.
func (s *fullDiskTest) compare(t *testing.T) model.Report {
	t.Helper()
	r := s.awaitWith(t, slowCopy, "the cluster has settled", func(r model.Report) error {
		if r.State.Restore.Open() || len(r.State.NodeRequests) > 0 || len(r.State.Superseded) > 0 && !r.State.Major.In(model.MajorReversible) {
			return fmt.Errorf("it is waiting for %+v", r.Decision.Waits)
		}
		_, err := settledVersion(r)
		return err
	})
	for id, m := range r.State.Members {
		if !r.State.Major.IsReserve(id) {
			s.awaitSQL(t, m.Name, "select ("+checksumQuery+") = '"+s.rows+"'")
		}
	}
	return r
}

func (s *fullDiskTest) cutPower(t *testing.T, host, while string) {
	t.Helper()
	s.lab(t, "kill", host)
	s.lab(t, "start", host)
	t.Logf("%s lost its power while %s", host, while)
}

// cutPowerAt waits until a process matches the pattern on one of the hosts, and restarts that host.
func (s *fullDiskTest) cutPowerAt(t *testing.T, pattern string, hosts ...string) {
	t.Helper()
	often.Until(t, "a process matches "+pattern, func() error {
		for _, host := range hosts {
			if _, err := s.try(host, "pgrep", "-f", pattern); err == nil {
				s.cutPower(t, host, "it ran "+pattern)
				return nil
			}
		}
		return fmt.Errorf("none does on %v", hosts)
	})
}

func (s *fullDiskTest) verifyBackup(t *testing.T) {
	out, _ := s.try("n1", "ferryman", "review")
	for _, want := range []string{"a verification only checks", "a restore overwrites", "a reinit of"} {
		if !strings.Contains(out, want) {
			t.Errorf("review does not say %q:\n%s", want, out)
		}
	}
	if out := s.runBlock(t, "n1", "ferryman backups verify 2>&1"); !strings.Contains(out, "checked, not restored") {
		t.Error("the verification does not say that it has only checked the files")
	}

	host := harness.Replicas(s.currentReport(t))[0]
	s.run(t, host, "echo 'database: {verify_dir: /var/cache/verify}' >/etc/ferryman/agent.d/verify.yaml; "+
		"ferryman setup; systemctl restart ferryman")
	s.await(t, host+" reports its directory", harness.Holds(func(r model.Report) bool {
		room := instanceOn(r, host).Room
		return checkHealthy(r) == nil && room != nil && room.Scratch > 0
	}))
	s.ferryman(t, host, "backups verify --no-wait")
	s.cutPowerAt(t, "restore:local", host)
	s.awaitWith(t, slowCopy, "the backup is restored as a test", harness.Holds(func(r model.Report) bool {
		b := r.State.Backups
		return b.Checked == nil && b.Verified != nil && b.Verified.Backup == b.Catalog.Newest().ID
	}))
	s.run(t, host, `test -z "$(ls -A /var/cache/verify)"; rm /etc/ferryman/agent.d/verify.yaml; systemctl restart ferryman`)
	s.compare(t)
}

func (s *fullDiskTest) reinit(t *testing.T) {
	before := s.compare(t)
	host := harness.Replicas(before)[0]
	downtime := watchWrites(t.Context())
	defer func() { t.Logf("the longest time without a commit was %s", downtime()) }()
	s.runBlock(t, harness.PrimaryHost(before), "ferryman reinit --yes --no-wait "+host+" 2>&1")
	s.cutPowerAt(t, "restore:local", host)
	s.change(t, "update big set pad = 'during the reinit' where n = 2")
	s.compare(t)
	s.run(t, host, "find /var/lib -name ferryman-clone.log -exec cat {} + | grep 'is restoring backup'")
}

// emptyHost loses a replica's data, which leaves it in the state of a replacement.
func (s *fullDiskTest) emptyHost(t *testing.T) {
	host := harness.Replicas(s.compare(t))[1]
	s.run(t, host, "systemctl stop ferryman "+instance+"; find /var/lib/postgresql/15/main -mindepth 1 -delete; systemctl start ferryman")
	s.cutPowerAt(t, "restore:local", host)
	s.compare(t)
}

func (s *fullDiskTest) restoreAndUndo(t *testing.T) {
	before := s.compare(t)
	primary, restored := harness.PrimaryHost(before), s.rows
	target := s.serverTime(t, primary)
	s.change(t, "delete from big where n between 100 and 1100")
	undone, undoTarget := s.rows, s.serverTime(t, primary)

	if out := s.runBlock(t, primary, "ferryman restore --dry-run --to "+target); !strings.Contains(out, "overwrites a replica's data") {
		t.Error("the dry run does not name its method")
	}
	downtime := watchWrites(t.Context())
	defer func() { t.Logf("the longest time without a commit was %s", downtime()) }()
	s.ferryman(t, primary, "restore --yes --no-wait --to "+target)
	s.cutPowerAt(t, "restore:local", harness.Replicas(before)...)
	s.rows = restored
	after := s.compare(t)
	if events := eventsBetween(before, after); strings.Count(events, "rewound the data") != 2 {
		t.Errorf("the other two nodes were not rewound:\n%s", events)
	}

	s.ferryman(t, primary, "restore --yes --no-wait --to "+undoTarget)
	s.cutPowerAt(t, "pg_rewind", labHosts...)
	s.rows = undone
	s.compare(t)

	s.ferryman(t, primary, "restore --yes --no-wait --to "+target)
	r := s.awaitWith(t, often, "the restore is committed", harness.Holds(func(r model.Report) bool { return r.State.Restore.Committed() }))
	s.cutPower(t, r.State.NodeName(r.State.Restore.Node), "the restore was in phase "+string(r.State.Restore.Phase))
	s.rows = restored
	s.compare(t)
}

// awaitUsualSpace waits for the backup and the checkpoints that follow a replacement of the data.
func (s *fullDiskTest) awaitUsualSpace(t *testing.T) {
	s.compare(t)
	s.awaitBackups(t, "there is a new backup", func(b *model.BackupState) bool { return hasBackup(b) && b.FullFrom == 0 })
	// The extra WAL goes with the next checkpoints, and no copy may remain.
	harness.Slow.Until(t, "the disks are as full as before", func() error {
		s.mustSQL(t, harness.PrimaryHost(s.currentReport(t)), "select pg_switch_wal()", "checkpoint")
		for _, host := range labHosts {
			if s.mustSQL(t, host, "checkpoint"); s.used(t, host) > 84 {
				return errors.New(s.run(t, host, "hostname; du -sh "+pgHome+"/* "+pgHome+"/main/pg_wal/"))
			}
		}
		return nil
	})
}

// continueUpgrade gives the approvals that the upgrade asks for, until it is reversible.
func (s *fullDiskTest) continueUpgrade(t *testing.T) {
	var answered time.Time
	s.awaitWith(t, slowCopy, "the upgrade is reversible", harness.Holds(func(r model.Report) bool {
		m := r.State.Major
		if (m.In(model.MajorFailed) || m.In(model.MajorRehearsed) && m.Approved.IsZero()) && !m.Since.Equal(answered) {
			answered = m.Since
			s.ferryman(t, "n1", "rollout continue")
		}
		return m.In(model.MajorReversible)
	}))
}

func (s *fullDiskTest) upgradeAndUndo(t *testing.T) {
	s.awaitUsualSpace(t)
	s.runBlock(t, "n1", "ferryman upgrade "+s.next.number()+" --approve 17 --no-wait 2>&1")
	r := s.awaitWith(t, often, "the data are being converted", harness.Holds(func(r model.Report) bool {
		return r.State.Major.In(model.MajorConverting) && isMidway(r)
	}))
	s.cutPower(t, harness.PrimaryHost(r), "its data were converted")
	s.compare(t) // writes are back, and another downtime needs a decision
	s.continueUpgrade(t)
	s.change(t, "update big set pad = 'upgraded' where n = 3")
	source := harness.PrimaryHost(s.compare(t))

	s.runBlock(t, "n1", "ferryman rollout undo --major --yes --no-wait 2>&1")
	s.awaitWith(t, slowCopy, "a replica has the old version, and the former primary has preserved its data", harness.Holds(func(r model.Report) bool {
		return r.State.Major.In(model.MajorUndone) && len(instanceOn(r, source).SetAside) > 0 &&
			slices.ContainsFunc(labHosts, func(host string) bool {
				return instanceOn(r, host).Streaming && instanceOn(r, host).Version == instanceOn(r, harness.PrimaryHost(r)).Version
			})
	}))
	s.runBlock(t, source, "ferryman status || true; ferryman set-aside remove --older-than 0s 2>&1")
	s.compare(t)
}

func (s *fullDiskTest) upgradeAndRelease(t *testing.T) {
	s.awaitUsualSpace(t)
	s.ferryman(t, "n1", "rollout lift postgresql/"+s.next.number())
	s.continueUpgrade(t)
	s.change(t, "update big set pad = 'upgraded again' where n = 4")
	r := s.compare(t)
	s.runBlock(t, "n1", "ferryman rollout release-reserve --yes 2>&1")
	s.cutPowerAt(t, "restore:local|pg_basebackup", r.State.NodeName(r.State.Major.Reserve))
	s.compare(t)
}
