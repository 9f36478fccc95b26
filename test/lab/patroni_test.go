//go:build lab

package lab

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks/postgres"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// This file migrates a Patroni cluster to Ferryman and back with the commands of
// docs/postgresql/from-patroni.md, while a client writes to every node.

// patroniFiles configure a Patroni host with Debian's data directory. HOME stands for the directory
// in which Patroni is installed.
var patroniFiles = map[string]string{
	"/etc/patroni/patroni.yml": `scope: orders
name: NAME
restapi: {listen: "ADDRESS:8008", connect_address: "ADDRESS:8008"}
etcd3: {hosts: ["n1:2379", "n2:2379", "n3:2379"]}
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 1
    retry_timeout: 3
    slots: {barman: {type: physical}, changes: {type: logical, database: postgres, plugin: test_decoding}}
    postgresql:
      use_pg_rewind: true
      parameters: {max_connections: 77, work_mem: 7MB, wal_level: logical}
      pg_hba:
      - local all all peer
      - host all,replication all samenet scram-sha-256
      - host all nobody 192.0.2.0/24 reject
  initdb: [{encoding: UTF8}, data-checksums]
postgresql:
  listen: "0.0.0.0:5432"
  connect_address: "NAME:5432"
  data_dir: /var/lib/postgresql/15/main
  config_dir: /etc/postgresql/15/main
  bin_dir: /usr/lib/postgresql/15/bin
  pgpass: /var/lib/postgresql/pgpass
  authentication:
    superuser: {username: postgres, password: "` + ownerPassword + `"}
    replication: {username: replicator, password: "` + ownerPassword + `"}
`,
	"/etc/systemd/system/etcd.service": `[Service]
Type=notify
ExecStart=HOME/bin/etcd --name NAME --data-dir /var/lib/etcd --listen-peer-urls http://ADDRESS:2380 --initial-advertise-peer-urls http://ADDRESS:2380 --listen-client-urls http://ADDRESS:2379 --advertise-client-urls http://ADDRESS:2379 --initial-cluster n1=http://10.77.0.11:2380,n2=http://10.77.0.12:2380,n3=http://10.77.0.13:2380
[Install]
WantedBy=multi-user.target
`,
	// Debian's unit, with another path for the configuration file.
	"/etc/systemd/system/patroni.service": `[Service]
User=postgres
Group=postgres
ExecStart=HOME/bin/patroni /etc/patroni/patroni.yml
ExecReload=/bin/kill -s HUP $MAINPID
KillMode=process
TimeoutSec=30
Restart=on-failure
[Install]
WantedBy=multi-user.target
`,
}

// bootstrapPatroni creates a Patroni cluster on the hosts.
func (s postgresCluster) bootstrapPatroni(t *testing.T) {
	t.Helper()
	home := os.Getenv(harness.PatroniEnv)
	if home == "" {
		t.Fatalf("%s must name a directory built by scripts/patroni-newer", harness.PatroniEnv)
	}
	files := map[string]string{}
	for path, text := range patroniFiles {
		files[path] = strings.ReplaceAll(text, "HOME", home)
	}
	for _, h := range labHosts {
		s.copyPackage(t, h)
		s.put(t, h, files)
		to := filepath.Join(s.lab(t, "root", h), home)
		if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
			t.Fatal(err)
		}
		if out, err := exec.Command("cp", "-a", home, to).CombinedOutput(); err != nil {
			t.Fatalf("cp: %v: %s", err, out)
		}
		s.run(t, h, `systemctl disable --now postgresql@15-main postgresql 2>/dev/null
			rm -r /var/lib/postgresql/15/main
			ln -s `+home+`/bin/patronictl /usr/local/bin/
			chown -R postgres /etc/patroni /etc/postgresql/15/main; chmod 600 /etc/patroni/patroni.yml
			systemctl daemon-reload; systemctl enable --now --no-block etcd`) // etcd is ready only with a quorum
	}
	for _, h := range labHosts { // the first host runs initdb
		s.run(t, h, "systemctl enable --now patroni")
		harness.Fast.Until(t, "the database of "+h+" responds", func() error {
			if out := s.sql(h, "select 1"); out != "1" {
				return errors.New(out)
			}
			return nil
		})
	}
	s.awaitTwoReplicas(t, labHosts[0])
}

