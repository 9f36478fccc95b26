//go:build lab

package lab

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// TestRonDBGuide takes the older release from the quick start through a restore and an upgrade to
// the removal of Ferryman.
func TestRonDBGuide(t *testing.T) {
	s := newRonDBCluster(t)
	s.create(t)
	runScenarios(t,
		scenario{"access", s.checkAccess},
		scenario{"sizes and zones", s.checkFit},
		scenario{"restore", s.restoreWithQuota},
	)
	s.load = startSQLLoad(t, s.sqlHosts[:]...)
	s.load.balanced.Store(true)
	runScenarios(t,
		scenario{"rollback", s.upgradeToBrokenRelease},
		scenario{"upgrade", func(t *testing.T) {
			s.mustFail(t, "n1", "touch /root/rondb.tar.gz; ferryman desired archive /root/rondb.tar.gz", "cannot read files in /root")
			s.runBlock(t, "n1", "ferryman upgrade "+s.next+" --tarball "+s.tarballs[s.next]+" --yes --no-wait")
			s.version = s.next
			s.settle(t, s.version)
			s.load.verify(t)
		}},
		scenario{"stale socket lock", func(t *testing.T) {
			before := pids(s.currentReport(t))
			s.run(t, "n4", "pgrep -x ndb_mgmd >/var/lib/ndb/sql/mysql.sock.lock")
			s.killUnit(t, "n4", ndbUnit("sql"))
			s.await(t, "the SQL node has started again", func(r model.Report) error {
				if maps.Equal(pids(r), before) {
					return errors.New("its exit has not been reported")
				}
				return ndbSettled(r)
			})
		}},
		scenario{"processors", func(t *testing.T) {
			s.set(t, "database.roles.data.parameters.NumCPUs=1")
			s.settle(t, s.version)
			if got := s.dataNodeSetting(t, "NumCPUs"); got != "1,1" {
				t.Errorf("NumCPUs is %s", got)
			}
			s.load.verify(t)
		}},
		scenario{"hand-back", s.handBack},
	)
}

func (s *rondbCluster) checkFit(t *testing.T) {
	const budget = 2 << 30 // on a lab host with 5 GiB
	if status := s.ferryman(t, "n1", "status"); !strings.Contains(status, "TotalMemoryConfig=2048M") {
		t.Errorf("the status does not show what was chosen:\n%s", status)
	}
	if got, want := s.dataNodeSetting(t, "TotalMemoryConfig"), fmt.Sprintf("%d,%[1]d", budget); got != want {
		t.Errorf("TotalMemoryConfig is %s, want %s", got, want)
	}
	if got := s.dataNodeSetting(t, "LocationDomainId"); got != "1,2" && got != "2,1" {
		t.Errorf("the data nodes have the location domains %q", got)
	}
}

func (s *rondbCluster) restoreWithQuota(t *testing.T) {
	s.asRoot(t, "n1", "INSERT INTO shop.orders WITH RECURSIVE s (n) AS "+
		"(SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 1000) SELECT n FROM s")
	s.ndbMgm(t, "DATABASE QUOTA SET shop --max-parallel-transactions = 77")
	const collations = "SELECT GROUP_CONCAT(schema_name, ' ', default_collation_name ORDER BY schema_name) FROM information_schema.schemata " +
		"WHERE schema_name IN ('shop', 'unused')"
	s.asRoot(t, "n1", "ALTER DATABASE shop COLLATE latin1_german1_ci; CREATE DATABASE unused COLLATE utf8mb4_bin")
	s.mustFail(t, "n1", "ferryman backups enable /srv --yes", "cannot write to /srv") // and publishes nothing
	s.enableBackups(t)
	backup := s.backUp(t)
	if plan := s.ferryman(t, "n1", "restore --dry-run --to "+backup); !strings.Contains(plan, "has tables, such as shop.") {
		t.Errorf("the dry run does not name a table:\n%s", plan)
	}
	s.asRoot(t, "n1", "DROP DATABASE shop; DROP DATABASE unused; DROP USER app")
	s.ndbMgm(t, "DATABASE QUOTA DROP shop")
	s.ferryman(t, "n1", "restore --yes --to "+backup)
	s.awaitRestore(t)
	s.expectRows(t)
	s.awaitRecreatedAccount(t)
	if got := s.asRoot(t, "n4", collations); got != "shop latin1_german1_ci,unused utf8mb4_bin" {
		t.Errorf("the databases were restored as %q", got)
	}
	if quota := s.ndbMgm(t, "DATABASE QUOTA GET shop"); !strings.Contains(quota, "77") {
		t.Errorf("the quota was not restored:\n%s", quota)
	}
}

