//go:build lab

// Package lab tests Ferryman on hosts with systemd, which scripts/lab/lab boots. The tests run in
// the network of those hosts, but outside them. Start them with scripts/lab/test.
package lab

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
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

// hostFiles are what a person writes on each host of a database, beside the
// packages: as docs/start/install.md has it. NAME and ADDRESS are the host's.
var hostFiles = map[string]string{
	"/etc/ferryman/agent.yaml": `node: {name: NAME, address: "NAME:7440"}
join: ["n1:7440", "n2:7440", "n3:7440"]
source: {url: "http://api:7480"}
database: {engine: redis, address: "ADDRESS:6379", data_dir: /var/lib/redis, password_file: /etc/ferryman/password, supervisor: systemd, unit: redis-server.service}
`,
	"/etc/ferryman/password": harness.Password + "\n", // without one, Redis lets in nobody from another host
}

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

// writeScenario is one of the scenes that follow each other on the same hosts, before the eyes
// of the same client.
type writeScenario struct {
	name string
	run  func(*testing.T, *harness.Recorder)
}

// runWriteScenarios has scenes follow each other until one fails, and judges what was written
// in all of them.
func (s labCluster) runWriteScenarios(t *testing.T, rec *harness.Recorder, scenarios []writeScenario) {
	t.Helper()
	for _, one := range scenarios {
		if !t.Run(one.name, func(t *testing.T) { one.run(t, rec) }) {
			return
		}
	}
	rec.Verify(t, s.awaitHealthy(t), harness.AuthRedis{})
}

// installAPIServer makes the host beside the others that of the api-server.
func (s labCluster) installAPIServer(t *testing.T, files map[string]string) {
	t.Helper()
	s.copy(t, "api", "/srv/ferryman.deb", deb(t))
	s.run(t, "api", aptInstall+"/srv/ferryman.deb >/dev/null 2>&1")
	s.put(t, "api", files)
}

const startServer = "systemctl daemon-reload && systemctl enable --now api-server"

// installStopped installs Debian's packages of Redis, and has nothing of it run.
func installStopped(packages string) string {
	return aptInstall + packages + " && systemctl stop redis-server && rm -f /var/lib/redis/*"
}

// installRedisCluster makes hosts a cluster, one after the other, as a person does, and says
// how long that took until they vote. Redis is how they come by their databases.
func (s labCluster) installRedisCluster(t *testing.T, redis string, files map[string]string) {
	t.Helper()
	var databases sync.WaitGroup
	for _, h := range labHosts {
		databases.Go(func() {
			if out, err := s.try(h, "sh", "-euc", redis); err != nil {
				t.Errorf("%s: %v: %s", h, err, out)
			}
		})
	}
	databases.Wait()
	file, began := deb(t), map[string]time.Time{}
	voted := s.watchVoters(t)
	for _, h := range labHosts {
		s.copy(t, h, "/srv/ferryman.deb", file)
		token := ""
		if h != labHosts[0] {
			token = s.run(t, labHosts[0], "timeout 30 sh -c 'until ferryman certs token 2>/dev/null; do sleep 0.1; done'") // it elects itself first
		}
		began[h] = time.Now()
		s.run(t, h, aptInstall+"/srv/ferryman.deb >/dev/null 2>&1")
		s.put(t, h, files)
		s.run(t, h, `chgrp -R ferryman /etc/ferryman; chmod -R go-w /etc/ferryman
			ferryman setup >/dev/null`)
		if token == "" {
			s.run(t, h, "runuser -u redis -- ferryman init orders && systemctl enable --now ferryman")
		} else {
			s.run(t, h, "echo '"+token+"' | runuser -u redis -- ferryman join && systemctl enable --now ferryman")
		}
	}
	votes := voted()
	for _, h := range labHosts {
		t.Logf("%s votes %s after its apt install began", h, votes[h].Sub(began[h]).Round(10*time.Millisecond))
	}
	last := slices.MaxFunc(slices.Collect(maps.Values(votes)), time.Time.Compare)
	t.Logf("all %d vote %s after the first apt install began", len(votes), last.Sub(began[labHosts[0]]).Round(10*time.Millisecond))
}

