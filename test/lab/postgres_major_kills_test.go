//go:build lab

package lab

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/internal/testing/schema"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// likePGDG is a script that runs Debian's programs with the units and directories of the RHEL
// packages from postgresql.org (PGDG). The data directory of n1 and the WAL of n2 are mount points.
var likePGDG = `
apt-get install -y --no-upgrade postgresql-15 ./ferryman_*.deb
pg_dropcluster --stop 15 main
echo postgresql-17 >/etc/ferryman/packages
for major in 15 17; do
	ln -s lib/postgresql/$major /usr/pgsql-$major
	install -d -o postgres -g postgres -m 700 /var/lib/pgsql /var/lib/pgsql/$major /var/lib/pgsql/$major/backups \
		/var/lib/pgsql/$major/data
	cat >/usr/lib/systemd/system/postgresql-$major.service <<END
[Service]
Type=notify
User=postgres
Group=postgres
Environment=PGDATA=/var/lib/pgsql/$major/data/
ExecStart=/usr/pgsql-$major/bin/postgres -D \${PGDATA}
KillMode=mixed
KillSignal=SIGINT
[Install]
WantedBy=multi-user.target
END
done
case $(hostname) in n1) disk=/var/lib/pgsql/15/data ;; n2) disk=/var/lib/pgsql/15/data/pg_wal ;; *) disk= ;; esac
` + mountDisks("/srv/ts", "$disk") + `
echo '` + ownerPassword + `' | install -m 600 -o postgres /dev/stdin /etc/ferryman/database-password
cat >/etc/ferryman/agent.d/node.yaml <<END
node: {name: $(hostname)}
join: ["n1:7440", "n2:7440", "n3:7440"]
source: {file: /etc/ferryman/desired.yaml}
database:
  engine: postgresql
  address: $(hostname):5432
  listen: 0.0.0.0:5432
  data_dir: /var/lib/pgsql/15
  tablespace_dirs: /srv/ts
  password_file: /etc/ferryman/database-password
  supervisor: systemd
  unit: postgresql-15.service
END
ferryman setup
`

const (
	victimPrimaryAgent = "the primary's agent"
	victimLeaderHost   = "the leader's host" // which runs a replica or the reserve
	victimPrimaryHost  = "the primary's host"
)

func TestMajorUpgradeLosesPrimaryAgent(t *testing.T) {
	m := newLoadedPGDGTest(t)
	m.runLoggingEvents(t, scenario{"kills", func(t *testing.T) { m.killInEachPhase(t, victimPrimaryAgent) }})
}

func TestMajorUpgradeLosesLeaderHost(t *testing.T) {
	m := newLoadedPGDGTest(t)
	m.runLoggingEvents(t, scenario{"kills", func(t *testing.T) { m.killInEachPhase(t, victimLeaderHost) }})
}

func TestMajorUpgradeLosesPrimaryHost(t *testing.T) {
	m := newLoadedPGDGTest(t)
	m.runLoggingEvents(t, scenario{"kills", func(t *testing.T) { m.killInEachPhase(t, victimPrimaryHost) }},
		scenario{"relocate and hand back", m.relocateLikePGDG})
}

// newLoadedPGDGTest returns a cluster with the layout of likePGDG, under pgbench.
func newLoadedPGDGTest(t *testing.T) *majorTest {
	t.Helper()
	m := newMajorTest(t)
	page := setupGuide(t, "New cluster")
	m.bootstrap(t, strings.Replace(likePGDG, "ferryman setup", m.desiredStateScript("")+"ferryman setup", 1), page[1], page[2])
	m.awaitHealthy(t)
	m.fill(t, schema.DefaultTables)
	m.run(t, "api", "systemd-run -q --unit=pgbench -p Restart=always -p RestartSec=300ms -p StartLimitIntervalSec=0 "+
		toPrimary+"/usr/lib/postgresql/15/bin/pgbench -n -c2 -R20 -T3600")
	return m
}

