//go:build lab

package lab

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/demo/sandbox"
	"ferryman/internal/testing/schema"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

const sharedRepository = "/shared/backups"

// standbyTest follows docs/postgresql/standby-clusters.md with an eastern cluster of three hosts
// and a western one of a single host.
type standbyTest struct {
	postgresCluster
	east, west []string
	generation int
	sourceCA   map[string]string // the other site's CA, by the first host of a site
	tables     *generatedSchema
}

// yamlBlocks returns the desired states in a section of the page, adapted to the lab.
func (s *standbyTest) yamlBlocks(t *testing.T, section string) (blocks []string) {
	t.Helper()
	page := harness.ReadFile(t, filepath.Join("..", "..", "docs", "postgresql/standby-clusters.md"))
	_, text, _ := strings.Cut(page, "\n## "+section+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	adapt := strings.NewReplacer(`"west1:5432", "west2:5432", "west3:5432"`, `"n4:5432"`,
		`"east`, `"n`, "/mnt/backups", sharedRepository, "nodes: 3", "nodes: 1")
	for _, m := range regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(text, -1) {
		blocks = append(blocks, adapt.Replace(m[1]))
	}
	return blocks
}

// setStandby replaces the standby block, which is the last one in the desired state.
func (s *standbyTest) setStandby(t *testing.T, hosts []string, block string) {
	t.Helper()
	s.generation++
	block += s.sourceCALine(hosts[0])
	for _, host := range hosts {
		path := filepath.Join(s.lab(t, "root", host), "etc", "ferryman", "desired.yaml")
		text, _, _ := strings.Cut(harness.ReadFile(t, path), "standby:")
		text = regexp.MustCompile(`generation: \d+`).ReplaceAllString(text, fmt.Sprint("generation: ", s.generation))
		if err := errors.Join(os.WriteFile(path+".new", []byte(text+block), 0o644), os.Rename(path+".new", path)); err != nil {
			t.Fatal(err)
		}
	}
}

func (s *standbyTest) sourceCALine(host string) string {
	return fmt.Sprintf("  sourceCA: %q\n", s.sourceCA[host])
}

// awaitOn returns the first report of a host's cluster that satisfies done.
func (s *standbyTest) awaitOn(t *testing.T, host, what string, done func(model.Report) bool) (r model.Report) {
	t.Helper()
	harness.Wait{Timeout: sandbox.Timeout, Interval: time.Second}.Until(t, what, func() error {
		r = model.Report{}
		out, err := s.try(host, "sh", "-c", "ferryman status -o json 2>/dev/null")
		if err == nil && json.Unmarshal([]byte(out), &r) == nil && done(r) {
			return nil
		}
		out, _ = s.try(host, "ferryman", "status")
		return fmt.Errorf("the status is:\n%s", out)
	})
	return r
}

func acceptsWrites(r model.Report) bool {
	return r.State.Primary.Epoch > 0 && assess.Writes(r).Status == model.WritesAvailable
}

// insert adds a row on the primary of a host's cluster, and returns the report in which it found
// that primary.
func (s *standbyTest) insert(t *testing.T, host string, n int) model.Report {
	t.Helper()
	r := s.awaitOn(t, host, "writes are available", acceptsWrites)
	s.mustSQL(t, harness.PrimaryHost(r), "create table if not exists kept (n int)", fmt.Sprintf("insert into kept values (%d)", n))
	return r
}

// awaitStandbyRows waits until the hosts are read-only and have exactly these rows.
func (s *standbyTest) awaitStandbyRows(t *testing.T, hosts []string, rows string) {
	t.Helper()
	for _, host := range hosts {
		s.awaitSQL(t, host, "select pg_is_in_recovery() and string_agg(n::text, ' ' order by n) = '"+rows+"' from kept")
	}
}

// awaitHealthChecks waits until a host's health checks return the given codes.
func awaitHealthChecks(t *testing.T, host string, codes map[string]int) {
	t.Helper()
	client := http.Client{Timeout: 5 * time.Second}
	for path, want := range codes {
		harness.Slow.Until(t, host+path, func() error {
			answer, err := client.Get("http://" + addressOf(host) + ":8008" + path)
			if err != nil {
				return err
			}
			if answer.Body.Close(); answer.StatusCode != want {
				return fmt.Errorf("got status %d, want %d", answer.StatusCode, want)
			}
			return nil
		})
	}
}

var standbyChecks = map[string]int{"/replica": 200, "/read-only": 200, "/primary": 503, "/standby-leader": 503}

func TestPostgreSQLStandbyClusterOnHosts(t *testing.T) {
	s := &standbyTest{postgresCluster: newPostgresCluster(t), east: labHosts[:3], west: labHosts[3:], generation: 1}
	files := map[string]string{
		"/etc/ferryman/backup/encryption-key": backupKey + "\n",
		"/etc/ferryman/agent.d/test.yaml": "database: {health_listen: ':8008'}\nsource: {poll_interval: 1s}\n" +
			"telemetry: {listen: ':" + telemetryPort + "'}\nbackups: {directories: [" + sharedRepository + "]}\n",
	}
	s.run(t, labHosts[0], "install -d -o postgres "+sharedRepository)
	for _, host := range labHosts {
		s.put(t, host, files)
		s.copyPackage(t, host)
	}
	for _, sc := range []scenario{
		{"create", s.create},
		{"failover in the source", s.sourceFailsOver},
		{"planned switch", s.switchSites},
		{"the standby loses its leader", s.standbyLosesLeader},
		{"the source is lost and returns", s.sourceIsLost},
	} {
		if !t.Run(sc.name, sc.run) {
			for _, host := range []string{s.east[0], s.west[0]} {
				t.Log(s.try(host, "sh", "-c", "ferryman status; ferryman events; tail -n 40 /var/log/postgresql/*.log"))
			}
			return
		}
	}
}

func (s *standbyTest) create(t *testing.T) {
	page := guideBlocks(t, "postgresql/manual-setup.md", "New cluster") // with its default of TLS
	install := strings.Replace(page[0], "apt-get install", "apt-get install --no-upgrade", 1) +
		"chown -R postgres /etc/ferryman/backup; chmod -R go= /etc/ferryman/backup\n"
	var installing sync.WaitGroup
	for _, host := range labHosts {
		script := install + "echo 'backups: {verifyEvery: never, repository: {path: " + sharedRepository + "}}' >>/etc/ferryman/desired.yaml"
		if slices.Contains(s.west, host) {
			script = strings.Replace(install, `"n1:7440", "n2:7440", "n3:7440"`, `"n4:7440"`, 1)
		}
		installing.Go(func() {
			if out, err := s.try(host, "sh", "-euc", inSrv+script); err != nil {
				t.Errorf("%s: %v: %s", host, err, out)
			}
		})
	}
	if installing.Wait(); t.Failed() {
		return
	}
	s.runInSrv(t, s.east[0], page[1])
	for _, host := range s.east[1:] {
		s.runInSrv(t, host, strings.ReplaceAll(page[2], "TOKEN", s.token(t)))
	}
	s.insert(t, s.east[0], 1)
	s.awaitOn(t, s.east[0], "the first backup", func(r model.Report) bool {
		return r.State.Backups != nil && hasBackup(r.State.Backups)
	})
	s.tables = s.loadSchema(t, schema.DefaultTables)

	west := s.west[0]
	s.sourceCA = map[string]string{west: s.ferryman(t, s.east[0], "certs database-ca")}
	desired := s.yamlBlocks(t, "Creating one")[0]
	s.put(t, west, map[string]string{"/etc/ferryman/desired.yaml": desired})
	s.runInSrv(t, west, strings.Replace(page[1], "init orders", "init orders-west", 1))
	s.awaitOn(t, west, "the wait for standby.sourceCA", func(r model.Report) bool { return harness.WaitsWith("unverified-source")(r) == nil })
	s.setStandby(t, s.west, desired[strings.Index(desired, "standby:"):])
	s.insert(t, s.east[0], 2)
	s.awaitStandbyRows(t, s.west, "1 2")
	s.awaitOutput(t, west, "status", "this is a standby cluster(?s:.*)Standby streaming from n.:5432; last replayed commit")
	t.Log(s.ferryman(t, west, "status"))
	awaitHealthChecks(t, west, standbyChecks)
	s.awaitVerifiedReplication(t)
	s.sourceCA[s.east[0]] = s.ferryman(t, west, "certs database-ca")
	harness.Slow.Until(t, "the metric that silences the alerts", func() error {
		_, text, err := s.getTelemetry(west, "/metrics")
		if err == nil && !regexp.MustCompile(`ferryman_writes_unavailable_timestamp_seconds\{.*code="standby"`).MatchString(text) {
			err = fmt.Errorf("it is not among:\n%s", text)
		}
		return err
	})
}

func (s *standbyTest) sourceFailsOver(t *testing.T) {
	s.awaitStandbyRows(t, without(s.east, harness.PrimaryHost(s.awaitOn(t, s.east[0], "a primary", acceptsWrites))), "1 2")
	before := s.awaitOn(t, s.east[0], "automatic failover", func(r model.Report) bool {
		return harness.ConfirmsCommits(r) == nil && len(r.View.Raft) == 3 && !r.State.Rollout.Open() &&
			!slices.ContainsFunc(s.east, func(host string) bool {
				m, _ := r.State.Member(host)
				return r.View.Raft[m.ID] != model.Voter
			})
	})
	lost := harness.PrimaryHost(before)
	other := without(s.east, lost)[0]
	s.lab(t, "kill", lost)
	s.awaitOn(t, other, "the failover", func(r model.Report) bool { return r.State.Primary.Epoch > before.State.Primary.Epoch })
	s.insert(t, other, 3)
	s.awaitStandbyRows(t, s.west, "1 2 3")
	s.lab(t, "start", lost)
	s.awaitStandbyRows(t, []string{lost}, "1 2 3")
}

func (s *standbyTest) switchSites(t *testing.T) {
	blocks := s.yamlBlocks(t, "Switching sites")
	s.insert(t, s.east[0], 4)
	s.tables.change(t, true)
	s.setStandby(t, s.east, blocks[0])
	s.awaitOutput(t, s.east[0], "status", "set standby.promote.at to")
	status := s.ferryman(t, s.east[0], "status")
	t.Log(status)
	position := regexp.MustCompile(`\d+/\d+/\w*@[0-9A-F]+/[0-9A-F]+`)
	s.setStandby(t, s.west, position.ReplaceAllString(blocks[1], position.FindString(status)))
	s.insert(t, s.west[0], 5)
	s.awaitStandbyRows(t, s.east, "1 2 3 4 5")
	s.awaitVerifiedReplication(t)
	s.tables.compare(t, s.west...)
	awaitHealthChecks(t, s.west[0], map[string]int{"/primary": 200})
	for _, host := range s.east {
		awaitHealthChecks(t, host, standbyChecks)
		s.awaitSQL(t, host, "select count(*) = 0 from pg_replication_slots")
	}
	r := s.awaitOn(t, s.west[0], "the promoted cluster's backup", func(r model.Report) bool {
		return r.State.Backups.Create.Step > 0 && hasBackup(r.State.Backups)
	})
	t.Log(s.ferryman(t, s.west[0], "backups list"), "\n", harness.EventLog(r))
}

func (s *standbyTest) standbyLosesLeader(t *testing.T) {
	before := s.awaitOn(t, s.east[0], "a leader", func(r model.Report) bool { return r.View.Self != "" })
	lost := before.State.Members[before.View.Self].Name
	others := without(s.east, lost)
	s.lab(t, "kill", lost)
	s.awaitOn(t, others[0], "another leader", func(r model.Report) bool {
		return r.View.Self != "" && r.View.Self != before.View.Self && assess.Writes(r).Code == model.CodeStandby
	})
	s.insert(t, s.west[0], 6)
	s.awaitStandbyRows(t, others, "1 2 3 4 5 6")
	s.lab(t, "start", lost)
	s.awaitStandbyRows(t, s.east, "1 2 3 4 5 6")
}

func (s *standbyTest) sourceIsLost(t *testing.T) {
	const east, west = `"n1:5432", "n2:5432", "n3:5432"`, `"n4:5432"`
	s.lab(t, "kill", s.west[0])
	s.setStandby(t, s.east, strings.Replace(s.yamlBlocks(t, "When the source is lost")[0], east, west, 1))
	r := s.insert(t, s.east[0], 7)
	s.awaitOutput(t, s.east[0], "events", "MISSING here: the last transaction replicated from the source cluster was committed at")
	s.awaitStandbyRows(t, without(s.east, harness.PrimaryHost(r)), "1 2 3 4 5 6 7")

	s.awaitOn(t, s.east[0], "the takeover of the repository", func(r model.Report) bool { return r.State.Backups.HasOwned() })
	s.lab(t, "start", s.west[0])
	s.awaitOn(t, s.west[0], "the fence of the former site", func(r model.Report) bool {
		return r.State.Standby != nil && r.State.ReplacedBy != ""
	})
	s.setStandby(t, s.west, strings.Replace(s.yamlBlocks(t, "Switching sites")[0], west, east, 1))
	s.awaitStandbyRows(t, s.west, "1 2 3 4 5 6 7")
	s.awaitOn(t, s.west[0], "the lost writes are preserved", func(r model.Report) bool {
		return slices.ContainsFunc(r.View.Nodes[r.View.Self].Status.Services, func(db model.ServiceStatus) bool {
			return len(db.Instance.SetAside) == 1
		})
	})
	s.awaitVerifiedReplication(t)
	s.tables.compare(t, labHosts...)
	t.Log(s.ferryman(t, s.east[0], "events"), "\n", s.ferryman(t, s.west[0], "status"))
}
