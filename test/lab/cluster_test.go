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
	"ferryman/internal/sandbox"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// serverFiles are what the api-server's host has.
var serverFiles = map[string]string{
	"/etc/ferryman/api-server.yaml": "{listen: \"10.78.0.2:7480\", file: /etc/ferryman/desired.yaml}\n",
	"/etc/ferryman/desired.yaml": fmt.Sprintf(`
cluster: orders
generation: 1
nodes: %d
database: {engine: redis, failover: {mode: automatic}}
`, len(labHosts)),
	"/etc/systemd/system/api-server.service": `
[Service]
ExecStart=/usr/bin/ferryman api-server --config /etc/ferryman/api-server.yaml
[Install]
WantedBy=multi-user.target
`,
}

// labHosts are those of this lab that are to be a cluster.
var labHosts = hostsOfLab()

func hostsOfLab() (out []string) {
	paths, _ := filepath.Glob("/run/lab/n[1-9]")
	for _, p := range paths {
		out = append(out, filepath.Base(p))
	}
	return out
}

// labCluster is a lab whose hosts are about to be a cluster.
type labCluster struct {
	wait     harness.Wait // used by await
	script   string
	instance string // of the cluster; empty for the default one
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
				t.Logf("the agent of %s ends with (%v):\n%s", h, err, out[max(0, len(out)-20000):])
			}
		}
	})
	return s
}

// lab says a command of scripts/lab/lab, and returns what it prints.
func (s labCluster) lab(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command(s.script, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("lab %s: %v: %s", strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out))
}

// try runs a command on a host.
func (s labCluster) try(host string, command ...string) (string, error) {
	out, err := exec.Command(s.script, append([]string{"exec", host}, command...)...).CombinedOutput()
	return string(out), err
}

// run runs lines of a shell on a host, as root.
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

// ferryman is what ferryman says to a command on a host, once a leader answers it.
func (s labCluster) ferryman(t *testing.T, host, command string) (out string) {
	t.Helper()
	harness.Fast.Until(t, host+": ferryman "+command, func() (err error) {
		if out, err = s.try(host, "sh", "-ec", "ferryman "+command); err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		if exit := (*exec.ExitError)(nil); errors.As(err, &exit) && exit.ExitCode() == 4 {
			t.Fatal(err) // the cluster refused it
		}
		return err
	})
	return strings.TrimSpace(out)
}

// put writes files on a host.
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

// addressOf is where a host is, as scripts/lab/lab has it.
func addressOf(host string) string { return "10.77.0.1" + strings.TrimPrefix(host, "n") }

// copy puts a file of this machine on a host.
func (s labCluster) copy(t *testing.T, host, to, from string) {
	t.Helper()
	if err := sandbox.CopyFile(filepath.Join(s.lab(t, "root", host), to), from); err != nil {
		t.Fatal(err)
	}
}

// deb is the package of ferryman.
func deb(t *testing.T) string {
	t.Helper()
	debs, err := filepath.Glob(filepath.Join(os.Getenv("LAB_PACKAGES"), "first", "*.deb"))
	if err != nil || len(debs) != 1 {
		t.Fatalf("LAB_PACKAGES: packages of ferryman: got %v, %v; want one: ARCHITECTURES=$(go env GOARCH) FORMATS=deb packaging/build DIRECTORY/first makes it", debs, err)
	}
	return debs[0]
}

const aptInstall = "DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "

// installAPIServer makes the host beside the others that of the api-server.
func (s labCluster) installAPIServer(t *testing.T, files map[string]string) {
	t.Helper()
	s.copy(t, "api", "/srv/ferryman.deb", deb(t))
	s.run(t, "api", aptInstall+"/srv/ferryman.deb >/dev/null 2>&1")
	s.put(t, "api", files)
}

const startServer = "systemctl daemon-reload && systemctl enable --now api-server"

// report is what the leader knows, from whichever agent answers.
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