// killInEachPhase upgrades and undoes until the victim has been killed in each phase. It verifies
// the data whenever the cluster has settled.
func (m *majorTest) killInEachPhase(t *testing.T, victim string) {
	pending := []model.MajorPhase{model.MajorRehearsing, model.MajorPreparing, model.MajorConverting,
		model.MajorFinishing, model.MajorUndoing}
	m.run(t, "n1", "ferryman upgrade --no-wait "+m.next.number())
	var lastHit time.Time // when the phase of the last kill began
	for rests, acted := 0, m.currentReport(t).State.Major; ; {
		var version string
		due := -1
		w := harness.Wait{Timeout: majorTimeout, Interval: 50 * time.Millisecond}
		r := m.awaitWith(t, w, "a phase to interrupt, or a settled cluster", func(r model.Report) (err error) {
			if r.State.Major == nil {
				return errors.New("no upgrade is known")
			}
			major := r.State.Major
			due = slices.IndexFunc(pending, func(p model.MajorPhase) bool { return major.In(p) })
			if due >= 0 && !major.Since.Equal(lastHit) && isMidway(r) {
				return nil
			}
			due = -1
			if version, err = settledVersion(r); err == nil && acted != nil && major.Since.Equal(acted.Since) {
				err = errors.New("the last command has had no effect")
			}
			return err
		})
		if acted = r.State.Major; due >= 0 {
			lastHit = acted.Since
			m.kill(t, r, victim)
			pending = slices.Delete(pending, due, due+1)
			continue
		}
		t.Logf("settled on %s in phase %s, with %s as the primary %s", version, acted.Phase, harness.PrimaryHost(r), acted.Reason)
		m.verify(t, r)
		if log := harness.EventLog(r); strings.Contains(log, "MISSING") {
			t.Fatalf("a loss was reported:\n%s", log)
		}
		if rests++; rests > 40 {
			t.Fatalf("these phases were never interrupted: %v", pending)
		} else if len(pending) == 0 && acted.In(model.MajorReversible) {
			return
		}
		m.proceed(t, r)
	}
}

// isMidway reports whether a phase is doing its main work. The conversion has then begun to link
// files.
func isMidway(r model.Report) bool {
	return !r.State.Major.In(model.MajorConverting) || slices.ContainsFunc(r.State.Steps, func(st model.Step) bool {
		return st.Open() && (st.Op == model.OpMajorRelink || st.Op == model.OpMajorConvert && r.Time.Sub(st.Since) > time.Second)
	})
}

func (m *majorTest) kill(t *testing.T, r model.Report, victim string) {
	t.Helper()
	host := harness.PrimaryHost(r)
	if victim == victimLeaderHost {
		host = harness.NameOf(r, r.View.Self)
	}
	t.Logf("killing %s (%s) in phase %s; the reserve is %q", victim, host, r.State.Major.Phase,
		r.State.Members[r.State.Major.Reserve].Name)
	if victim == victimPrimaryAgent {
		m.run(t, host, "systemctl kill --kill-whom=main -s KILL ferryman")
		return
	}
	m.lab(t, "kill", host)
	time.Sleep(2 * model.DefaultLeaseTTL.Std()) // the outage, which is long enough for a failover
	m.lab(t, "start", host)
}

// proceed runs the command that starts a settled cluster's next upgrade or undo.
func (m *majorTest) proceed(t *testing.T, r model.Report) {
	t.Helper()
	switch major := r.State.Major; major.Phase {
	case model.MajorRehearsed, model.MajorFailed:
		m.ferryman(t, "n1", "rollout continue")
	case model.MajorReversible:
		m.ferryman(t, "n1", "rollout undo --major --yes --no-wait")
	case model.MajorUndone:
		m.ferryman(t, "n1", "rollout lift postgresql/"+m.next.number())
	default:
		t.Fatalf("an undo is no longer possible: the upgrade is in phase %s %s", major.Phase, major.Reason)
	}
}

// relocateLikePGDG awaits the relocation, which must leave data directories with a mount point
// in place. After `ferryman hand-back` and a reboot, the new version's own unit must start each
// server.
func (m *majorTest) relocateLikePGDG(t *testing.T) {
	m.ferryman(t, "n1", "rollout release-reserve --yes")
	m.await(t, "the upgrade is complete", harness.Holds(func(r model.Report) bool { return r.State.Major.In(model.MajorComplete) }))
	m.awaitSettled(t, m.next)
	m.onAll(t, inSrv+"rm /usr/lib/systemd/system/postgresql-15.service /usr/pgsql-15\n"+
		"apt-get purge -y postgresql-15")
	m.awaitSettled(t, m.next)
	_, handBack, _ := handBackCommands(t)
	m.runOnEach(t, handBack)
	m.rebootAll(t, labHosts...)
	for host, want := range map[string]string{"n1": "15", "n2": "15", "n3": "17"} {
		m.run(t, host, "systemctl is-active postgresql-17; test -e /var/lib/pgsql/"+want+"/data/postmaster.pid")
	}
	m.verify(t, model.Report{State: model.State{Members: map[model.NodeID]model.Member{
		"1": {Name: "n1"}, "2": {Name: "n2"}, "3": {Name: "n3"}}}})
}