// upgradeToBrokenRelease tries the newer release with a data node that exits at once.
func (s *rondbCluster) upgradeToBrokenRelease(t *testing.T) {
	s.runLocally(t, `cd /run/lab/.shared; mkdir broken; tar -C broken -xf `+s.tarballs[s.next]+`
		for server in broken/*/bin/ndbmtd; do
			printf '#!/bin/sh\ncase "$*" in *--version*) echo RonDB-`+s.next+`;; *) exit 1;; esac\n' >$server
		done
		tar -C broken -c . | gzip -1 >broken.tar.gz; rm -r broken`)
	s.runBlock(t, "n1", "ferryman upgrade "+s.next+" --tarball /shared/broken.tar.gz --yes --no-wait")
	if pp := s.settle(t, s.version).State.Rollout.Part(model.PartDatabase); pp.Status != model.PartReverted {
		t.Errorf("the rollout is %s, not reverted: %s", pp.Status, pp.Reason)
	}
	s.load.verify(t)
	s.set(t, "database.version="+s.version+" --unset releases.rondb/"+s.next)
	s.settle(t, s.version)
}

func (s *rondbCluster) handBack(t *testing.T) {
	s.load.balanced.Store(false) // the health checks stop with the agents
	_, handBack, purge := handBackCommands(t)
	for _, host := range labHosts {
		s.runBlock(t, host, handBack)
	}
	s.onAll(t, purge)
	s.rebootAll(t, "n2")
	inspect := strings.ReplaceAll(guideBlocks(t, "ndb/getting-started.md", "Removing Ferryman")[0], "/ndb-standalone", "/rondb-standalone")
	harness.Wait{Timeout: ndbWait.Timeout, Interval: 2 * time.Second}.Until(t, "all nodes have started", func() error {
		out, err := s.try("n1", "sh", "-euc", inspect)
		if err != nil || strings.Count(out, "\t@") != 6 || strings.Contains(out, "starting") || strings.Contains(out, "not started") {
			return errors.Join(err, errors.New(out))
		}
		return nil
	})
	s.load.verify(t)
}

// TestRonDBHostsFailAndChange runs the newer release through failures and changes of its hosts.
func TestRonDBHostsFailAndChange(t *testing.T) {
	s := newRonDBCluster(t)
	s.version = s.next
	s.create(t)
	s.load = startSQLLoad(t, s.sqlHosts[:]...)
	s.load.balanced.Store(true)
	// RonDB's mysqld can crash if a data node fails during CREATE TABLE.
	s.await(t, "the agents have created their table", func(model.Report) error {
		const query = "SELECT COUNT(*) FROM information_schema.tables WHERE table_name = 'ferryman_sql_objects'"
		if s.asRoot(t, "n1", query) != "1" || s.asRoot(t, "n4", query) != "1" {
			return errors.New("an SQL node lacks it")
		}
		return nil
	})
	runScenarios(t,
		scenario{"power failure", func(t *testing.T) {
			s.loseDataHost(t, "n2", "kill", "start", "n2")
			s.compareOutage(t)
		}},
		scenario{"partition", func(t *testing.T) { s.loseDataHost(t, "n3", "cut", "heal") }},
		scenario{"three replicas", func(t *testing.T) {
			s.set(t, "nodes=5 database.roles.data.count=3 database.roles.data.replicas=3")
			s.addHost(t, "n5", "b")
			s.awaitMembers(t, 5)
		}},
		scenario{"replaced host", func(t *testing.T) {
			s.lab(t, "kill", "n3")
			labHosts = without(labHosts, "n3")
			s.ferryman(t, "n1", "leave n3 --yes")
			s.addHost(t, "n6", "b")
			placedOn(t, s.awaitMembers(t, 5), "data", "n6")
		}},
		scenario{"two replicas", func(t *testing.T) {
			s.set(t, "database.roles.data.count=2 database.roles.data.replicas=2")
			s.awaitMembers(t, 5)
		}},
	)
}

// TestRonDBGrows adds a node group under load, and then reboots a member of each group.
func TestRonDBGrows(t *testing.T) {
	s := newRonDBCluster(t)
	s.version = s.next
	s.create(t)
	s.load = startSQLLoad(t, s.sqlHosts[:]...)
	s.load.balanced.Store(true)
	s.asRoot(t, "n1", "INSERT INTO shop.orders WITH RECURSIVE s (n) AS "+
		"(SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 1000) SELECT n FROM s")
	s.mustFail(t, "n1", "ferryman desired set nodes=12 database.roles.data.count=10", "must be at most 8")
	s.set(t, "nodes=6 database.roles.data.count=4")
	s.addHost(t, "n5", "a")
	s.addHost(t, "n6", "b")
	expectSpread := func() {
		s.awaitMembers(t, 6)
		if got := s.asRoot(t, "n1", "SELECT COUNT(DISTINCT node_id) FROM ndbinfo.memory_per_fragment "+
			"WHERE fq_name = 'shop/def/orders' AND fixed_elem_count > 0"); got != "4" {
			t.Errorf("%s data nodes hold rows; want 4", got)
		}
		if got := s.asRoot(t, "n4", "SELECT COUNT(*) FROM shop.orders a JOIN shop.orders b ON b.id = a.id + 0 WHERE a.id <= 1000"); got != "1000" {
			t.Errorf("%s rows are found by their keys; want 1000", got)
		}
	}
	expectSpread()
	s.rebootAll(t, "n2", "n5")
	expectSpread()
}

