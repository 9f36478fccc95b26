package packaging_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ferryman/agent/guard"
)

// strange holds variables that an operator's shell may have. They must not affect the package
// scripts.
var strange = []string{"FERRYMAN_DATA_DIR=/nowhere", "FERRYMAN_NONSENSE=1"}

// with runs a program with additional environment variables.
func with(t *testing.T, env []string, program string, args ...string) (string, bool) {
	t.Helper()
	return run(t, "env", append(append(env, program), args...)...)
}

// member is the node of a single-node cluster. Its Redis runs under systemd, and its data directory
// is not the default.
type member struct{ db, before string }

const redisDropIn = "/etc/systemd/system/redis-server.service.d/60-ferryman.conf"

// newMember bootstraps the cluster on a host with the Ferryman and Redis packages installed.
func newMember(t *testing.T) *member {
	t.Helper()
	m := &member{before: strings.TrimSpace(must(t, "systemctl", "is-enabled", "redis-server"))}
	m.configure(t)
	must(t, "ferryman", "setup")
	must(t, "systemctl", "stop", "redis-server")
	must(t, "runuser", "-u", "redis", "--", "ferryman", "init", "lab")
	must(t, "systemctl", "enable", "ferryman")
	m.start(t)
	must(t, "redis-cli", "set", "a", "1")
	m.db = property(t, "redis-server", "InvocationID")
	return m
}

func (m *member) configure(t *testing.T) {
	t.Helper()
	write(t, "/etc/ferryman/agent.yaml", "node: {name: n1, address: \"127.0.0.1:7440\"}\nsource: {file: /etc/ferryman/desired.yaml}\ndata_dir: /srv/f\n"+
		"database: {engine: redis, address: \"127.0.0.1:6379\", supervisor: systemd, unit: redis-server, data_dir: /var/lib/redis, health_listen: \"127.0.0.1:8008\"}\n")
	write(t, "/etc/ferryman/desired.yaml", "{\"NumberReplicas\": 1}\n")
	must(t, "chgrp", "ferryman", "/etc/ferryman/agent.yaml", "/etc/ferryman/desired.yaml")
}

func (m *member) start(t *testing.T) {
	t.Helper()
	must(t, "systemctl", "start", "ferryman")
	m.awaitPrimary(t)
}

