//go:build lab

package lab

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// The versions that docs/ndb/getting-started.md names. The tests substitute those that they were
// given.
const (
	guideVersion     = "9.7.2"
	guideNextVersion = "9.7.3"
)

// smallDataNode replaces the parameters of the guide. It saves memory, and keeps the watchdog from
// killing a data node on a loaded machine.
const smallDataNode = "DataMemory: 40M, SharedGlobalMemory: 20M, DiskPageBufferMemory: 4M, RedoBuffer: 4M, " +
	"NoOfFragmentLogFiles: 4, FragmentLogFileSize: 4M, LongMessageBuffer: 4M, TransactionMemory: 8M, " +
	"BackupLogBufferSize: 2M, MaxNoOfConcurrentOperations: 8192, MaxNoOfAttributes: 2000, " +
	"TimeBetweenWatchDogCheck: 30000, TimeBetweenWatchDogCheckInitial: 60000, HeartbeatIntervalDbApi: 5000"

// fastRollouts replaces the line "database:" of a desired state, to skip the bake time.
const fastRollouts = "\nrollout: {canary: 0, minHealthy: 1s}\ndatabase:"

// ndbWait is the default wait of an NDB cluster. A rolling upgrade takes about three minutes on an
// idle machine.
var ndbWait = harness.Wait{Timeout: 12 * time.Minute, Interval: 500 * time.Millisecond}

const ndbDesired = "/etc/ferryman/desired.yaml"

// ndbCluster is a lab whose hosts run NDB Cluster as docs/ndb/getting-started.md sets it up.
type ndbCluster struct {
	labCluster
	engine        string
	releases      string // as built by scripts/ndb-releases
	version, next string
	load          *sqlLoad
	secrets       map[string]string // the files that a data host needs for backups

	// The hosts with the guide's two kinds of services. Only the random test replaces them.
	sqlHosts, dataHosts [2]string
}

func newNDBCluster(t *testing.T) *ndbCluster {
	t.Helper()
	s := &ndbCluster{labCluster: newLabCluster(t), engine: "ndb", releases: os.Getenv("FERRYMAN_NDB_RELEASES")}
	s.wait = ndbWait
	s.sqlHosts, s.dataHosts = [2]string{"n1", "n4"}, [2]string{"n2", "n3"}
	tarballs, _ := filepath.Glob(filepath.Join(s.releases, "ndb-*.tar.gz"))
	if s.releases == "" || len(tarballs) < 2 {
		t.Fatal("FERRYMAN_NDB_RELEASES must name a directory built by scripts/ndb-releases")
	}
	var versions []string
	for _, path := range tarballs {
		versions = append(versions, strings.TrimSuffix(strings.TrimPrefix(filepath.Base(path), "ndb-"), ".tar.gz"))
	}
	slices.SortFunc(versions, func(a, b string) int { return slices.Compare(numbersIn(a), numbersIn(b)) })
	s.version, s.next = versions[0], versions[1]

	s.runLocally(t, `cd "$0"; cp ndb-*.tar.gz /run/lab/.shared/; [ ! -d runtime ] || cp -r runtime /run/lab/.shared/`)
	for _, h := range labHosts {
		s.copy(t, h, "/srv/ferryman_0.1.1_amd64.deb", deb(t))
		s.run(t, h, fmt.Sprintf("ln -sf /shared/ndb-*.tar.gz /srv/; mkdir -p %[1]s; ln -sf /shared/runtime %[1]s/",
			s.releases))
	}
	t.Cleanup(func() {
		if t.Failed() {
			s.diagnose(t)
		}
	})
	return s
}

func numbersIn(text string) (numbers []int) {
	for _, digits := range regexp.MustCompile(`\d+`).FindAllString(text, -1) {
		n, _ := strconv.Atoi(digits)
		numbers = append(numbers, n)
	}
	return numbers
}

