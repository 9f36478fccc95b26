//go:build lab

// Package lab tests Ferryman on hosts with systemd, which scripts/lab/lab boots. The tests run in
// the network of those hosts, but outside them. Start them with scripts/lab/test.
package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/rpc"
	"ferryman/demo/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// serverFiles are the files on the api-server's host.
var serverFiles = map[string]string{
	"/etc/ferryman/api-server.yaml": "{listen: \"10.78.0.2:7480\", allow_anonymous: true, file: /etc/ferryman/desired.yaml}\n",
	"/etc/ferryman/desired.yaml": fmt.Sprintf(`
cluster: orders
generation: 1
nodes: %d
database: {engine: redis, tls: {managed: false}, failover: {mode: automatic}}
`, len(labHosts)),
	"/etc/systemd/system/api-server.service": `
[Service]
ExecStart=/usr/bin/ferryman api-server --config /etc/ferryman/api-server.yaml
[Install]
WantedBy=multi-user.target
`,
}

// labHosts are the lab's database hosts.
var labHosts = hostsOfLab()

func hostsOfLab() (out []string) {
	paths, _ := filepath.Glob("/run/lab/n[1-9]")
	for _, p := range paths {
		out = append(out, filepath.Base(p))
	}
	return out
}

// labCluster is the fixture of the lab tests: the hosts of a lab, and the cluster on them.
// postgresCluster, redisCluster and ndbCluster add what is specific to an engine.
type labCluster struct {
	wait     harness.Wait // used by await
	script   string
	instance string // the named instance; empty for the default one
}

func newLabCluster(t *testing.T) labCluster {
	t.Helper()
	if os.Getenv("FERRYMAN_LAB") == "" {
		t.Skip("needs lab hosts; run it with scripts/lab/test")
	}
	s := labCluster{wait: harness.Slow, script: filepath.Join("..", "..", "scripts", "lab", "lab")}
	s.checkIsolated(t)
	t.Cleanup(func() { s.checkIsolated(t) })
	t.Cleanup(func() {
		for _, h := range labHosts {
			out, err := s.try(h, "journalctl", "--no-pager", "--output=cat", "--unit=ferryman")
			for _, bad := range []string{"panic:", "fatal error:", "DATA RACE"} {
				if i := strings.Index(out, bad); i >= 0 {
					t.Errorf("the agent of %s: %s", h, out[i:min(len(out), i+4000)])
				}
			}
			if t.Failed() {
				t.Logf("the agent's log on %s ends with (%v):\n%s", h, err, out[max(0, len(out)-20000):])
			}
		}
	})
	return s
}

// lab runs a command of scripts/lab/lab and returns its output.
func (s labCluster) lab(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command(s.script, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("lab %s: %v: %s", strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out))
}

// try runs a command on a host, and returns its output and error.
func (s labCluster) try(host string, command ...string) (string, error) {
	out, err := exec.Command(s.script, append([]string{"exec", host}, command...)...).CombinedOutput()
	return string(out), err
}

// run runs a shell script on a host as root, and fails the test if the script fails.
func (s labCluster) run(t *testing.T, host, lines string) string {
	t.Helper()
	return s.lab(t, "exec", host, "sh", "-euc", lines)
}

// onEach runs a script on several hosts at once.
func (s labCluster) onEach(t *testing.T, script string, hosts ...string) {
	t.Helper()
	failures := make([]error, len(hosts))
	var running sync.WaitGroup
	for i, h := range hosts {
		running.Go(func() {
			if out, err := s.try(h, "sh", "-euc", script); err != nil {
				failures[i] = fmt.Errorf("%s: %w: %s", h, err, out)
			}
		})
	}
	running.Wait()
	if err := errors.Join(failures...); err != nil {
		t.Fatalf("%s\n%v", script, err)
	}
}

// onAll runs a script on all hosts at once.
func (s labCluster) onAll(t *testing.T, script string) {
	t.Helper()
	s.onEach(t, script, labHosts...)
}