// bootstrapRedis makes all hosts a cluster with an api-server.
func (s labCluster) bootstrapRedis(t *testing.T) {
	t.Helper()
	s.installAPIServer(t, serverFiles)
	s.run(t, "api", startServer)
	s.installRedisCluster(t, installStopped("redis-server"), hostFiles)
}

// watchVoters sees who votes and has caught up. What it returns waits until all do.
func (s labCluster) watchVoters(t *testing.T) func() map[string]time.Time {
	t.Helper()
	votes, all := map[string]time.Time{}, make(chan struct{})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	go func() {
		defer close(all)
		for ; len(votes) < len(labHosts) && ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			r, err := s.report(ctx)
			if err != nil {
				continue
			}
			for id, m := range r.State.Members {
				if _, known := votes[m.Name]; !known && r.View.Raft[id] == model.Voter && r.View.Nodes[id].CaughtUp {
					votes[m.Name] = time.Now()
				}
			}
		}
	}()
	return func() map[string]time.Time {
		<-all
		cancel()
		if len(votes) < len(labHosts) {
			t.Fatalf("only these vote: %v", votes)
		}
		return votes
	}
}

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

// Hosts with Debian's Redis under systemd become a cluster, and keep what
// they acknowledged while hosts are restarted, lost and cut off.
func TestRedisSurvivesHostFailures(t *testing.T) {
	s := newLabCluster(t)
	began := time.Now()
	s.bootstrapRedis(t)
	s.awaitHealthy(t)
	t.Logf("%d hosts are a cluster after %s", len(labHosts), time.Since(began).Round(100*time.Millisecond))
	rec := harness.StartRecorder(t, s.report, "a", harness.Acknowledged, harness.OpenAuthRedis)
	s.enableMonitoring(t)
	s.runWriteScenarios(t, rec, []writeScenario{
		{"reboot", s.rebootReplica},
		{"reboot of the primary's host", s.rebootPrimary},
		{"reboot of the primary's host, which nobody relieves", s.rebootPrimaryWithoutCandidate},
		{"kill", s.powerOffPrimary},
		{"cut", s.partitionPrimary},
		{"no api-server", s.loseAPIServer},
		{"a unit that may come up with writes", s.warnAboutWritableUnit},
		{"databases are killed", s.killDatabases},
		{"a database that is started by hand", s.startOldPrimaryByHand},
		{"bundles", s.checkDebugBundles},
	})
}

// rebootReplica restarts the host of a replica. Its primary goes on.
func (s labCluster) rebootReplica(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	at := time.Now()
	host := harness.Replicas(before)[0]
	_, away := s.reboot(t, before, host)
	after := s.awaitHealthy(t)
	if got, want := after.State.Primary.Epoch, before.State.Primary.Epoch; got != want {
		t.Errorf("the restart of a replica's host led to epoch %d after %d\n%s", got, want, harness.EventLog(after))
	}
	t.Logf("%s voted again after %s; the longest time without a write was %s", host, away, s.gapSince(rec, at))
}

// rebootPrimary restarts the primary's host, which hands over first.
func (s labCluster) rebootPrimary(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	at := time.Now()
	host := harness.PrimaryHost(before)
	after, away := s.reboot(t, before, host)
	if got, want := after.State.Primary.Epoch, before.State.Primary.Epoch+1; got != want || harness.PrimaryHost(after) == host {
		t.Errorf("%s is the primary of epoch %d; want another than %s, of epoch %d\n%s", harness.PrimaryHost(after), got, host, want, harness.EventLog(after))
	}
	s.awaitRejoin(t, host, after)
	ends := s.run(t, host, "journalctl --no-pager --output=cat --boot=-1 --unit=ferryman --unit=ferryman-guard --unit=redis-server --grep='^Stopped '")
	if agent := strings.LastIndex(ends, "ferryman.service"); agent < 0 || agent > strings.LastIndex(ends, "ferryman-guard.service") || agent > strings.LastIndex(ends, "redis-server.service") {
		t.Errorf("want the agent to be stopped before its guard and its database, which it hands over with; got\n%s", ends)
	}
	t.Logf("%s after %s, which voted again after %s, and was whole after %s; no write was acknowledged for %s", harness.PrimaryHost(after), host, away,
		time.Since(at).Round(100*time.Millisecond), s.gapSince(rec, at))
}