// checkHealthy is what guarded says, of the version that the hosts happen to have.
func checkHealthy(r model.Report) error {
	if r.State.Accepted == nil {
		return errors.New("no document is accepted")
	}
	doc, p := r.State.Accepted.Document, r.State.Primary
	svc, _ := r.View.Nodes[p.Node].Status.Service(p.Slot)
	return harness.FailoverReady(harness.FailoverArmed(harness.Idle(doc, svc.Instance.Version), model.DefaultLeaseTTL, svc.Instance.SyncReplicas))(r)
}

// awaitNewPrimary waits until another node than that of before is the primary and
// takes writes.
func (s labCluster) awaitNewPrimary(t *testing.T, rec *harness.Recorder, before model.Report) model.Report {
	t.Helper()
	after := s.awaitWith(t, harness.Fast, "another primary", func(r model.Report) error {
		if r.State.Primary.Epoch == before.State.Primary.Epoch {
			return errors.New("the primary is still that of before")
		}
		return rec.WroteSince(r.State.Primary.Since)
	})
	if harness.PrimaryHost(after) == harness.PrimaryHost(before) {
		t.Errorf("the next primary is again %s\n%s", harness.PrimaryHost(after), harness.EventLog(after))
	}
	return after
}

// ports are those that hosts of a lab listen on.
var ports = []string{"7440", "6379", telemetryPort}

// checkIsolated asserts that nobody gets in from outside: of an attempt to connect to
// each port of a host nothing arrives, and nothing ever did. Every stage begins
// and ends with it.
func (s labCluster) checkIsolated(t *testing.T) {
	t.Helper()
	before := s.droppedPackets(t)
	// Each attempt is waited for until it is under way.
	out := s.run(t, "api", fmt.Sprintf(`exec timeout 10 bash -c 'for port in %s; do (exec 3<>/dev/tcp/%s/$port && echo "$port is open") 2>&1 & done
		while [ -n "$(jobs -r)" ] && [ $(ss -Htn state syn-sent | wc -l) -lt %d ]; do sleep 0.02; done; kill $(jobs -p) 2>/dev/null || true'`, strings.Join(ports, " "), labHosts[0], len(ports)))
	if out != "" {
		t.Errorf("%s answers outside: %s", labHosts[0], out)
	}
	if n := s.droppedPackets(t) - before; n < len(ports) {
		t.Errorf("of %d attempts to connect from outside %d packets were dropped: the rule does not stand", len(ports), n)
	}
}