// compareOutage checks that the recorded outages are about as long as the longest that clients saw.
func (s *rondbCluster) compareOutage(t *testing.T) {
	committed, _ := s.load.snapshot()
	var seen, recorded time.Duration
	for i := 1; i < len(committed); i++ {
		seen = max(seen, committed[i].at.Sub(committed[i-1].at))
	}
	for _, o := range s.currentReport(t).State.Outages {
		if o.From.After(committed[0].at) {
			recorded += o.To.Sub(o.From)
		}
	}
	if t.Logf("clients waited %s, and %s were recorded", seen, recorded); (seen - recorded).Abs() > 4*time.Second {
		t.Error("the recorded outage is not the one that clients saw")
	}
}

// TestRonDBRESTServer adds REST servers to a new cluster, and reads a row through them.
func TestRonDBRESTServer(t *testing.T) {
	s := newRonDBCluster(t)
	s.version, s.sqlRoles = s.next, "management,sql,rest"
	s.create(t)
	s.asRoot(t, "n1", "CREATE TABLE shop.notes (id INT PRIMARY KEY, note VARCHAR(20)); INSERT INTO shop.notes VALUES (1, 'fragile')")
	const role = `'database.roles.rest={count: 2, parameters: {Security.APIKey.UseHopsworksAPIKeys: "false", ` +
		`Security.InsecureAllowAll: "true", REST.NumThreads: "4"}}'`
	s.mustFail(t, "n1", "ferryman desired set "+role, "RequireTls")
	s.set(t, "database.roles.management.parameters.RequireTls=false database.roles.data.parameters.RequireTls=false")
	s.settle(t, s.version)
	s.set(t, role)
	s.settle(t, s.version)
	for _, host := range s.sqlHosts {
		harness.Slow.Until(t, "the REST server on "+host+" finds the row", func() error { return readThroughREST(host) })
		if _, err := fetch(http.Get("http://" + addressOf(host) + ":4407/0.1.0/health")); err != nil {
			t.Errorf("the probe port of %s: %v", host, err)
		}
	}

	t.Log("a REST server starts again without the first management node")
	s.lab(t, "kill", "n1")
	s.killUnit(t, "n4", ndbUnit("rest"))
	harness.Wait{Timeout: ndbWait.Timeout, Interval: time.Second}.Until(t, "the REST server is back", func() error { return readThroughREST("n4") })
}

func readThroughREST(host string) error {
	body, err := fetch(http.Post("http://"+addressOf(host)+":4406/0.1.0/shop/notes/pk-read", "application/json",
		strings.NewReader(`{"filters": [{"column": "id", "value": 1}], "readColumns": [{"column": "note"}]}`)))
	if err == nil && !strings.Contains(body, "fragile") {
		err = errors.New(body)
	}
	return err
}

// fetch returns the body of a response, and an error unless its status is 200.
func fetch(response *http.Response, err error) (string, error) {
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, body)
	}
	return string(body), err
}

// TestRonDBAdoption adopts a running cluster without restarting it, and then changes a parameter.
func TestRonDBAdoption(t *testing.T) {
	s := newRonDBCluster(t)
	s.version, labHosts = s.next, labHosts[:3]
	const small = "TotalMemoryConfig: 2G, SharedGlobalMemory: 32M, TransactionMemory: 32M, TotalSendBufferMemory: 32M, " +
		"NumCPUs: 2, NoOfFragmentLogFiles: 4, FragmentLogFileSize: 16M, " + patientRonDB
	lines := strings.NewReplacer(", ", "\r\n").Replace
	s.startByHand(t, strings.Replace(handwrittenConfig, lines(smallDataNode), lines(small), 1),
		"tar -C /usr --strip-components=1 -xf /srv/"+s.tarballs[s.version])
	processes := func() (all []string) {
		for _, h := range labHosts {
			all = append(all, s.run(t, h, "pgrep -d ' ' -x 'ndb_mgmd|ndbmtd|mysqld'"))
		}
		return all
	}
	before, blocks := processes(), s.guide(t, "From a running cluster", 4)
	s.onAll(t, strings.Replace(blocks[1], "import ndb", "import ndb --rondb", 1)+labSettings)
	s.run(t, "n1", blocks[2])
	s.editDesired(t, "\ndatabase:", fastRollouts)
	s.onAll(t, "ferryman setup")
	s.startAgents(t, "n2", "n3")
	s.await(t, "the adoption is accepted", func(model.Report) error {
		if out, err := s.try("n1", "sh", "-euc", blocks[3]); err != nil {
			return errors.New(out)
		}
		return nil
	})
	s.settle(t, "")
	if after := processes(); fmt.Sprint(after) != fmt.Sprint(before) {
		t.Errorf("the adoption changed the processes from %q to %q", before, after)
	}
	s.editDesired(t, `TransactionMemory: "32M"`, "TransactionMemory: 48M")
	s.settle(t, "")
	s.load.verify(t)
}