// rebootPrimaryWithoutCandidate restarts the primary's host while the units of the others
// would come up with writes, so that none of them can take its place. It is kept
// for it, and is the primary of the same epoch when it is back.
func (s labCluster) rebootPrimaryWithoutCandidate(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	for _, other := range harness.Replicas(before) {
		s.overrideUnit(t, other)
	}
	s.awaitWith(t, harness.Fast, "nobody can take its place", func(r model.Report) error {
		for _, other := range harness.Replicas(before) {
			if why, known := unfitReason(t, r, other); !known || why == "" {
				return fmt.Errorf("%s can, or has not answered", other)
			}
		}
		return nil
	})
	at := time.Now()
	seen, away := s.reboot(t, before, host)
	back := time.Now()
	harness.Fast.Until(t, "writes go on", func() error { return rec.WroteSince(back) })
	if got, want := seen.State.Primary.Epoch, before.State.Primary.Epoch; got != want || harness.PrimaryHost(seen) != host {
		t.Errorf("%s is the primary of epoch %d; want %s again, of epoch %d\n%s", harness.PrimaryHost(seen), got, host, want, harness.EventLog(seen))
	}
	t.Logf("%s voted again after %s; no write was acknowledged for %s", host, away, s.gapSince(rec, at))
	for _, other := range harness.Replicas(before) {
		s.restoreUnit(t, other)
	}
	s.awaitWith(t, harness.Fast, "each of them can take its place", func(r model.Report) error {
		for _, other := range harness.Replicas(before) {
			if why, known := unfitReason(t, r, other); !known || why != "" {
				return fmt.Errorf("%s cannot, or has not answered: %s", other, why)
			}
		}
		return nil
	})
	harness.Fast.Until(t, "what its lease was for may still last", func() error {
		if out := s.ferryman(t, host, "status"); !strings.Contains(out, "an earlier lease of 15m0s has not expired") {
			return errors.New(out)
		}
		return nil
	})
	s.ferryman(t, host, "switchover") // which ends that
	s.awaitHealthy(t)
}

// unfitReason says why a host's database cannot become the primary for its unit: ""
// where it can. It is not known while its agent has just begun.
func unfitReason(t *testing.T, r model.Report, host string) (why string, known bool) {
	t.Helper()
	db, known := harness.StatusOf(t, r, host).Service("db")
	return db.Unit.Unfit, known
}

// overrideUnit is a unit that starts the database with Debian's configuration, which
// accepts writes, as a person may have it.
func (s labCluster) overrideUnit(t *testing.T, host string) {
	t.Helper()
	s.run(t, host, `cd /etc/systemd/system/redis-server.service.d
		printf '[Service]\nExecStart=\nExecStart=/usr/bin/redis-server /etc/redis/redis.conf\nRestart=always\n' >99-mine.conf; systemctl daemon-reload`)
}

