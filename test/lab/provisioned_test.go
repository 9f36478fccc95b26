//go:build lab

package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/internal/wait"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// provisionedCluster is the fixture of the tests of docs/start/self-healing.md. The operator works
// on the host api, which cannot connect to the database hosts. The test itself is the application.
type provisionedCluster struct {
	labCluster
	name string
	// writeInterval is the application's pause between two rows.
	writeInterval time.Duration

	mu   sync.Mutex
	rows map[int]time.Time // when each acknowledged row was written
	last error
}

const (
	nameServer = "10.77.0.1:53"
	dnsZone    = "db.example.com"
	dnsSecret  = "c2VjcmV0IG9mIHRoZSBsYWIncyBuYW1lIHNlcnZlcg=="
)

var (
	// replacementWait allows for dead_after, a boot, an installation and a base backup.
	replacementWait = harness.Wait{Timeout: 10 * time.Minute, Interval: time.Second}

	labResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, nameServer)
	}}
)

// newProvisionedCluster provides what the guide asks for: the package, a provisioner, a repository
// and a name server.
func newProvisionedCluster(t *testing.T, name string) *provisionedCluster {
	t.Helper()
	s := &provisionedCluster{labCluster: newLabCluster(t), name: name, rows: map[int]time.Time{},
		writeInterval: 200 * time.Millisecond}
	s.lab(t, "provisioner")
	s.copy(t, "api", "/srv/ferryman_0.1.1_amd64.deb", deb(t))
	s.run(t, "api", aptInstall+"/srv/ferryman_*.deb >/dev/null 2>&1; install -d -m 777 /shared/backups")
	s.put(t, "api", map[string]string{"/srv/dns.key": `key "lab" { algorithm hmac-sha256; secret "` + dnsSecret + "\"; };\n"})
	startNameServer(t)
	t.Cleanup(func() {
		if t.Failed() {
			s.diagnose(t)
		}
	})
	return s
}

func startNameServer(t *testing.T) {
	t.Helper()
	dir := t.TempDir()
	config := fmt.Sprintf(`server:
  listen: %s
  rundir: %s
database:
  storage: %[2]s
key:
  - id: lab
    algorithm: hmac-sha256
    secret: %s
acl:
  - id: update
    key: lab
    action: update
zone:
  - domain: %s
    file: %[2]s/zone
    acl: update
`, strings.Replace(nameServer, ":", "@", 1), dir, dnsSecret, dnsZone)
	server := exec.CommandContext(t.Context(), "/usr/sbin/knotd", "--config", filepath.Join(dir, "config"))
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "config"), []byte(config), 0o600),
		os.WriteFile(filepath.Join(dir, "zone"), []byte("@ 1 SOA ns root 1 60 60 60 1\n@ 1 NS ns\nns 1 A 10.77.0.1\n"), 0o600),
		server.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = server.Wait() })
}

func (s *provisionedCluster) diagnose(t *testing.T) {
	out, _ := s.try("api", "sh", "-c", "ferryman status; ferryman events | tail -n 60; journalctl -q -n 40 -o cat -u ferryman-api-server")
	t.Logf("api:\n%s", out)
	for _, host := range s.hosts(t) {
		out, _ := s.try(host, "sh", "-c", "journalctl -q -n 15 -o cat -u ferryman-join; journalctl -q -n 15 -o cat -u ferryman")
		t.Logf("%s:\n%s", host, out)
	}
}

// guide returns the code blocks of a section, with the lab's names and paths.
func (s *provisionedCluster) guide(t *testing.T, section string) []string {
	t.Helper()
	blocks := guideBlocks(t, "start/self-healing.md", section)
	for i, block := range blocks {
		blocks[i] = strings.NewReplacer("ssh api.example.com sudo ", "", "api.example.com", "api", "ns1.example.com:53", nameServer,
			"/mnt/backups", "/shared/backups", "\\\n", "").Replace(block)
	}
	return blocks
}

// operate runs commands on the operator's computer.
func (s *provisionedCluster) operate(t *testing.T, script string) {
	t.Helper()
	began := time.Now()
	out := s.lab(t, "exec", "api", "timeout", "1500", "sh", "-euc", inSrv+script)
	t.Logf("%s\n%s\n(%s)", strings.TrimSpace(script), out[max(0, len(out)-2000):], time.Since(began).Round(time.Second))
}

// setUpServer runs the guide's first command.
func (s *provisionedCluster) setUpServer(t *testing.T, provisioner string) {
	t.Helper()
	first, _, _ := strings.Cut(s.guide(t, "Create the cluster")[0], "\n")
	s.operate(t, strings.Replace(first, "/usr/local/bin/provisioner", provisioner, 1))
}

// file returns a file that the operator has received.
func (s *provisionedCluster) file(t *testing.T, name string) string {
	t.Helper()
	return s.run(t, "api", "cat /srv/"+name)
}

// hosts returns the hosts that exist.
func (s *provisionedCluster) hosts(t *testing.T) []string {
	t.Helper()
	return strings.Fields(s.lab(t, "created"))
}

func (s *provisionedCluster) status(context.Context) (r model.Report, err error) {
	out, err := exec.Command(s.script, "exec", "api", "ferryman", "status", "-o", "json").Output()
	if len(out) > 0 { // the exit status describes the cluster
		err = json.Unmarshal(out, &r)
	}
	return r, err
}