// runLocally runs a shell script outside the hosts, with the directory of the releases as $0.
func (s *ndbCluster) runLocally(t *testing.T, script string) {
	t.Helper()
	if out, err := exec.Command("sh", "-euc", script, s.releases).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

func (s *ndbCluster) diagnose(t *testing.T) {
	if r, err := s.report(t.Context()); err == nil {
		t.Logf("events:\n%s", harness.EventLog(r))
	}
	for _, h := range labHosts {
		out, _ := s.try(h, "sh", "-c", `ferryman status; ferryman events | tail -60;
			journalctl -q -n 25 -o cat -u '*ndb*' -u mysql; tail -n 12 /var/lib/ndb/*/*error.log`)
		t.Logf("%s:\n%s", h, out)
	}
}

// guide returns the code blocks of a section of docs/ndb/getting-started.md, with smaller sizes and
// waiting times.
func (s *ndbCluster) guide(t *testing.T, section string, count int) []string {
	t.Helper()
	blocks := guideBlocks(t, "ndb/getting-started.md", section)
	if len(blocks) != count {
		t.Fatalf("section %q of docs/ndb/getting-started.md has %d code blocks; the test expects %d", section, len(blocks), count)
	}
	// The tests' tarballs have other names than Oracle's, and no top-level directory.
	const platform = "-linux-glibc2.28-x86_64.tar.xz"
	substitute := strings.NewReplacer("mysql-cluster-"+guideVersion+platform, "ndb-"+s.version+".tar.gz",
		"mysql-cluster-"+guideNextVersion+platform, "ndb-"+s.next+".tar.gz", "/mysql-cluster-*/", "/",
		guideVersion, s.version, guideNextVersion, s.next,
		"DataMemory: 1G", smallDataNode, "\ndatabase:", fastRollouts)
	for i, block := range blocks {
		blocks[i] = inSrv + substitute.Replace(block)
	}
	return blocks
}

// labSettings makes the agents notice a new desired state at once.
const labSettings = "echo 'source: {poll_interval: 1s}' >/etc/ferryman/agent.d/lab.yaml"

// prepare installs the agent on hosts, with the services of the guide's SQL hosts or data hosts.
func (s *ndbCluster) prepare(t *testing.T, sqlHosts, dataHosts []string) {
	t.Helper()
	blocks := s.guide(t, "New cluster", 5)
	s.onEach(t, blocks[0]+labSettings, slices.Concat(sqlHosts, dataHosts)...)
	s.onEach(t, blocks[1], sqlHosts...)
	s.onEach(t, blocks[2], dataHosts...)
	for _, host := range dataHosts {
		if s.secrets != nil {
			s.put(t, host, s.secrets)
			s.run(t, host, "chown -R mysql /etc/ferryman/backup; chmod -R go= /etc/ferryman/backup")
		}
	}
}

// startAgents starts the first agent on n1, and joins the others.
func (s *ndbCluster) startAgents(t *testing.T, others ...string) {
	t.Helper()
	s.run(t, "n1", s.guide(t, "New cluster", 5)[3])
	s.join(t, "n1", others...)
}

func (s *ndbCluster) join(t *testing.T, member string, hosts ...string) {
	t.Helper()
	for _, h := range hosts {
		token := s.ferryman(t, member, "certs token 2>/dev/null")
		s.run(t, h, strings.ReplaceAll(s.guide(t, "New cluster", 5)[4], "TOKEN", token))
	}
}

// bootstrap follows the guide to a running cluster, and starts the load.
func (s *ndbCluster) bootstrap(t *testing.T) {
	t.Helper()
	began := time.Now()
	s.prepare(t, []string{"n1", "n4"}, []string{"n2", "n3"})
	s.startAgents(t, "n2", "n3", "n4")
	s.settle(t, s.version)
	t.Logf("bootstrapped in %s", time.Since(began).Round(time.Second))
	s.run(t, "n1", s.guide(t, "Connecting", 2)[0])
	s.load = startSQLLoad(t, "n1", "n4")
	s.awaitArbitrator(t)
}

func (s *ndbCluster) awaitArbitrator(t *testing.T) {
	t.Helper()
	harness.Slow.Until(t, "the status names the arbitrator", func() error {
		if out := s.ferryman(t, s.sqlHosts[0], "status || true"); !strings.Contains(out, "Arbitrator management node") {
			return errors.New(out)
		}
		return nil
	})
}

// editDesired edits the desired state on all hosts, also on those that are down, and returns its
// new generation. The edits are pairs of a regular expression and its replacement.
func (s *ndbCluster) editDesired(t *testing.T, edits ...string) uint64 {
	t.Helper()
	text := harness.ReadFile(t, "/run/lab/n2/root"+ndbDesired)
	line := regexp.MustCompile(`(?m)^generation: \d+$`).FindString(text)
	generation := uint64(numbersIn(line)[0] + 1)
	for pair := range slices.Chunk(append(edits, line, fmt.Sprint("generation: ", generation)), 2) {
		pattern := regexp.MustCompile(pair[0])
		if !pattern.MatchString(text) {
			t.Fatalf("the desired state does not match %s:\n%s", pattern, text)
		}
		text = pattern.ReplaceAllString(text, pair[1])
	}
	for _, h := range labHosts {
		if path := "/run/lab/" + h + "/root" + ndbDesired; harness.Exists(path) {
			if err := errors.Join(os.WriteFile(path+".new", []byte(text), 0o644), os.Rename(path+".new", path)); err != nil {
				t.Fatal(err)
			}
		}
	}
	return generation
}

// settle waits until the cluster has reached the desired state in the hosts' files, and all of its
// services run the given version.
func (s *ndbCluster) settle(t *testing.T, version string) model.Report {
	t.Helper()
	var generation uint64 // stays zero after quickstart, whose commands wait for the acceptance
	if path := "/run/lab/n2/root" + ndbDesired; harness.Exists(path) {
		generation = uint64(numbersIn(regexp.MustCompile(`(?m)^generation: \d+$`).FindString(harness.ReadFile(t, path)))[0])
	}
	return s.await(t, "the cluster has settled", func(r model.Report) error {
		if r.State.Accepted == nil || generation != 0 && r.State.Accepted.Document.Generation != generation || r.State.Stale() {
			return fmt.Errorf("generation %d has not been accepted", generation)
		}
		if err := ndbSettled(r); err != nil {
			return err
		}
		for _, p := range r.State.Topology.Services {
			if got := placedInstance(r, p).Version; version != "" && got != version {
				return fmt.Errorf("node %d runs %s", p.ID, got)
			}
		}
		return nil
	})
}

// ndbSettled returns an error unless every desired service is healthy and nothing is in progress.
func ndbSettled(r model.Report) error {
	topology := r.State.Topology
	if topology == nil || r.State.Accepted == nil || r.State.Rollout.Open() {
		return errors.New("there is no topology yet, or a rollout is in progress")
	}
	for role, spec := range r.State.Accepted.Document.Database.Roles {
		if got := len(topology.OfRole(role)); got != spec.Count {
			return fmt.Errorf("%d of %d %s nodes are placed", got, spec.Count, role)
		}
	}
	for _, p := range topology.Services {
		switch in := placedInstance(r, p); {
		case !r.View.Nodes[p.Node].Reachable:
			return fmt.Errorf("%s is unreachable", p.Host)
		case p.Stage != model.StageActive:
			return fmt.Errorf("node %d is %s", p.ID, p.Stage)
		case !in.Healthy || in.Drained:
			return fmt.Errorf("node %d is not healthy: %s", p.ID, in.Reason)
		case !in.Membership.Current(topology.Generation):
			return fmt.Errorf("node %d does not run the current configuration: %+v", p.ID, in.Membership)
		case p.Role == "management" && slices.ContainsFunc(topology.OfRole("data"), func(d model.Placement) bool {
			return !slices.Contains(in.Membership.Connected, d.ID)
		}):
			return fmt.Errorf("management node %d has contact only with %v", p.ID, in.Membership.Connected)
		}
	}
	if i := slices.IndexFunc(r.State.Steps, model.Step.Open); i >= 0 {
		return fmt.Errorf("step %s is open", r.State.Steps[i].Op)
	}
	return nil
}

func placedInstance(r model.Report, p model.Placement) model.Instance {
	service, _ := r.View.Nodes[p.Node].Status.Service(p.Slot)
	return service.Instance
}

// placedOn returns the placement of a role on a host.
func placedOn(t *testing.T, r model.Report, role, host string) model.Placement {
	t.Helper()
	for _, p := range r.State.Topology.OfRole(role) {
		if p.Host == host {
			return p
		}
	}
	t.Fatalf("%s has no %s node: %+v", host, role, r.State.Topology.Services)
	return model.Placement{}
}

// pids returns the process of each node, by node ID.
func pids(r model.Report) map[int]int {
	all := map[int]int{}
	for _, p := range r.State.Topology.Services {
		all[p.ID] = placedInstance(r, p).PID
	}
	return all
}

// tool returns a shell word for a program of the first release on a host.
func (s *ndbCluster) tool(name string) string {
	return "$(find /var/lib/ferryman/releases/releases/" + s.engine + "/" + s.version + "-* -path '*/bin/" + name + "' | head -n 1)"
}

// ndbCertificate lets a tool on a data host use the node's certificate, if there is one.
const ndbCertificate = "--ndb-tls-search-path=/var/lib/ndb/data/tls"

// ndbMgm runs a command of the management client, as an operator would.
func (s *ndbCluster) ndbMgm(t *testing.T, command string) string {
	t.Helper()
	return s.run(t, s.dataHosts[0], fmt.Sprintf("$(command -v ndb_mgm || echo %s) %s -c %s -e '%s'",
		s.tool("ndb_mgm"), ndbCertificate, strings.Join(s.sqlHosts[:], ","), command))
}

// asRoot runs SQL statements on an SQL host and returns their output.
func (s *ndbCluster) asRoot(t *testing.T, host, statements string) string {
	t.Helper()
	return s.run(t, host, `MYSQL_PWD=$(cat /etc/ferryman/database-password) `+s.tool("mysql")+
		" -uroot -S /var/lib/ndb/sql/mysql.sock -NB <<'END'\n"+statements+"\nEND")
}

// killUnit kills all processes of a unit.
func (s *ndbCluster) killUnit(t *testing.T, host, unit string) {
	t.Helper()
	s.run(t, host, "systemctl kill --signal=KILL "+unit)
}

func ndbUnit(role string) string { return "ferryman-ndb@" + role + ".service" }