// awaitPrimary waits until the node is the primary and the guard runs the agent's version.
func (m *member) awaitPrimary(t *testing.T) {
	t.Helper()
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	version := strings.TrimSpace(must(t, "ferryman", "version"))
	deadline := time.Now().Add(time.Minute)
	for {
		st, err := tellGuard(`{"op":"check"}`)
		if err == nil && st.Version == version {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the guard: got %+v, %v; want that of version %s", st, err, version)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// arm arms the guard with a lease that is never renewed. An agent would disarm it on startup.
func (m *member) arm(t *testing.T) {
	t.Helper()
	st := askGuard(t, `{"op":"check"}`)
	askGuard(t, fmt.Sprintf(`{"op":"arm","epoch":%d,"deadline":%d}`, st.Epoch+1, guard.Boottime()+10*time.Minute))
}

// expectRefused checks that the removal is refused and changes nothing while stopping the agent
// would leave the guard armed.
func (m *member) expectRefused(t *testing.T, program string, args ...string) {
	t.Helper()
	const dropIn = "/run/systemd/system/ferryman.service.d"
	must(t, "mkdir", "-p", dropIn)
	write(t, dropIn+"/lease.conf", "[Service]\nExecStopPost=/bin/sh -c \"echo '{\\\"armed\\\":true}' >/run/ferryman/guard/state.json\"\n")
	must(t, "systemctl", "daemon-reload")
	m.refused(t, program, args...)
	must(t, "rm", "-r", dropIn, "/run/ferryman/guard/state.json")
	must(t, "systemctl", "daemon-reload")
}

func (m *member) refused(t *testing.T, program string, args ...string) {
	t.Helper()
	out, ok := with(t, strange, program, args...)
	if ok || !strings.Contains(out, "not removed: this node is the primary") {
		t.Errorf("the removal under a lease that nobody took over: got %v\n%s", ok, out)
	}
	m.awaitPrimary(t)
	m.expectManaged(t, "after a removal that was refused")
	if got := strings.TrimSpace(must(t, "systemctl", "is-enabled", "ferryman")); got != "enabled" {
		t.Errorf("the agent at boot after a removal that was refused: got %s", got)
	}
}

// expectRemoved checks that the package is removed and that the database remains under the
// cluster's control.
func (m *member) expectRemoved(t *testing.T, program string, args ...string) {
	t.Helper()
	out, ok := with(t, strange, program, args...)
	if !ok || !strings.Contains(out, "still a member of its cluster") {
		t.Fatalf("%s: got %v\n%s", strings.Join(args, " "), ok, out)
	}
	exists(t, "/usr/bin/ferryman", false)
	m.expectManaged(t, strings.Join(args, " "))
	if out, ok := run(t, "pgrep", "-af", "ferryman"); ok {
		t.Errorf("still there after %s: %s", strings.Join(args, " "), out)
	}
}

// expectManaged checks that the database was not restarted, and that only the cluster can start it.
func (m *member) expectManaged(t *testing.T, when string) {
	t.Helper()
	same(t, "the database "+when, property(t, "redis-server", "InvocationID"), m.db)
	exists(t, redisDropIn, true)
	exists(t, "/etc/polkit-1/rules.d/60-ferryman.rules", true)
	exists(t, "/srv/f/node-id", true)
	if got, _ := run(t, "systemctl", "is-enabled", "redis-server"); strings.TrimSpace(got) != "disabled" || property(t, "redis-server", "Restart") != "no" {
		t.Errorf("the database %s: %s at boot, Restart=%s; want it neither started at boot nor again", when, got, property(t, "redis-server", "Restart"))
	}
}

// expectUnmanaged checks that the database was not restarted, and that nothing of Ferryman remains.
func (m *member) expectUnmanaged(t *testing.T, when string) {
	t.Helper()
	same(t, "the database "+when, property(t, "redis-server", "InvocationID"), m.db)
	if left, _ := filepath.Glob("/etc/systemd/system/*.d/60-ferryman.conf"); len(left) > 0 {
		t.Errorf("%s: left behind are %v", when, left)
	}
	exists(t, "/etc/polkit-1/rules.d/60-ferryman.rules", false)
	exists(t, "/etc/systemd/system/multi-user.target.wants/ferryman.service", false)
	if out, ok := run(t, "pgrep", "-af", "ferryman"); ok {
		t.Errorf("%s: still there is %s", when, out)
	}
}

// TestRemovalOnAHost upgrades, removes, reinstalls and purges the package on a member whose
// database runs under systemd. The upgrade runs with an unusual environment file.
func TestRemovalOnAHost(t *testing.T) {
	onHost(t)
	first, next := packages(t, "first", "deb")[0], packages(t, "next", "deb")[0]
	apt(t, "install", "redis-server", first)
	// These lines are not valid shell, and the agent does not read them.
	write(t, "/etc/default/ferryman", "; RESTART_ON_UPGRADE=false\nFERRYMAN_DATA_DIR=/data/f\nFERRYMAN_JOIN=n1:7440, n2:7440\nA=/etc/$X\nRESTART_ON_UPGRADE=\"true\"\n")
	m := newMember(t)
	exists(t, "/srv/f/node-id", true)

	agent := property(t, "ferryman", "MainPID")
	must(t, "dpkg", "--force-confold", "--install", next)
	m.awaitPrimary(t)
	if now := property(t, "ferryman", "MainPID"); now == agent {
		t.Error("the upgrade with RESTART_ON_UPGRADE=\"true\" restarted no agent")
	}
	if out := must(t, "dpkg", "--audit"); out != "" {
		t.Errorf("after the upgrade: %s", out)
	}
	same(t, "the database after the upgrade", property(t, "redis-server", "InvocationID"), m.db)

	m.expectRefused(t, "dpkg", "--remove", "ferryman")
	if got := must(t, "dpkg-query", "-W", "-f", "${db:Status-Status}", "ferryman"); got != "installed" {
		t.Errorf("the package after a removal that was refused: got %q", got)
	}
	// The removal is also refused if the operator has already stopped the agent.
	must(t, "systemctl", "stop", "ferryman")
	m.arm(t)
	m.refused(t, "dpkg", "--remove", "ferryman")

	// pacman and apk remove the files even if the script fails, so the script must leave no
	// writable database behind.
	must(t, "systemctl", "stop", "ferryman")
	m.arm(t)
	if out := must(t, "/var/lib/dpkg/info/ferryman.prerm", "0.1.2"); !strings.Contains(out, "redis-server.service is stopped") {
		t.Errorf("the removal where it cannot be refused: got\n%s", out)
	}
	if got := property(t, "redis-server", "ActiveState"); got != "inactive" {
		t.Errorf("the database of a primary whose package goes: got %s", got)
	}
	m.start(t)
	m.db = property(t, "redis-server", "InvocationID")

	// After reinstallation, the agent resumes as the same node and starts at the next boot.
	m.expectRemoved(t, "dpkg", "--remove", "ferryman")
	if out := must(t, "dpkg", "--force-confold", "--install", next); !strings.Contains(out, "the agent is down") {
		t.Errorf("installed again: got\n%s", out)
	}
	if got := strings.TrimSpace(must(t, "systemctl", "is-enabled", "ferryman")); got != "enabled" {
		t.Errorf("the agent at boot after it was installed again: got %s", got)
	}
	m.start(t)
	m.expectManaged(t, "after it was installed again")

	// With a broken configuration, the script cannot check membership and assumes that the host is
	// a member.
	must(t, "sh", "-c", "echo 'nonsense: 1' >>/etc/ferryman/agent.yaml")
	m.expectRemoved(t, "dpkg", "--purge", "ferryman")
	exists(t, "/etc/ferryman/agent.yaml", false)
	exists(t, "/etc/systemd/system/multi-user.target.wants/ferryman.service", false)
	must(t, "dpkg", "--force-confold", "--install", next)
	m.expectRemoved(t, "dpkg", "--remove", "ferryman")

	// A forced purge removes everything.
	forced := []string{"FERRYMAN_PURGE=force"}
	if out, ok := with(t, forced, "dpkg", "--purge", "ferryman"); !ok {
		t.Fatalf("a forced purge: got\n%s", out)
	}
	m.expectUnmanaged(t, "a forced purge")

	// A forced purge of the installed package re-enables the database's unit, and the old guard
	// does not kill the database.
	must(t, "dpkg", "--force-confold", "--install", next)
	m.configure(t)
	must(t, "systemctl", "enable", "redis-server")
	must(t, "ferryman", "setup")
	m.start(t)
	m.expectManaged(t, "after setup again")
	m.arm(t)
	if out, ok := with(t, forced, "dpkg", "--purge", "ferryman"); !ok {
		t.Fatalf("a forced purge: got\n%s", out)
	}
	m.expectUnmanaged(t, "a forced purge of the installed package")
	m.startsAtBoot(t)

	// Removal from a node that has left the cluster releases its database.
	must(t, "dpkg", "--force-confold", "--install", next)
	m.configure(t)
	must(t, "ferryman", "setup")
	m.leave(t)
	// If the files that setup wrote cannot be removed, the removal must fail, because the
	// database's unit still needs the ferryman binary.
	const rules = "/etc/polkit-1/rules.d/60-ferryman.rules"
	must(t, "sh", "-c", "rm "+rules+" && mkdir "+rules)
	if out, ok := run(t, "dpkg", "--remove", "ferryman"); ok {
		t.Errorf("the removal while what setup wrote cannot be removed: got\n%s", out)
	}
	exists(t, "/usr/bin/ferryman", true)
	exists(t, redisDropIn, true)
	must(t, "rmdir", rules)
	must(t, "systemctl", "enable", "ferryman")
	if out, ok := with(t, strange, "dpkg", "--remove", "ferryman"); !ok || strings.Contains(out, "member of its cluster") {
		t.Errorf("the removal of a node that left: got %v\n%s", ok, out)
	}
	m.expectUnmanaged(t, "the removal of a node that left")
	m.startsAtBoot(t)
}

// leave records in the journal that the node has left the cluster.
func (m *member) leave(t *testing.T) {
	t.Helper()
	must(t, "sed", "-i", `1s/^{/{"departed":"as this test says",/`, "/srv/f/journal.json")
}

func (m *member) startsAtBoot(t *testing.T) {
	t.Helper()
	if got := strings.TrimSpace(must(t, "systemctl", "is-enabled", "redis-server")); got != m.before {
		t.Errorf("the database at boot: got %s, before %s", got, m.before)
	}
}

// removal upgrades and removes Ferryman's RPM, whose scripts get different arguments than dpkg's.
func (f *fedora) removal(t *testing.T) {
	first, next := signedRPM(t, "first"), signedRPM(t, "next")
	must(t, "sh", "-c", "systemctl stop ferryman ferryman-guard redis-server && ferryman setup --remove && rm -rf /var/lib/redis/*")
	m := newMember(t)

	agent := property(t, "ferryman", "MainPID")
	out := must(t, "rpm", "--upgrade", next)
	if !strings.Contains(out, "the running agent was not restarted") || strings.Contains(out, "nothing was started") {
		t.Errorf("rpm --upgrade: got\n%s", out)
	}
	if got := must(t, "cat", "/run/ferryman-restart-required"); got != "0.1.2\n" {
		t.Errorf("what waits: got %q", got)
	}
	same(t, "the agent after the upgrade", property(t, "ferryman", "MainPID"), agent)
	m.expectManaged(t, "after the upgrade")

	m.expectRefused(t, "rpm", "--erase", "ferryman")
	must(t, "rpm", "--query", "ferryman")

	m.expectRemoved(t, "rpm", "--erase", "ferryman")
	exists(t, "/run/ferryman-restart-required", false)
	must(t, "rpm", "--install", first)
	must(t, "mv", "/etc/ferryman/agent.yaml.rpmsave", "/etc/ferryman/agent.yaml")
	must(t, "chgrp", "ferryman", "/etc/ferryman/agent.yaml")
	m.start(t)
	m.expectManaged(t, "after it was installed again")

	must(t, "systemctl", "stop", "ferryman")
	m.leave(t)
	if out, ok := with(t, strange, "rpm", "--erase", "ferryman"); !ok || strings.Contains(out, "member of its cluster") {
		t.Errorf("rpm --erase of a node that left: got %v\n%s", ok, out)
	}
	m.expectUnmanaged(t, "the removal of a node that left")
	m.startsAtBoot(t)
	if _, err := os.Stat("/srv/f/node-id"); err != nil {
		t.Errorf("the node's data: %v", err)
	}
}