// awaitReplaced waits until the cluster is healthy, and has exactly the hosts that exist, none of
// which is among the old ones.
func (s *provisionedCluster) awaitReplaced(t *testing.T, old ...string) model.Report {
	t.Helper()
	return replacementWait.ForReport(t, fmt.Sprint("the cluster is whole without ", old), s.status, func(r model.Report) error {
		members, hosts := harness.Names(r), s.hosts(t)
		slices.Sort(members)
		slices.Sort(hosts)
		if !slices.Equal(members, hosts) || r.State.Accepted == nil || len(members) != r.State.Accepted.Document.Nodes ||
			slices.ContainsFunc(old, func(name string) bool { return slices.Contains(hosts, name) }) {
			return fmt.Errorf("the members are %v, and the hosts %v", members, hosts)
		}
		for id, m := range r.State.Members {
			if r.View.Nodes[id].HealthySince.IsZero() {
				return fmt.Errorf("%s is not healthy", m.Name)
			}
		}
		if w := assess.Writes(r); w.Status != model.WritesAvailable {
			return errors.New(w.Reason)
		}
		return nil
	})
}

// replaceByFailure cuts a host's power, and waits for its replacement.
func (s *provisionedCluster) replaceByFailure(t *testing.T, host string) {
	t.Helper()
	began := time.Now()
	s.lab(t, "kill", host)
	s.awaitReplaced(t, host)
	t.Logf("%s was replaced in %s; the longest write downtime was %s", host, time.Since(began).Round(time.Second), s.downtimeSince(began))
}

// replaceByTemplate runs the guide's command for a new template, and returns the number of hosts
// that it has replaced.
func (s *provisionedCluster) replaceByTemplate(t *testing.T, template string) int {
	t.Helper()
	old, began := s.hosts(t), time.Now()
	s.operate(t, strings.Replace(s.guide(t, "Change the hosts' size or image")[0], "large", template, 1))
	s.awaitReplaced(t, old...)
	t.Logf("%v were replaced in %s; the longest write downtime was %s", old, time.Since(began).Round(time.Second), s.downtimeSince(began))
	return len(old)
}

// startWrites inserts rows until the test ends or stop is called. insert opens a new connection
// for each. A server may be unavailable, but must never fail verification.
func (s *provisionedCluster) startWrites(t *testing.T, insert func(ctx context.Context, row int) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	stop = func() {
		cancel()
		writer.Wait()
	}
	t.Cleanup(stop)
	writer.Go(func() {
		for row := 0; wait.Sleep(ctx, s.writeInterval); row++ {
			bounded, cancel := context.WithTimeout(ctx, 5*time.Second)
			began, err := time.Now(), insert(bounded, row)
			if cancel(); time.Since(began) > time.Second {
				t.Logf("%s: a write took %s: %v", began.Format(time.TimeOnly), time.Since(began).Round(time.Millisecond), err)
			}
			s.mu.Lock()
			previous := s.last
			if s.last = err; err == nil {
				s.rows[row] = time.Now()
			} else if previous == nil {
				t.Logf("%s: writes have begun to fail: %v", began.Format(time.TimeOnly), err)
			}
			if err != nil && failedVerification.MatchString(err.Error()) {
				t.Errorf("row %d: %v", row, err)
			}
			s.mu.Unlock()
		}
	})
	s.awaitWrite(t)
	return stop
}

// awaitWrite waits for one more acknowledged row.
func (s *provisionedCluster) awaitWrite(t *testing.T) {
	t.Helper()
	before := len(s.written())
	harness.Slow.Until(t, "the application writes", func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(s.rows) == before {
			return fmt.Errorf("it does not: %v", s.last)
		}
		return nil
	})
}

func (s *provisionedCluster) written() map[int]time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.rows)
}

func (s *provisionedCluster) downtimeSince(at time.Time) (longest time.Duration) {
	for _, next := range append(slices.SortedFunc(maps.Values(s.written()), time.Time.Compare), time.Now()) {
		if next.After(at) {
			longest, at = max(longest, next.Sub(at)), next
		}
	}
	return longest.Round(10 * time.Millisecond)
}

// checkRows checks that the database has every acknowledged row.
func (s *provisionedCluster) checkRows(t *testing.T, read func(context.Context) ([]string, error)) {
	t.Helper()
	written := s.written()
	count := len(written)
	var rows []string
	harness.Slow.Until(t, "the application reads", func() (err error) {
		rows, err = read(t.Context())
		return err
	})
	maps.DeleteFunc(written, func(row int, _ time.Time) bool { return slices.Contains(rows, fmt.Sprint(row)) })
	if len(written) > 0 {
		t.Errorf("%d of %d acknowledged rows are missing: %v", len(written), count, written)
	}
}

// beforeJoining makes each later host run a script first, as if its image were different.
func beforeJoining(t *testing.T, script string) {
	const dir = "/run/lab/.template/etc/systemd/system/ferryman-join.service.d"
	unit := fmt.Sprintf("[Service]\nTimeoutStartSec=0\nExecStartPre=sh -ec '%s'\n", script)
	if err := errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(dir+"/image.conf", []byte(unit), 0o644)); err != nil {
		t.Fatal(err)
	}
}