// awaitTwoReplicas waits until two replicas stream from a host.
func (s postgresCluster) awaitTwoReplicas(t *testing.T, host string) {
	t.Helper()
	harness.Fast.Until(t, "two replicas stream from "+host, func() error {
		if out := s.sql(host, "select count(*) from pg_stat_replication where state = 'streaming'"); out != "2" {
			return errors.New(out)
		}
		return nil
	})
}

// configuration returns what a migration must preserve: foreign replication slots, pg_hba.conf
// rules and parameters.
func (s postgresCluster) configuration(host string) string {
	return s.sql(host, `select 'slot', slot_name, plugin, slot_type, wal_status from pg_replication_slots where slot_name !~ '^(ferryman_|n[1-9]$)' order by 2;
		select 'rule', type, database, user_name, address, netmask, auth_method from pg_hba_file_rules order by line_number;
		select 'parameter', name, setting from pg_settings where name ~ '^(max_|work_mem|wal_level|wal_log_hints|shared_|archive|ssl|log_|port|data_|lc_|timezone|track)' order by name`)
}

// checkConfigurationKept checks that a host still has all its previous settings. Ferryman may add
// a rule for its agents and set max_slot_wal_keep_size, which Patroni does not manage.
func (s postgresCluster) checkConfigurationKept(t *testing.T, host, before string) {
	t.Helper()
	now := s.configuration(host)
	for line := range strings.Lines(before) {
		if line = strings.TrimSpace(line); !strings.Contains(now, line) && !strings.HasPrefix(line, "parameter|max_slot_wal_keep_size|") {
			t.Errorf("%s has lost %s", host, line)
		}
	}
}

// TestMigrationFromPatroniAndBack checks that neither direction loses acknowledged writes or
// configuration.
func TestMigrationFromPatroniAndBack(t *testing.T) {
	s := newPostgresCluster(t)
	s.bootstrapPatroni(t)
	first := labHosts[0]
	s.sql(first, "create table ferryman_demo (k text primary key, v text)")
	harness.Fast.Until(t, "Patroni has created the permanent slots", func() error {
		if out := s.sql(first, "select count(*) from pg_replication_slots where slot_name in ('barman', 'changes')"); out != "2" {
			return errors.New(out)
		}
		return nil
	})

	rec := harness.StartRecorder(t, allHosts, "a", harness.Acknowledged, openPostgres)
	rec.AwaitFirstWrite(t)
	before := s.configuration(first)
	t.Logf("under Patroni:\n%s", before)

	at := time.Now()
	s.runMigration(t, "Prepare", "Migrate")
	s.awaitHealthy(t)
	t.Logf("moved to Ferryman after %s: no write was acknowledged for %s", time.Since(at).Round(time.Second), s.gapSince(rec, at))
	s.checkConfigurationKept(t, first, before)
	s.switchOverAndBack(t, rec)

	at = time.Now()
	s.runMigration(t, "Roll back")
	s.awaitTwoReplicas(t, first)
	rec.AwaitWrite(t)
	t.Logf("moved back after %s: no write was acknowledged for %s", time.Since(at).Round(time.Second), s.gapSince(rec, at))
	s.checkConfigurationKept(t, first, before)
	s.verifyWrites(t, rec, first)
}

