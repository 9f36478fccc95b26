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

// What a person's shell may have, and what nobody but the agent's own environment may change.
var strange = []string{"FERRYMAN_DATA_DIR=/nowhere", "FERRYMAN_NONSENSE=1"}

// with runs a program with more in its environment.
func with(t *testing.T, env []string, program string, args ...string) (string, bool) {
	t.Helper()
	return run(t, "env", append(append(env, program), args...)...)
}

// member is a node of one whose Redis systemd runs, and whose data directory is not the default.
type member struct{ db, before string }

const redisDropIn = "/etc/systemd/system/redis-server.service.d/60-ferryman.conf"

// newMember founds it on a host that has the packages of ferryman and Redis.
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
	m.leads(t)
}

// leads waits until the node is the primary, and the guard is of the agent's version.
func (m *member) leads(t *testing.T) {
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

// arm has the guard hold a lease that nobody renews. An agent that starts would end it.
func (m *member) arm(t *testing.T) {
	t.Helper()
	st := askGuard(t, `{"op":"check"}`)
	askGuard(t, fmt.Sprintf(`{"op":"arm","epoch":%d,"deadline":%d}`, st.Epoch+1, guard.Boottime()+10*time.Minute))
}

// refuses wants the removal refused while the agent's stop leaves the guard armed, and everything
// as before.
func (m *member) refuses(t *testing.T, program string, args ...string) {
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
	m.leads(t)
	m.kept(t, "after a removal that was refused")
	if got := strings.TrimSpace(must(t, "systemctl", "is-enabled", "ferryman")); got != "enabled" {
		t.Errorf("the agent at boot after a removal that was refused: got %s", got)
	}
}

// removed wants the package gone, and the database kept for the cluster.
func (m *member) removed(t *testing.T, program string, args ...string) {
	t.Helper()
	out, ok := with(t, strange, program, args...)
	if !ok || !strings.Contains(out, "still a member of its cluster") {
		t.Fatalf("%s: got %v\n%s", strings.Join(args, " "), ok, out)
	}
	exists(t, "/usr/bin/ferryman", false)
	m.kept(t, strings.Join(args, " "))
	if out, ok := run(t, "pgrep", "-af", "ferryman"); ok {
		t.Errorf("still there after %s: %s", strings.Join(args, " "), out)
	}
}

// kept wants the database's process as it was, and kept from any other start than the cluster's.
func (m *member) kept(t *testing.T, when string) {
	t.Helper()
	same(t, "the database "+when, property(t, "redis-server", "InvocationID"), m.db)
	exists(t, redisDropIn, true)
	exists(t, "/etc/polkit-1/rules.d/60-ferryman.rules", true)
	exists(t, "/srv/f/node-id", true)
	if got, _ := run(t, "systemctl", "is-enabled", "redis-server"); strings.TrimSpace(got) != "disabled" || property(t, "redis-server", "Restart") != "no" {
		t.Errorf("the database %s: %s at boot, Restart=%s; want it neither started at boot nor again", when, got, property(t, "redis-server", "Restart"))
	}
}

// freed wants the database's process as it was, and nothing of Ferryman's beside it.
func (m *member) freed(t *testing.T, when string) {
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

// TestRemovalOnAHost is a member whose database systemd runs: its package upgraded with a strange
// file of variables, removed, installed again and purged.
func TestRemovalOnAHost(t *testing.T) {
	onHost(t)
	first, next := packages(t, "first", "deb")[0], packages(t, "next", "deb")[0]
	apt(t, "install", "redis-server", first)
	// Lines that are no shell, and that the agent does not read.
	write(t, "/etc/default/ferryman", "; RESTART_ON_UPGRADE=false\nFERRYMAN_DATA_DIR=/data/f\nFERRYMAN_JOIN=n1:7440, n2:7440\nA=/etc/$X\nRESTART_ON_UPGRADE=\"true\"\n")
	m := newMember(t)
	exists(t, "/srv/f/node-id", true)

	agent := property(t, "ferryman", "MainPID")
	must(t, "dpkg", "--force-confold", "--install", next)
	m.leads(t)
	if now := property(t, "ferryman", "MainPID"); now == agent {
		t.Error("the upgrade with RESTART_ON_UPGRADE=\"true\" restarted no agent")
	}
	if out := must(t, "dpkg", "--audit"); out != "" {
		t.Errorf("after the upgrade: %s", out)
	}
	same(t, "the database after the upgrade", property(t, "redis-server", "InvocationID"), m.db)

	m.refuses(t, "dpkg", "--remove", "ferryman")
	if got := must(t, "dpkg-query", "-W", "-f", "${db:Status-Status}", "ferryman"); got != "installed" {
		t.Errorf("the package after a removal that was refused: got %q", got)
	}
	// Also where a person had stopped the agent.
	must(t, "systemctl", "stop", "ferryman")
	m.arm(t)
	m.refused(t, "dpkg", "--remove", "ferryman")

	// pacman and apk take the files away whatever the script ends with: then no database with
	// writes is left behind.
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

	// Installed again it goes on as the node that it was, by itself at the next boot.
	m.removed(t, "dpkg", "--remove", "ferryman")
	if out := must(t, "dpkg", "--force-confold", "--install", next); !strings.Contains(out, "the agent is down") {
		t.Errorf("installed again: got\n%s", out)
	}
	if got := strings.TrimSpace(must(t, "systemctl", "is-enabled", "ferryman")); got != "enabled" {
		t.Errorf("the agent at boot after it was installed again: got %s", got)
	}
	m.start(t)
	m.kept(t, "after it was installed again")

	// Nobody can tell whether it is a member: then it is.
	must(t, "sh", "-c", "echo 'nonsense: 1' >>/etc/ferryman/agent.yaml")
	m.removed(t, "dpkg", "--purge", "ferryman")
	exists(t, "/etc/ferryman/agent.yaml", false)
	exists(t, "/etc/systemd/system/multi-user.target.wants/ferryman.service", false)
	must(t, "dpkg", "--force-confold", "--install", next)
	m.removed(t, "dpkg", "--remove", "ferryman")

	// Forced, it goes.
	forced := []string{"FERRYMAN_PURGE=force"}
	if out, ok := with(t, forced, "dpkg", "--purge", "ferryman"); !ok {
		t.Fatalf("a forced purge: got\n%s", out)
	}
	m.freed(t, "a forced purge")

	// While it is installed, that enables the database again, and no guard of before ends it.
	must(t, "dpkg", "--force-confold", "--install", next)
	m.configure(t)
	must(t, "systemctl", "enable", "redis-server")
	must(t, "ferryman", "setup")
	m.start(t)
	m.kept(t, "after setup again")
	m.arm(t)
	if out, ok := with(t, forced, "dpkg", "--purge", "ferryman"); !ok {
		t.Fatalf("a forced purge: got\n%s", out)
	}
	m.freed(t, "a forced purge of what is installed")
	m.startsAtBoot(t)

	// One that left frees its database.
	must(t, "dpkg", "--force-confold", "--install", next)
	m.configure(t)
	must(t, "ferryman", "setup")
	m.leave(t)
	// As long as the drop-in cannot be removed, the database needs the program.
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
	m.freed(t, "the removal of a node that left")
	m.startsAtBoot(t)
}

// leave writes into the journal that the node left.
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

// removal upgrades and removes the agent's own rpm, whose scripts have arguments of their own.
func (f *fedora) removal(t *testing.T) {
	first, next := packages(t, "first", "rpm")[0], packages(t, "next", "rpm")[0]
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
	m.kept(t, "after the upgrade")

	m.refuses(t, "rpm", "--erase", "ferryman")
	must(t, "rpm", "--query", "ferryman")

	m.removed(t, "rpm", "--erase", "ferryman")
	exists(t, "/run/ferryman-restart-required", false)
	must(t, "rpm", "--install", first)
	must(t, "mv", "/etc/ferryman/agent.yaml.rpmsave", "/etc/ferryman/agent.yaml")
	must(t, "chgrp", "ferryman", "/etc/ferryman/agent.yaml")
	m.start(t)
	m.kept(t, "after it was installed again")

	must(t, "systemctl", "stop", "ferryman")
	m.leave(t)
	if out, ok := with(t, strange, "rpm", "--erase", "ferryman"); !ok || strings.Contains(out, "member of its cluster") {
		t.Errorf("rpm --erase of a node that left: got %v\n%s", ok, out)
	}
	m.freed(t, "the removal of a node that left")
	m.startsAtBoot(t)
	if _, err := os.Stat("/srv/f/node-id"); err != nil {
		t.Errorf("the node's data: %v", err)
	}
}
