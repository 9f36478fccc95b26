//go:build lab

package lab

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
)

// The release that RonDB's quick start names.
const (
	rondbGuideVersion = "26.02.19"
	rondbGuideTarball = "rondb-26.02.19-linux-glibc2.28-x86_64.tar.gz"
)

// patientRonDB keeps an unoptimized build alive on a machine that six hosts share. It leaves the
// sizes to Ferryman.
const patientRonDB = "SpinMethod: StaticSpinning, TimeBetweenWatchDogCheck: 60000, " +
	"TimeBetweenWatchDogCheckInitial: 120000, HeartbeatIntervalDbApi: 5000"

// rondbCluster is a lab whose hosts have the two tarballs that RONDB_TARBALLS names, the older
// first. Only the first four hosts are in labHosts until addHost is called.
type rondbCluster struct {
	*ndbCluster
	tarballs map[string]string // file names, by version
	sqlRoles string            // the roles of n1 and n4
}

func newRonDBCluster(t *testing.T) *rondbCluster {
	t.Helper()
	paths := strings.Fields(os.Getenv("RONDB_TARBALLS"))
	if len(paths) != 2 {
		t.Fatal("RONDB_TARBALLS must have the paths of two releases of RonDB, the older first")
	}
	s := &rondbCluster{&ndbCluster{labCluster: newLabCluster(t), engine: "rondb"}, map[string]string{}, "management,sql"}
	s.wait, s.sqlHosts, s.dataHosts = ndbWait, [2]string{"n1", "n4"}, [2]string{"n2", "n3"}
	for _, path := range paths {
		s.version, s.next = s.next, regexp.MustCompile(`\d+\.\d+\.\d+`).FindString(filepath.Base(path))
		s.tarballs[s.next] = filepath.Base(path)
		s.runLocally(t, "cp "+path+" /run/lab/.shared/")
	}
	s.runLocally(t, "cd /usr/lib/*-linux-gnu; cp -a libaio.so.1* libnuma.so.1* libncurses.so.6* /run/lab/.shared/")
	s.onAll(t, "ln -s /shared/*.tar.gz /srv/; cp -a /shared/lib*.so* /usr/lib/; ldconfig\n"+
		"echo 10.77.0.1 clients >>/etc/hosts") // mysqld looks up each client's name
	s.installPackages(t, s.quickStartBlocks(t)[0])
	all := labHosts
	labHosts = all[:4]
	t.Cleanup(func() {
		if labHosts = all; t.Failed() {
			s.diagnose(t)
		}
	})
	return s
}

func (s *rondbCluster) quickStartBlocks(t *testing.T) []string {
	t.Helper()
	blocks := guideBlocks(t, "reference/rondb.md", "Quick start")
	substitute := strings.NewReplacer(rondbGuideTarball, s.tarballs[s.version], rondbGuideVersion, s.version,
		"replicas: 2}", "replicas: 2, parameters: {"+patientRonDB+"}}", "\ndatabase:", fastRollouts, "management,sql", s.sqlRoles)
	for i, block := range blocks {
		blocks[i] = strings.TrimSpace(substitute.Replace(block))
	}
	return blocks
}

// create follows the quick start, with n1 and n2 in one zone, and n3 and n4 in another.
func (s *rondbCluster) create(t *testing.T) {
	t.Helper()
	blocks := s.quickStartBlocks(t)
	s.quickStart(t, blocks[1]+" --zone a", func(host string) string {
		return map[string]string{"n2": blocks[2] + " --zone a", "n3": blocks[2] + " --zone b", "n4": blocks[3] + " --zone b"}[host]
	})
	s.settle(t, s.version)
	connect := guideBlocks(t, "ndb/getting-started.md", "Connecting")
	_, statements, _ := strings.Cut(connect[0], "<<END\n")
	s.asRoot(t, "n1", strings.TrimSuffix(statements, "END\n"))
	s.onEach(t, connect[1], s.sqlHosts[:]...)
}

// addHost joins a data host.
func (s *rondbCluster) addHost(t *testing.T, host, zone string) {
	t.Helper()
	token := s.ferryman(t, "n2", "certs token --with-secrets 2>/dev/null")
	s.runBlock(t, host, "echo "+token+" | ferryman quickstart --join n2 --roles data --zone "+zone)
	labHosts = append(without(labHosts, host), host)
}

// set changes the desired state, and returns before the rollout has finished.
func (s *rondbCluster) set(t *testing.T, assignments string) {
	t.Helper()
	s.runBlock(t, "n1", "ferryman desired set "+assignments)
}

// awaitMembers waits until the cluster has settled with n members, and verifies the rows.
func (s *rondbCluster) awaitMembers(t *testing.T, n int) model.Report {
	t.Helper()
	s.await(t, "the cluster has its members", func(r model.Report) error {
		if len(r.State.Members) != n {
			return errors.New("it has " + strings.Join(harness.Names(r), ", "))
		}
		return ndbSettled(r)
	})
	s.load.verify(t)
	return s.currentReport(t)
}

// dataNodeSetting returns the values that the running data nodes have for a parameter.
func (s *rondbCluster) dataNodeSetting(t *testing.T, name string) string {
	t.Helper()
	return s.asRoot(t, "n1", "SELECT GROUP_CONCAT(config_value ORDER BY node_id) FROM ndbinfo.config_values "+
		"JOIN ndbinfo.config_params ON config_param = param_number WHERE param_name = '"+name+"'")
}