// runMigration runs sections of the guide. The first line of each block names its hosts: every
// node, n1, or the others.
func (s postgresCluster) runMigration(t *testing.T, sections ...string) {
	t.Helper()
	for _, section := range sections {
		for _, block := range guideBlocks(t, "postgresql/from-patroni.md", section) {
			hosts := labHosts
			where, _, _ := strings.Cut(block, "\n")
			if strings.Contains(where, "stream") {
				s.awaitManagedReplicas(t)
			}
			if strings.Contains(where, "patronictl list") {
				harness.Fast.Until(t, "Patroni lists all three nodes", func() error {
					out, _ := s.try(labHosts[0], "patronictl", "-c", "/etc/patroni/patroni.yml", "list")
					if !strings.Contains(out, "Leader") || strings.Count(out, "streaming") != 2 {
						return errors.New(out)
					}
					return nil
				})
			}
			if strings.HasSuffix(where, "unless it is the primary again") && harness.PrimaryHost(s.currentReport(t)) == labHosts[0] {
				continue
			}
			if strings.Contains(block, "ferryman switchover ") {
				s.awaitSlotCopies(t, "changes")
			}
			switch {
			case strings.HasPrefix(where, "# n1"):
				hosts = labHosts[:1]
			case strings.HasPrefix(where, "# n2"):
				hosts = labHosts[1:]
			case !strings.HasPrefix(where, "# every node"):
				t.Fatalf("a block in %s does not name its hosts:\n%s", section, block)
			}
			for _, h := range hosts {
				// On a terminal, the command would ask about Patroni's differing settings.
				script := strings.ReplaceAll(block, "ferryman switchover ", "ferryman switchover --accept different-primary ")
				if strings.Contains(block, "TOKEN") {
					script = strings.ReplaceAll(script, "TOKEN", s.token(t))
				}
				t.Logf("%s: %s%s", h, script, s.runInSrv(t, h, script))
			}
		}
	}
}

// awaitSlotCopies waits until every node streams or is the primary, and has a usable logical slot
// of that name. Until then, a switchover needs consent to its loss.
func (s postgresCluster) awaitSlotCopies(t *testing.T, slot string) {
	t.Helper()
	s.await(t, "all nodes have the slot "+slot, func(r model.Report) error {
		// Without a consumer, the slot may still need WAL from before the replicas' base backups.
		s.sql(harness.PrimaryHost(r), "checkpoint; select pg_replication_slot_advance('"+slot+"', pg_current_wal_lsn())")
		for _, host := range labHosts {
			if in := instanceOn(r, host); !in.Slots.Find(slot).Usable || !in.Writable && !in.Streaming {
				return fmt.Errorf("%s has the slots %+v: %s %q", host, in.Slots, in.Reason, in.Warnings)
			}
		}
		return nil
	})
}

// awaitManagedReplicas waits until both replicas run under their systemd units and are streaming.
func (s postgresCluster) awaitManagedReplicas(t *testing.T) {
	t.Helper()
	s.awaitWith(t, harness.Fast, "both replicas stream under their units", func(r model.Report) error {
		for id, m := range r.State.Members {
			if id == r.State.Primary.Node {
				continue
			}
			if db, ok := r.View.Nodes[id].Status.Service(r.State.Primary.Slot); !ok || !db.Instance.Healthy || !db.Instance.Streaming || db.Unit.Other != "" {
				return fmt.Errorf("%s: %s %s", m.Name, db.Instance.Reason, db.Unit.Other)
			}
		}
		return nil
	})
}

// verifyWrites stops the recorder and checks for data loss. It also detects split brain, in which
// the accepting instance would alternate many times.
func (s postgresCluster) verifyWrites(t *testing.T, rec *harness.Recorder, primary string) {
	t.Helper()
	rec.Stop()
	writes := slices.DeleteFunc(rec.Written(), func(w harness.Attempt) bool { return w.Outcome != harness.Acknowledged })
	slices.SortFunc(writes, func(a, b harness.Attempt) int { return a.Answered.Compare(b.Answered) })
	var turns []string
	var keys []string
	for _, w := range writes {
		keys = append(keys, w.Key)
		if len(turns) == 0 || turns[len(turns)-1] != w.Instance {
			turns = append(turns, w.Instance)
		}
	}
	held, err := postgres.Read(t.Context(), resolve(primary+":5432"), "", ownerPassword, keys)
	if err != nil {
		t.Fatal(err)
	}
	lost := harness.MissingWrites(writes, harness.Acknowledged, held)
	t.Logf("%d writes were acknowledged, by %s; %d are lost", len(writes), strings.Join(turns, ", "), len(lost))
	if len(lost) > 0 {
		t.Errorf("%d acknowledged writes are lost, the first %+v", len(lost), lost[0])
	}
	if len(writes) < 1000 || len(turns) > 20 {
		t.Errorf("%d writes by %d instances in turn; want at least 1000, and one primary at a time", len(writes), len(turns))
	}
}