// ferryman runs a ferryman command on a host and returns its output. It retries until the command
// succeeds or the cluster refuses it for a lasting reason.
func (s labCluster) ferryman(t *testing.T, host, command string) (out string) {
	t.Helper()
	harness.Fast.Until(t, host+": ferryman "+command, func() (err error) {
		if out, err = s.try(host, "sh", "-ec", "ferryman "+command); err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		if exit := (*exec.ExitError)(nil); errors.As(err, &exit) && exit.ExitCode() == 4 && !harness.IsCandidateUnready(err) {
			t.Fatal(err) // the cluster refused it
		}
		return err
	})
	return strings.TrimSpace(out)
}

// put writes files on a host, replacing NAME and ADDRESS with those of the host.
func (s labCluster) put(t *testing.T, host string, files map[string]string) {
	t.Helper()
	root := s.lab(t, "root", host)
	names := strings.NewReplacer("NAME", host, "ADDRESS", addressOf(host))
	for path, content := range files {
		if err := errors.Join(os.MkdirAll(filepath.Join(root, filepath.Dir(path)), 0o755), os.WriteFile(filepath.Join(root, path), []byte(names.Replace(content)), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
}

// addressOf returns the IP address that scripts/lab/lab gives a host.
func addressOf(host string) string { return "10.77.0.1" + strings.TrimPrefix(host, "n") }

// copy copies a local file to a host.
func (s labCluster) copy(t *testing.T, host, to, from string) {
	t.Helper()
	if err := sandbox.CopyFile(filepath.Join(s.lab(t, "root", host), to), from); err != nil {
		t.Fatal(err)
	}
}

// deb returns the path of the Ferryman package.
func deb(t *testing.T) string {
	t.Helper()
	debs, err := filepath.Glob(filepath.Join(os.Getenv("LAB_PACKAGES"), "first", "*.deb"))
	if err != nil || len(debs) != 1 {
		t.Fatalf("LAB_PACKAGES: packages of ferryman: got %v, %v; want one: ARCHITECTURES=$(go env GOARCH) FORMATS=deb packaging/build DIRECTORY/first makes it", debs, err)
	}
	return debs[0]
}

const aptInstall = "DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "

// installAPIServer installs Ferryman and the given files on the api host.
func (s labCluster) installAPIServer(t *testing.T, files map[string]string) {
	t.Helper()
	s.copy(t, "api", "/srv/ferryman.deb", deb(t))
	s.run(t, "api", aptInstall+"/srv/ferryman.deb >/dev/null 2>&1")
	s.put(t, "api", files)
}

const startServer = "systemctl daemon-reload && systemctl enable --now api-server"

// report returns the Raft leader's report, through the first agent that responds.
func (s labCluster) report(ctx context.Context) (model.Report, error) {
	failed := []error{errors.New("no host has a report")}
	for _, h := range labHosts {
		leader, err := os.ReadFile(filepath.Join("/run/lab", h, "leader"))
		if err != nil {
			continue
		}
		r, err := reportFromSocket(ctx, filepath.Join("/proc", strings.TrimSpace(string(leader)), "root", config.Instance(s.instance).Default().ControlSocket))
		if err == nil {
			return r, nil
		}
		failed = append(failed, fmt.Errorf("%s: %w", h, err))
	}
	return model.Report{}, errors.Join(failed...)
}

// await returns the first report that satisfies cond.
func (s labCluster) await(t *testing.T, what string, cond harness.Condition) model.Report {
	t.Helper()
	return s.awaitWith(t, s.wait, what, cond)
}

// awaitWith is like await, with another timeout or interval.
func (s labCluster) awaitWith(t *testing.T, w harness.Wait, what string, cond harness.Condition) model.Report {
	t.Helper()
	return w.ForReport(t, what, s.report, cond)
}

// currentReport returns a report as soon as there is a Raft leader.
func (s labCluster) currentReport(t *testing.T) model.Report {
	t.Helper()
	return s.awaitWith(t, harness.Fast, "a Raft leader responds", harness.AnyReport)
}

func reportFromSocket(ctx context.Context, socket string) (model.Report, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	c, err := rpc.DialControl(socket)
	if err != nil {
		return model.Report{}, err
	}
	defer c.Close()
	return c.Report(ctx)
}

// awaitHealthy waits until all nodes are voters and have caught up, all replicas are streaming, and
// automatic failover is ready.
func (s labCluster) awaitHealthy(t *testing.T) model.Report {
	t.Helper()
	w := harness.Wait{Timeout: sandbox.Timeout, Interval: 200 * time.Millisecond}
	r := s.awaitWith(t, w, "the cluster is healthy", checkHealthy)
	if t.Failed() { // the events may explain an earlier error
		t.Log(harness.EventLog(r))
	}
	return r
}

// checkHealthy is harness.FailoverReady for the accepted desired state and the running version.
func checkHealthy(r model.Report) error {
	if r.State.Accepted == nil {
		return errors.New("no desired state has been accepted")
	}
	doc, p := r.State.Accepted.Document, r.State.Primary
	svc, _ := r.View.Nodes[p.Node].Status.Service(p.Slot)
	return harness.FailoverReady(harness.FailoverArmed(harness.Idle(doc, svc.Instance.Version), model.DefaultLeaseTTL, svc.Instance.SyncReplicas))(r)
}

// awaitNewPrimary waits until another node is the primary and accepts writes.
func (s labCluster) awaitNewPrimary(t *testing.T, rec *harness.Recorder, before model.Report) model.Report {
	t.Helper()
	after := s.awaitWith(t, harness.Fast, "another primary", func(r model.Report) error {
		if r.State.Primary.Epoch == before.State.Primary.Epoch {
			return errors.New("the primary has not changed")
		}
		return rec.WroteSince(r.State.Primary.Since)
	})
	if harness.PrimaryHost(after) == harness.PrimaryHost(before) {
		t.Errorf("the next primary is again %s\n%s", harness.PrimaryHost(after), harness.EventLog(after))
	}
	return after
}

// ports are the ports that lab hosts listen on.
var ports = []string{"7440", "6379", telemetryPort}

// checkIsolated checks that connections from outside the lab's network are dropped, and that none
// was ever accepted. It runs before and after every test.
func (s labCluster) checkIsolated(t *testing.T) {
	t.Helper()
	before := s.droppedPackets(t)
	// The script waits until each attempt has sent its SYN.
	out := s.run(t, "api", fmt.Sprintf(`exec timeout 10 bash -c 'for port in %s; do (exec 3<>/dev/tcp/%s/$port && echo "$port is open") 2>&1 & done
		while [ -n "$(jobs -r)" ] && [ $(ss -Htn state syn-sent | wc -l) -lt %d ]; do sleep 0.02; done; kill $(jobs -p) 2>/dev/null || true'`, strings.Join(ports, " "), labHosts[0], len(ports)))
	if out != "" {
		t.Errorf("%s is reachable from outside the lab: %s", labHosts[0], out)
	}
	harness.Fast.Until(t, "the firewall rule drops the attempts", func() error { // a SYN may still be queued
		if n := s.droppedPackets(t) - before; n < len(ports) {
			return fmt.Errorf("%d connection attempts from outside caused only %d dropped packets", len(ports), n)
		}
		return nil
	})
}

func (s labCluster) droppedPackets(t *testing.T) int {
	t.Helper()
	n, err := strconv.Atoi(s.lab(t, "blocked")) // fails if a connection was accepted
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// reboot reboots a host gracefully, and waits until it is a voter again and its database runs.
// Unless the host is the primary, the database must be a read-only replica.
func (s labCluster) reboot(t *testing.T, before model.Report, host string) (seen model.Report, away time.Duration) {
	t.Helper()
	m, _ := before.State.Member(host)
	old, at := harness.StatusOf(t, before, host), time.Now()
	_, _ = s.try(host, "systemctl", "reboot") // the reboot may interrupt the command
	seen = s.awaitWith(t, harness.Fast, host+" is a voter again, and its database runs", func(r model.Report) error {
		n := r.View.Nodes[m.ID]
		if n.Status.BootID == old.BootID || !n.CaughtUp || r.View.Raft[m.ID] != model.Voter {
			return fmt.Errorf("its agent has boot ID %s; caught up: %v; it is a %s", n.Status.BootID, n.CaughtUp, r.View.Raft[m.ID])
		}
		if away == 0 {
			away = time.Since(at).Round(100 * time.Millisecond)
		}
		if db, _ := n.Status.Service("db"); !db.Unit.Active || db.Unit.StartID == old.Services[0].Unit.StartID || !db.Instance.Running {
			return fmt.Errorf("its database is not running: %s", db.Instance.Reason)
		}
		return nil
	})
	if db := seen.View.Nodes[m.ID].Status.Services[0].Instance; harness.PrimaryHost(seen) != host && (db.Role != model.RoleReplica || db.Writable) {
		t.Errorf("the database of %s came up as a %s that accepts writes: %v", host, db.Role, db.Writable)
	}
	return seen, away
}

// awaitRejoin waits until the cluster is healthy, and checks that the host has rejoined as a
// replica without another failover.
func (s labCluster) awaitRejoin(t *testing.T, host string, since model.Report) {
	t.Helper()
	r := s.awaitHealthy(t)
	if got, want := r.State.Primary.Epoch, since.State.Primary.Epoch; got != want || harness.PrimaryHost(r) == host {
		t.Errorf("with %s back, %s is the primary of epoch %d; it was epoch %d\n%s", host, harness.PrimaryHost(r), got, want, harness.EventLog(r))
	}
}

func (s labCluster) gapSince(rec *harness.Recorder, at time.Time) time.Duration {
	return harness.Gap(rec.Written(), rec.Least, at, time.Now()).Round(time.Millisecond)
}

// slowestWriteSince returns the latency of the slowest acknowledged write sent after at.
func (s labCluster) slowestWriteSince(rec *harness.Recorder, at time.Time) (slowest time.Duration) {
	for _, w := range rec.Written() {
		if w.Outcome == harness.Acknowledged && w.Sent.After(at) {
			slowest = max(slowest, w.Answered.Sub(w.Sent))
		}
	}
	return slowest.Round(time.Millisecond)
}

// hostPath returns the local path of a host's file. It works while the host is powered off.
func hostPath(host, path string) string { return filepath.Join("/run/lab", host, "root", path) }

// without returns a copy of hosts that lacks host.
func without(hosts []string, host string) []string {
	return slices.DeleteFunc(slices.Clone(hosts), func(h string) bool { return h == host })
}

// awaitOutput waits until the output of a ferryman command matches a pattern.
func (s labCluster) awaitOutput(t *testing.T, host, command, pattern string) {
	t.Helper()
	want := regexp.MustCompile(strings.ReplaceAll(pattern, " ", `\s+`)) // lines are wrapped
	harness.Slow.Until(t, fmt.Sprintf("ferryman %s prints %q", command, pattern), func() error {
		if out, _ := s.try(host, "sh", "-c", "ferryman "+command); !want.MatchString(out) {
			return errors.New(out)
		}
		return nil
	})
}

// runUndoable runs do on a host, and returns a function that runs undo. If that function is not
// called, undo runs when the test ends.
func (s labCluster) runUndoable(t *testing.T, host, do, undo string) func() {
	t.Helper()
	s.run(t, host, do)
	back := sync.OnceFunc(func() {
		if out, err := s.try(host, "sh", "-euc", undo); err != nil {
			t.Errorf("%s: %s: %v: %s", host, undo, err, out)
		}
	})
	t.Cleanup(back)
	return back
}

// instanceOn returns the reported state of a host's database.
func instanceOn(r model.Report, host string) model.Instance {
	m, _ := r.State.Member(host)
	db, _ := r.View.Nodes[m.ID].Status.Service(r.State.Primary.Slot)
	return db.Instance
}

// eventsBetween formats the events that after has and before lacks.
func eventsBetween(before, after model.Report) string {
	last := before.State.Events[len(before.State.Events)-1].Seq
	after.State.Events = slices.DeleteFunc(slices.Clone(after.State.Events), func(e model.Event) bool {
		return e.Seq <= last
	})
	return harness.EventLog(after)
}

// unitProperty returns a property of a systemd unit.
func (s labCluster) unitProperty(t *testing.T, host, unit, name string) string {
	t.Helper()
	return s.run(t, host, "systemctl show --value --property="+name+" "+unit)
}

// ignoreTornJournal hides journalctl's warnings about the files that a power failure has truncated.
const ignoreTornJournal = " 2>/dev/null"

// checkNoSystemdRestart checks that systemd never restarted a unit by itself. It reads the journal,
// because a manual start resets NRestarts.
func (s labCluster) checkNoSystemdRestart(t *testing.T, host, unit string) {
	t.Helper()
	if out := s.run(t, host, "journalctl --no-pager --output=cat --unit="+unit+ignoreTornJournal+" | grep 'Scheduled restart job' || true"); out != "" {
		t.Errorf("systemd started %s of %s by itself: %s", unit, host, out)
	}
}

// rebootAndAwaitBoot reboots a host, and waits until the lab has recorded its new init process. It
// runs no command on the host meanwhile, because some hang during a shutdown.
func (s labCluster) rebootAndAwaitBoot(t *testing.T, host string) {
	t.Helper()
	first := func() string {
		pid, _ := os.ReadFile(filepath.Join("/run/lab", host, "leader"))
		return string(pid)
	}
	before := first()
	_, _ = s.try(host, "systemctl", "reboot") // the reboot may interrupt the command
	harness.Fast.Until(t, host+" has booted again", func() error {
		if now := first(); now == "" || now == before {
			return errors.New("not yet")
		}
		return nil
	})
}

// rebootAll reboots hosts at the same time. It runs no command on a host during the shutdown,
// because the host's last process would wait for that command forever.
func (s labCluster) rebootAll(t *testing.T, hosts ...string) {
	t.Helper()
	initOf := func(host string) string {
		pid, _ := os.ReadFile(filepath.Join("/run/lab", host, "leader")) // absent while it is down
		return string(pid)
	}
	before := map[string]string{}
	for _, host := range hosts {
		before[host] = initOf(host)
		s.run(t, host, "systemd-run -q --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot")
	}
	for _, host := range hosts {
		harness.Wait{Timeout: sandbox.Timeout, Interval: 500 * time.Millisecond}.Until(t, host+" has booted", func() error {
			if now := initOf(host); now == "" || now == before[host] {
				return errors.New("it has not started again")
			}
			_, err := s.try(host, "systemctl", "is-active", "multi-user.target")
			return err
		})
	}
}

func (s labCluster) logUnitsOnFailure(t *testing.T) {
	t.Cleanup(func() {
		for _, host := range labHosts {
			if t.Failed() {
				out, _ := s.try(host, "sh", "-c", `journalctl -q -n 25 -o cat -u 'ferryman@*' -u 'ferryman-install*' \
					-u 'redis*' -u 'postgres*' -u 'ferryman-ndb*'; tail -n 12 /var/log/postgresql/* /var/log/redis/*`)
				t.Logf("%s:\n%s", host, out)
			}
		}
	})
}

// mustFail runs a script, and checks that it fails and prints each of the texts.
func (s labCluster) mustFail(t *testing.T, host, script string, texts ...string) {
	t.Helper()
	out, err := s.try(host, "timeout", "600", "sh", "-euc", inSrv+script)
	t.Logf("%s: %s", host, out)
	for _, text := range texts {
		if err == nil || !strings.Contains(strings.Join(strings.Fields(out), " "), text) {
			t.Fatalf("%s: got %v; want a failure that mentions %q", script, err, text)
		}
	}
}