// restoreUnit is what setup made of it.
func (s labCluster) restoreUnit(t *testing.T, host string) {
	t.Helper()
	s.run(t, host, "rm /etc/systemd/system/redis-server.service.d/99-mine.conf; systemctl daemon-reload")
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

// powerOffPrimary takes the power from the primary's host, and gives it back.
func (s labCluster) powerOffPrimary(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	at := time.Now()
	s.lab(t, "kill", host)
	after := s.awaitNewPrimary(t, rec, before)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	s.awaitReportedDown(t, host)
	s.lab(t, "start", host)
	s.awaitRejoin(t, host, after)
}

// partitionPrimary cuts the primary's host off from all, but for the client that writes
// to each of them.
func (s labCluster) partitionPrimary(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.PrimaryHost(before)
	at := time.Now()
	for _, other := range append(harness.Replicas(before), "api") {
		s.lab(t, "cut", host, other)
	}
	after := s.awaitNewPrimary(t, rec, before)
	t.Logf("%s after %s: no write was acknowledged for %s", harness.PrimaryHost(after), host, s.gapSince(rec, at))
	s.awaitReadyz(t, host, http.StatusServiceUnavailable, "[+]agent ok", "[+]member ok", "[-]caught-up failed: no Raft leader is known", "[-]database failed")
	s.awaitReportedDown(t, host)
	if n := s.lab(t, "heal"); n == "0" {
		t.Error("the cut met no packet")
	}
	s.awaitReady(t, host)
	s.awaitRejoin(t, host, after)
}

// awaitRejoin waits until a host that was lost is whole again. It is a replica.
func (s labCluster) awaitRejoin(t *testing.T, host string, since model.Report) {
	t.Helper()
	r := s.awaitHealthy(t)
	if got, want := r.State.Primary.Epoch, since.State.Primary.Epoch; got != want || harness.PrimaryHost(r) == host {
		t.Errorf("with %s back, %s is the primary of epoch %d; it was epoch %d\n%s", host, harness.PrimaryHost(r), got, want, harness.EventLog(r))
	}
}

// loseAPIServer loses the api-server: its process, then its network, then all of
// it. The cluster does not care, and says how long it was not told anything.
func (s labCluster) loseAPIServer(t *testing.T, rec *harness.Recorder) {
	before := s.awaitHealthy(t)
	at := time.Now()
	s.run(t, "api", "systemctl kill --signal=KILL api-server") // after a calm stop the leader asks again within half a minute only
	s.awaitFetchFailure(t, time.Now())
	again := time.Now()
	s.run(t, "api", "systemctl reset-failed api-server; systemctl start api-server")
	s.awaitFetch(t, again)
	s.lab(t, "cut", "api")
	time.Sleep(model.DefaultLeaseTTL.Std())
	s.lab(t, "kill", "api")
	time.Sleep(model.DefaultLeaseTTL.Std())
	after := s.awaitHealthy(t)
	if got, want := after.State.Primary.Epoch, before.State.Primary.Epoch; got != want {
		t.Errorf("without the api-server it is epoch %d after %d\n%s", got, want, harness.EventLog(after))
	}
	rec.AwaitWrite(t)
	t.Logf("the longest time without a write was %s", s.gapSince(rec, at))
	s.lab(t, "heal")
	s.lab(t, "start", "api")
}

// warnAboutWritableUnit has a replica's unit come up with writes. The agent notices, and the
// cluster does not care.
func (s labCluster) warnAboutWritableUnit(t *testing.T, _ *harness.Recorder) {
	before := s.awaitHealthy(t)
	host := harness.Replicas(before)[0]
	s.overrideUnit(t, host)
	harness.Fast.Until(t, "it is a problem, and on the screen", func() error {
		out := s.ferryman(t, host, "status")
		if !strings.Contains(out, "instead of `ferryman database`") || !strings.Contains(out, "sudo ferryman setup") {
			return errors.New(out)
		}
		return nil
	})
	s.restoreUnit(t, host)
	harness.Fast.Until(t, "it is no problem any more", func() error {
		if out := s.ferryman(t, host, "status"); strings.Contains(out, "ferryman setup") {
			return errors.New(out)
		}
		return nil
	})
	if after := s.awaitHealthy(t); after.State.Primary.Epoch != before.State.Primary.Epoch {
		t.Errorf("a replica's unit led to epoch %d after %d\n%s", after.State.Primary.Epoch, before.State.Primary.Epoch, harness.EventLog(after))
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
