//go:build lab

package lab

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// handwrittenConfig is a config.ini as operators write it: mixed case, comments, CRLF, implicit
// node IDs and dynamic ports. NDB rejects an empty line that ends in CRLF.
var handwrittenConfig = strings.ReplaceAll(`# The shop
[NDBD DEFAULT]
noofreplicas = 2   # never change this
DataDir=/var/lib/ndb/data
`+strings.ReplaceAll(smallDataNode, ", ", "\n")+`
[tcp default]
SendBufferMemory=1M
[mgm]
hostname=n1
datadir=/var/lib/ndb/management
[ndbd]
hostname=n2
[ndbd]
hostname=n3
[mysqld]
hostname=n1
[api]
[api]
`, "\n", "\r\n")

func handwrittenUnit(command string) string {
	return "[Service]\nUser=mysql\nRuntimeDirectory=mysqld\nRuntimeDirectoryPreserve=yes\nExecStart=" + command +
		"\n[Install]\nWantedBy=multi-user.target\n"
}

// startByHand runs a cluster without Ferryman: management and SQL on n1, data on n2 and n3.
// The script unpack puts the programs into /usr/bin.
func (s *ndbCluster) startByHand(t *testing.T, config, unpack string) {
	hosts := labHosts[:3]
	for _, h := range hosts {
		s.put(t, h, map[string]string{
			"/etc/mysql-cluster/config.ini": config,
			"/etc/mysql/my.cnf": "[client]\nsocket=/run/mysqld/mysqld.sock\n[mysqld]\nndbcluster\nndb-connectstring=n1\ndatadir=/var/lib/mysql\n" +
				"socket=/run/mysqld/mysqld.sock\nloose-mysqlx=OFF\nsecure-file-priv=NULL\ninnodb-buffer-pool-size=32M\n",
			"/etc/systemd/system/ndb_mgmd.service": handwrittenUnit("/usr/bin/ndb_mgmd --nodaemon " +
				"-f /etc/mysql-cluster/config.ini --configdir=/var/lib/ndb/management"),
			"/etc/systemd/system/ndbmtd.service": handwrittenUnit("/usr/bin/ndbmtd --nodaemon -c n1"),
			"/etc/systemd/system/mysql.service":  handwrittenUnit("/usr/bin/mysqld"),
		})
	}
	s.onEach(t, unpack+`
		useradd --system --user-group mysql
		install -d -o mysql -g mysql /var/lib/ndb/data /var/lib/ndb/management /var/lib/mysql
		systemctl daemon-reload`, hosts...)
	s.run(t, "n1", "systemctl enable --now ndb_mgmd")
	s.onEach(t, "systemctl enable --now ndbmtd", "n2", "n3")
	s.run(t, "n1", "mysqld --initialize-insecure --skip-ndbcluster --user=mysql; systemctl enable --now mysql")
	harness.Slow.Until(t, "mysqld accepts NDB tables", func() error {
		if out, err := s.try("n1", "mysql", "-e", "SELECT 1 FROM mysql.ndb_apply_status FOR UPDATE"); err != nil {
			return errors.New(out)
		}
		return nil
	})
	_, statements, _ := strings.Cut(s.guide(t, "Connecting", 2)[0], "<<END")
	// The guide's table relies on a default storage engine that only Ferryman sets.
	s.run(t, "n1", "mysql <<END\nSET default_storage_engine = 'ndbcluster';"+statements)
	s.load = startSQLLoad(t, "n1")
}