func (s labCluster) droppedPackets(t *testing.T) int {
	t.Helper()
	n, err := strconv.Atoi(s.lab(t, "blocked")) // which fails if a connection was let in
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// reboot restarts a host calmly, and waits until it votes again and its database
// runs: as a replica, unless it is the primary's.
func (s labCluster) reboot(t *testing.T, before model.Report, host string) (seen model.Report, away time.Duration) {
	t.Helper()
	m, _ := before.State.Member(host)
	old, at := harness.StatusOf(t, before, host), time.Now()
	_, _ = s.try(host, "systemctl", "reboot") // which may end the command before it answers
	seen = s.awaitWith(t, harness.Fast, host+" votes again, with its database", func(r model.Report) error {
		n := r.View.Nodes[m.ID]
		if n.Status.BootID == old.BootID || !n.CaughtUp || r.View.Raft[m.ID] != model.Voter {
			return fmt.Errorf("its agent of boot %s has caught up: %v; it is a %s", n.Status.BootID, n.CaughtUp, r.View.Raft[m.ID])
		}
		if away == 0 {
			away = time.Since(at).Round(100 * time.Millisecond)
		}
		if db, _ := n.Status.Service("db"); !db.Unit.Active || db.Unit.StartID == old.Services[0].Unit.StartID || !db.Instance.Running {
			return fmt.Errorf("its database does not run: %s", db.Instance.Reason)
		}
		return nil
	})
	if db := seen.View.Nodes[m.ID].Status.Services[0].Instance; harness.PrimaryHost(seen) != host && (db.Role != model.RoleReplica || db.Writable) {
		t.Errorf("the database of %s came up as a %s that accepts writes: %v", host, db.Role, db.Writable)
	}
	return seen, away
}

// awaitRejoin waits until a host that was lost is whole again. It is a replica.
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

// slowestWriteSince is how long the slowest write took of those that were sent since.
func (s labCluster) slowestWriteSince(rec *harness.Recorder, at time.Time) (slowest time.Duration) {
	for _, w := range rec.Written() {
		if w.Outcome == harness.Acknowledged && w.Sent.After(at) {
			slowest = max(slowest, w.Answered.Sub(w.Sent))
		}
	}
	return slowest.Round(time.Millisecond)
}

// hostPath is where the test finds the files of a host, also of one that is off.
func hostPath(host, path string) string { return filepath.Join("/run/lab", host, "root", path) }

// without returns a copy of hosts that lacks host.
func without(hosts []string, host string) []string {
	return slices.DeleteFunc(slices.Clone(hosts), func(h string) bool { return h == host })
}

// awaitOutput waits until what a command of ferryman prints matches a pattern.
func (s labCluster) awaitOutput(t *testing.T, host, command, pattern string) {
	t.Helper()
	want := regexp.MustCompile(strings.ReplaceAll(pattern, " ", `\s+`)) // lines are wrapped
	harness.Slow.Until(t, fmt.Sprintf("ferryman %s says %q", command, pattern), func() error {
		if out, _ := s.try(host, "sh", "-c", "ferryman "+command); !want.MatchString(out) {
			return errors.New(out)
		}
		return nil
	})
}

// runUndoable runs a command on a host, and another that undoes it when the function that it returns
// is called, or else at the end of the scene.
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

// instanceOn is what the engine of a host says in a report.
func instanceOn(r model.Report, host string) model.Instance {
	m, _ := r.State.Member(host)
	db, _ := r.View.Nodes[m.ID].Status.Service(r.State.Primary.Slot)
	return db.Instance
}

// eventsBetween are the texts of the events that a later report has and an earlier one has not.
func eventsBetween(before, after model.Report) string {
	last := before.State.Events[len(before.State.Events)-1].Seq
	after.State.Events = slices.DeleteFunc(slices.Clone(after.State.Events), func(e model.Event) bool {
		return e.Seq <= last
	})
	return harness.EventLog(after)
}

// unitProperty is one of a unit.
func (s labCluster) unitProperty(t *testing.T, host, unit, name string) string {
	t.Helper()
	return s.run(t, host, "systemctl show --value --property="+name+" "+unit)
}

// checkNoSystemdRestart asserts that systemd has started a unit only when it was told
// to. Its own count of that begins anew when it is told to.
func (s labCluster) checkNoSystemdRestart(t *testing.T, host, unit string) {
	t.Helper()
	if out := s.run(t, host, "journalctl --no-pager --output=cat --unit="+unit+" | grep 'Scheduled restart job' || true"); out != "" {
		t.Errorf("systemd started %s of %s by itself: %s", unit, host, out)
	}
}

// rebootAndAwaitBoot restarts a host, and waits until its boot is over: then the lab notes
// its first process. No command is run on it meanwhile, as some hang in a host
// that is about to end.
func (s labCluster) rebootAndAwaitBoot(t *testing.T, host string) {
	t.Helper()
	first := func() string {
		pid, _ := os.ReadFile(filepath.Join("/run/lab", host, "leader"))
		return string(pid)
	}
	before := first()
	_, _ = s.try(host, "systemctl", "reboot") // which may end the command before it answers
	harness.Fast.Until(t, host+" has booted again", func() error {
		if now := first(); now == "" || now == before {
			return errors.New("it has not")
		}
		return nil
	})
}

// rebootAll reboots hosts at the same time. No command may enter a host that is shutting down,
// because its last process would wait for that command forever.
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

// mustFail runs a script that must fail, and print each of the texts.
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