// TestNDBAdoption adopts a running cluster as docs/ndb/getting-started.md says. The cluster then
// loses power, has its first release rolled back, and gets a new parameter.
func TestNDBAdoption(t *testing.T) {
	s := newNDBCluster(t)
	s.startByHand(t, handwrittenConfig, "tar -C /usr -xzf /srv/ndb-"+s.version+".tar.gz ./bin")
	processes := func() (all []string) {
		for _, h := range labHosts[:3] {
			all = append(all, s.run(t, h, "pgrep -d ' ' -x 'ndb_mgmd|ndbmtd|mysqld'"))
		}
		return all
	}
	before, blocks := processes(), s.guide(t, "From a running cluster", 4)
	s.onEach(t, blocks[0]+blocks[1]+labSettings, labHosts[:3]...)
	s.run(t, "n1", blocks[2])
	s.editDesired(t, "\ndatabase:", fastRollouts, `RedoBuffer:`, "#RedoBuffer:")
	s.onEach(t, "ferryman setup", labHosts[:3]...)
	s.startAgents(t, "n2", "n3")
	s.await(t, "the dry run succeeds", func(model.Report) error {
		if out, err := s.try("n1", "ferryman", "adopt", "n1", "--dry-run"); err != nil {
			return errors.New(out)
		}
		return nil
	})
	t.Log(s.run(t, "n1", blocks[3]))
	s.await(t, "the omitted parameter is reported", func(model.Report) error {
		if out := s.ferryman(t, "n1", "status || true"); !strings.Contains(out, "RedoBuffer=4M") {
			return errors.New(out)
		}
		return nil
	})
	s.editDesired(t, "#RedoBuffer:", "RedoBuffer:")
	s.settle(t, "") // accept any version, because mysqld's differs from NDB's
	if after := processes(); fmt.Sprint(after) != fmt.Sprint(before) {
		t.Errorf("the adoption changed the processes from %q to %q", before, after)
	}
	if out, err := s.try("n1", "ferryman", "rollout", "undo"); err == nil || !strings.Contains(out, "no previous version") {
		t.Fatalf("the adoption must not be undone, but: %v: %s", err, out)
	}
	s.load.verify(t)

	s.powerLoss(t, "", "n3", "n2", "n1")
	s.brokenRelease(t, "")

	s.editDesired(t, `\n  version: .*`, "", `DataMemory: "40M"`, "DataMemory: 48M", "canary: 0", "canary: 0, stepDeadline: 20s")
	s.slowDownStart(t)
	if pp := s.settle(t, "").State.Rollout.Part(model.PartDatabase); pp.Status != model.PartComplete {
		t.Errorf("the rollout is %s: %s", pp.Status, pp.Reason)
	}
	for _, p := range s.currentReport(t).State.Topology.OfRole("data") {
		if preserved := placedInstance(s.currentReport(t), p).SetAside; len(preserved) > 0 {
			t.Errorf("data node %d has had an initial restart: %v", p.ID, preserved)
		}
	}
	const query = "SELECT config_value FROM ndbinfo.config_values JOIN ndbinfo.config_params " +
		"ON config_param = param_number WHERE param_name = 'DataMemory'"
	if got, want := s.lab(t, "exec", "n1", "mysql", "-NBe", query), fmt.Sprintf("%d\n%[1]d", 48<<20); got != want {
		t.Errorf("the data nodes have DataMemory %q; want %q", got, want)
	}
	s.load.verify(t)
}

// slowDownStart repeatedly suspends the next data node that starts, so that its start takes longer
// than three step deadlines. Ferryman must not interrupt the start.
func (s *ndbCluster) slowDownStart(t *testing.T) {
	var slow model.Placement
	r := s.await(t, "a data node is starting", func(r model.Report) error {
		for _, slow = range r.State.Topology.OfRole("data") {
			if placedInstance(r, slow).Work != nil {
				return nil
			}
		}
		return errors.New("none so far")
	})
	pid, began := placedInstance(r, slow).PID, time.Now()
	s.await(t, "the slow data node has started", func(r model.Report) error {
		in := placedInstance(r, slow)
		if in.PID != pid {
			t.Fatalf("the starting data node was interrupted: %s", in.Reason)
		}
		if in.Healthy {
			return nil
		}
		if time.Since(began) < 65*time.Second {
			s.run(t, slow.Host, fmt.Sprintf("kill -STOP %d; sleep 3; kill -CONT %[1]d", pid))
		}
		return errors.New(in.Reason)
	})
	t.Logf("the slow start took %s", time.Since(began).Round(time.Second))
}
