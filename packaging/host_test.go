package packaging_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ferryman/agent/guard"
)

// onHost skips the test unless it runs as root on a disposable host from scripts/lab/host.
func onHost(t *testing.T) {
	t.Helper()
	if os.Getenv("LAB_HOST") == "" {
		t.Skip("this installs packages on its host; scripts/lab/test runs it on one of its own")
	}
}

// confold makes dpkg keep the operator's version of a file that the package has also changed.
const confold = "-oDpkg::Options::=--force-confold"

// apt runs apt-get without a terminal.
func apt(t *testing.T, args ...string) string {
	t.Helper()
	out := must(t, "env", append([]string{"DEBIAN_FRONTEND=noninteractive", "apt-get", "-y", "-q", "--no-install-recommends"}, args...)...)
	return out
}

func write(t *testing.T, path, content string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(content), 0o640); err != nil {
		t.Fatal(err)
	}
}

func exists(t *testing.T, path string, want bool) {
	t.Helper()
	if _, err := os.Lstat(path); (err == nil) != want {
		t.Errorf("%s is there: got %v, want %v", path, err == nil, want)
	}
}

// eventually waits until a command's output contains want.
func eventually(t *testing.T, want, program string, args ...string) string {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for {
		out, _ := run(t, program, args...)
		if strings.Contains(out, want) {
			return out
		}
		if time.Now().After(deadline) {
			status, _ := run(t, "systemctl", "--no-pager", "--lines=40", "--full", "status", "ferryman", "ferryman-guard", "redis-server")
			t.Fatalf("%s %s: %q does not come; at last:\n%s\n%s", program, strings.Join(args, " "), want, out, status)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func property(t *testing.T, unit, name string) string {
	t.Helper()
	return strings.TrimSpace(must(t, "systemctl", "show", "--value", "--property="+name, unit))
}

// same checks that a process has not been restarted.
func same(t *testing.T, what, got, want string) {
	t.Helper()
	if got != want || got == "" || got == "0" {
		t.Errorf("%s: got process %q, want %q as before", what, got, want)
	}
}

func demodb(t *testing.T) string {
	t.Helper()
	return strings.TrimSpace(must(t, "pgrep", "-f", "demodb serve"))
}

// TestPackageOnAHost covers the package's life cycle: installation, setup, upgrade and downgrade
// while the agent runs, removal, reinstallation and purge.
func TestPackageOnAHost(t *testing.T) {
	onHost(t)
	first, next := packages(t, "first", "deb")[0], packages(t, "next", "deb")[0]
	config := "/etc/ferryman/agent.yaml"

	out := apt(t, "install", first)
	if !strings.Contains(out, "nothing was started") {
		t.Errorf("the first installation does not say what comes next:\n%s", out)
	}
	for path, want := range map[string]string{
		config: "root:ferryman 640", "/etc/ferryman/agent.d": "root:ferryman 750", "/usr/bin/ferryman": "root:root 755", "/var/lib/ferryman": "ferryman:ferryman 750",
	} {
		if got := strings.TrimSpace(must(t, "stat", "-c", "%U:%G %a", path)); got != want {
			t.Errorf("%s: got %s, want %s", path, got, want)
		}
	}
	if active, _ := run(t, "systemctl", "is-active", "ferryman"); strings.TrimSpace(active) != "inactive" {
		t.Errorf("the agent after the installation: got %s, want it inactive", active)
	}
	if got := strings.TrimSpace(must(t, "ferryman", "version")); got != "0.1.1" {
		t.Errorf("version: got %s, want 0.1.1", got)
	}

	// A single-node cluster whose database is a child process of the agent.
	edited := "# edited by hand\nnode: {name: n1, address: \"127.0.0.1:7440\"}\nsource: {file: /etc/ferryman/desired.yaml}\n" +
		"database: {engine: demodb, address: \"127.0.0.1:7500\", sync_replicas: 0}\n"
	write(t, config, edited)
	write(t, "/etc/ferryman/desired.yaml", "{\"NumberReplicas\": 1}\n")
	must(t, "chgrp", "ferryman", config, "/etc/ferryman/desired.yaml")

	// An agent that is waiting for its first certificate also survives an upgrade.
	write(t, "/etc/ferryman/agent.d/join.yaml", "data_dir: /var/lib/ferryman/new\njoin: [\"127.0.0.1:1\"]\njoin_token_file: /etc/ferryman/agent.d/token\n")
	write(t, "/etc/ferryman/agent.d/token", "fm1.0123456789abcdef."+strings.Repeat("A", 43)+"."+strings.Repeat("A", 43)+"\n")
	must(t, "chgrp", "-R", "ferryman", "/etc/ferryman/agent.d")
	must(t, "systemctl", "--no-block", "start", "ferryman")
	eventually(t, "waiting for a certificate", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	if out := must(t, "/var/lib/dpkg/info/ferryman.postinst", "configure", "0.1.0"); !strings.Contains(out, "the running agent was not restarted") {
		t.Errorf("the upgrade under an agent without a certificate: got\n%s", out)
	}
	must(t, "systemctl", "stop", "ferryman")
	must(t, "sh", "-c", "rm /etc/ferryman/agent.d/*")

	must(t, "runuser", "-u", "ferryman", "--", "ferryman", "init", "lab")
	began := time.Now()
	must(t, "systemctl", "enable", "--now", "ferryman")
	eventually(t, "primary", "ferryman", "nodes")
	t.Logf("from systemctl start to a primary: %v", time.Since(began).Round(time.Millisecond))
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	if got := property(t, "ferryman", "User"); got != "ferryman" {
		t.Errorf("the agent's user: got %q", got)
	}
	db := demodb(t)

	// The watchdog kills a hung agent, but not its database.
	if err := os.MkdirAll("/run/systemd/system/ferryman.service.d", 0o755); err != nil {
		t.Fatal(err)
	}
	write(t, "/run/systemd/system/ferryman.service.d/watchdog.conf", "[Service]\nWatchdogSec=1s\n")
	must(t, "systemctl", "daemon-reload")
	must(t, "systemctl", "restart", "ferryman")
	agent := property(t, "ferryman", "MainPID")
	must(t, "kill", "-STOP", agent)
	eventually(t, "watchdog", "systemctl", "show", "--value", "--property=Result", "ferryman")
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	same(t, "the database after the watchdog", demodb(t), db)
	must(t, "rm", "-r", "/run/systemd/system/ferryman.service.d")
	must(t, "systemctl", "daemon-reload")
	must(t, "systemctl", "restart", "ferryman")

	// An agent that exits unexpectedly is restarted, whatever its exit status. After `ferryman
	// stop` it stays down, and the unit does not count as failed.
	agent = property(t, "ferryman", "MainPID")
	must(t, "kill", "-TERM", agent)
	eventually(t, "1", "systemctl", "show", "--value", "--property=NRestarts", "ferryman")
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	must(t, "ferryman", "stop")
	eventually(t, "inactive", "systemctl", "show", "--value", "--property=ActiveState", "ferryman")
	if got := property(t, "ferryman", "ExecMainStatus"); got != "79" {
		t.Errorf("the agent after `ferryman stop`: got status %s, want 79", got)
	}
	time.Sleep(time.Second) // twice RestartSec
	if got := property(t, "ferryman", "ActiveState"); got != "inactive" {
		t.Errorf("the agent after `ferryman stop`: got %s, want that it stays down", got)
	}
	must(t, "systemctl", "start", "ferryman")
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	same(t, "the database after the stops", demodb(t), db)

	// A package upgrade does not restart the agent, and says that a restart is pending.
	agent = property(t, "ferryman", "MainPID")
	out = apt(t, confold, "install", next)
	if !strings.Contains(out, "the running agent was not restarted") {
		t.Errorf("the upgrade does not say that the restart waits:\n%s", out)
	}
	same(t, "the agent after the upgrade", property(t, "ferryman", "MainPID"), agent)
	if got := must(t, "cat", "/run/ferryman-restart-required"); got != "0.1.2\n" {
		t.Errorf("what waits: got %q", got)
	}
	eventually(t, "agent version 0.1.2 is installed but 0.1.1 is still running; increase agent.restartGeneration", "ferryman", "status")
	if got := must(t, "cat", config); got != edited {
		t.Errorf("the edited configuration after the upgrade: got %q", got)
	}
	must(t, "systemctl", "restart", "ferryman")
	exists(t, "/run/ferryman-restart-required", false)
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	same(t, "the database after the new agent's start", demodb(t), db)

	// A downgrade with RESTART_ON_UPGRADE restarts the agent immediately.
	write(t, "/etc/default/ferryman", "RESTART_ON_UPGRADE=true\n")
	agent = property(t, "ferryman", "MainPID")
	apt(t, confold, "install", "--allow-downgrades", first)
	if now := property(t, "ferryman", "MainPID"); now == agent || now == "0" {
		t.Errorf("the agent after the downgrade with RESTART_ON_UPGRADE: got process %s, before %s", now, agent)
	}
	exists(t, "/run/ferryman-restart-required", false)
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	same(t, "the database after the downgrade", demodb(t), db)

	// Removing the package stops only the agent.
	out = apt(t, "remove", "ferryman")
	if !strings.Contains(out, "still a member of its cluster") {
		t.Errorf("the removal does not say that the node is a member:\n%s", out)
	}
	same(t, "the database after the removal", demodb(t), db)
	exists(t, "/usr/bin/ferryman", false)
	exists(t, "/var/lib/ferryman/node-id", true)
	if got := must(t, "cat", config); got != edited {
		t.Errorf("the edited configuration after the removal: got %q", got)
	}

	// After reinstallation, the agent resumes as the same node.
	apt(t, "install", first)
	must(t, "systemctl", "enable", "--now", "ferryman")
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	same(t, "the database after it was installed again", demodb(t), db)

	// A purge keeps a member's data unless it is forced.
	out = apt(t, "purge", "ferryman")
	if !strings.Contains(out, "/var/lib/ferryman and what") {
		t.Errorf("the purge does not say what it keeps:\n%s", out)
	}
	exists(t, "/var/lib/ferryman/node-id", true)
	exists(t, config, false)
	must(t, "kill", "-9", demodb(t))
	apt(t, "install", first)
	if err := os.Setenv("FERRYMAN_PURGE", "force"); err != nil {
		t.Fatal(err)
	}
	apt(t, "purge", "ferryman")
	for _, path := range []string{"/var/lib/ferryman", "/etc/ferryman", "/etc/default/ferryman", "/run/ferryman-restart-required"} {
		exists(t, path, false)
	}
	if err := os.Unsetenv("FERRYMAN_PURGE"); err != nil {
		t.Fatal(err)
	}

	// A node that has left its cluster is not restarted in a loop, and a purge deletes its data
	// without a warning.
	apt(t, "install", first)
	write(t, config, edited)
	write(t, "/etc/ferryman/desired.yaml", "{\"NumberReplicas\": 1}\n")
	must(t, "chgrp", "ferryman", config, "/etc/ferryman/desired.yaml")
	must(t, "runuser", "-u", "ferryman", "--", "ferryman", "init", "lab")
	must(t, "systemctl", "start", "ferryman")
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	must(t, "systemctl", "stop", "ferryman")
	must(t, "kill", "-9", demodb(t))
	must(t, "sed", "-i", `1s/^{/{"departed":"as this test says",/`, "/var/lib/ferryman/journal.json")
	must(t, "systemctl", "start", "ferryman")
	eventually(t, "inactive", "systemctl", "show", "--value", "--property=ActiveState", "ferryman")
	if got := property(t, "ferryman", "NRestarts"); got != "0" {
		t.Errorf("the agent of a node that left: started again %s times", got)
	}
	const key = "/etc/ferryman/backup/offsite/encryption-key"
	must(t, "install", "-D", config, key)
	if out = apt(t, "purge", "ferryman"); strings.Contains(out, "member of its cluster") || !strings.Contains(out, key) {
		t.Errorf("the purge of a node that left: got\n%s", out)
	}
	if left := strings.TrimSpace(must(t, "find", "/etc/ferryman", "-type", "f")); left != key {
		t.Errorf("the purge has left %q, want %s", left, key)
	}
	must(t, "rm", "-r", "/etc/ferryman")
	exists(t, "/var/lib/ferryman", false)
}

// redisCommand sends a command to the local Redis server and returns the reply.
func redisCommand(t *testing.T, args ...string) string {
	t.Helper()
	out, _ := run(t, "redis-cli", append([]string{"-p", "6379"}, args...)...)
	return strings.TrimSpace(out)
}

// askGuard sends one request to the guard's unit.
func askGuard(t *testing.T, request string) guard.Status {
	t.Helper()
	st, err := tellGuard(request)
	if err != nil {
		t.Fatalf("the guard, asked %s: got %+v, %v", request, st, err)
	}
	return st
}

func tellGuard(request string) (guard.Status, error) {
	var reply struct {
		guard.Status
		Error string
	}
	conn, err := net.Dial("unix", "/run/ferryman/guard/guard.sock")
	if err != nil {
		return reply.Status, err
	}
	defer conn.Close()
	if _, err = fmt.Fprintln(conn, request); err == nil {
		err = json.NewDecoder(conn).Decode(&reply)
	}
	if err == nil && reply.Error != "" {
		err = errors.New(reply.Error)
	}
	return reply.Status, err
}

// needrestarts runs needrestart as apt does, to restart services whose binaries were replaced. It
// must detect the units that Ferryman manages, and skip them.
func needrestarts(t *testing.T, units ...string) {
	t.Helper()
	apt(t, "install", "needrestart")
	must(t, "sh", "-euc", `cp /usr/bin/sleep /usr/local/bin/other
		systemd-run --quiet --unit=other /usr/local/bin/other infinity
		for program in /usr/local/bin/other /usr/bin/redis-check-rdb; do
			cp -a $program /usr/bin/new
			mv /usr/bin/new $program
		done`)
	before := map[string]string{}
	for _, unit := range append(units, "other") {
		before[unit] = property(t, unit, "MainPID")
	}
	t.Setenv("NEEDRESTART_MODE", "a")
	out := apt(t, confold, "install", packages(t, "next", "deb")[0])
	if now := property(t, "other", "MainPID"); now == before["other"] || now == "0" {
		t.Errorf("needrestart restarts nothing here: %s", out)
	}
	for _, unit := range units {
		same(t, unit+" after needrestart", property(t, unit, "MainPID"), before[unit])
		if !strings.Contains(out, "systemctl restart "+unit+".service") {
			t.Errorf("needrestart does not see that %s runs a deleted binary:\n%s", unit, out)
		}
	}
	must(t, "systemctl", "stop", "other")
}

// TestDatabaseOfTheHost puts Debian's redis-server, which starts at boot and restarts
// automatically, under the cluster's control.
func TestDatabaseOfTheHost(t *testing.T) {
	onHost(t)
	const unit = "redis-server"
	apt(t, "install", unit, packages(t, "first", "deb")[0])
	before := strings.TrimSpace(must(t, "systemctl", "is-enabled", unit))
	if restart := property(t, unit, "Restart"); before != "enabled" || restart != "always" {
		t.Fatalf("redis-server as Debian has it: got %s at boot, and restart %s", before, restart)
	}
	quickStartRefuses(t)
	// Add settings that a unit may have, although Debian's does not.
	if err := os.MkdirAll("/run/systemd/system/redis-server.service.d", 0o755); err != nil {
		t.Fatal(err)
	}
	write(t, "/run/systemd/system/redis-server.service.d/10-more.conf", "[Service]\nRestartForceExitStatus=SIGKILL\nExecCondition=/bin/false\n")
	write(t, "/etc/ferryman/agent.yaml", "node: {name: n1, address: \"127.0.0.1:7440\"}\nsource: {file: /etc/ferryman/desired.yaml}\n"+
		"database: {engine: redis, address: \"127.0.0.1:6379\", supervisor: systemd, unit: redis-server, data_dir: /var/lib/redis, health_listen: \"127.0.0.1:8008\"}\n")
	write(t, "/etc/ferryman/desired.yaml", "{\"NumberReplicas\": 1}\n")
	must(t, "chgrp", "ferryman", "/etc/ferryman/agent.yaml", "/etc/ferryman/desired.yaml")
	t.Log(must(t, "ferryman", "setup"))
	if out := must(t, "ferryman", "setup"); !strings.Contains(out, "no changes made") {
		t.Errorf("the second setup: got %s", out)
	}
	if got, _ := run(t, "systemctl", "is-enabled", unit); strings.TrimSpace(got) != "disabled" {
		t.Errorf("redis-server at boot: got %s", got)
	}
	if got := property(t, unit, "Restart"); got != "no" {
		t.Errorf("Restart of redis-server: got %s", got)
	}

	if got := property(t, "ferryman", "After"); !strings.Contains(got, unit+".service") {
		t.Errorf("the agent is stopped before: got %s; want redis-server.service among them", got)
	}
	if got := property(t, unit, "Requires") + property(t, unit, "Wants") + property(t, unit, "BindsTo") + property(t, unit, "PartOf"); strings.Contains(got, "ferryman") {
		t.Errorf("the database's unit depends on the agent's: %s", got)
	}

	// A manual restart brings the database up read-only.
	must(t, "systemctl", "restart", unit)
	eventually(t, "PONG", "redis-cli", "ping")
	if got := redisCommand(t, "set", "a", "1"); !strings.HasPrefix(got, "READONLY") {
		t.Errorf("a write to a server that was started by hand: got %q, want READONLY", got)
	}
	must(t, "systemctl", "stop", unit)

	must(t, "runuser", "-u", "redis", "--", "ferryman", "init", "lab")
	began := time.Now()
	must(t, "systemctl", "enable", "--now", "ferryman")
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	t.Logf("from systemctl start to a primary: %v", time.Since(began).Round(time.Millisecond))
	if got := redisCommand(t, "set", "a", "1"); got != "OK" {
		t.Errorf("a write to the primary: got %q", got)
	}
	if got := property(t, "ferryman", "User"); got != "redis" {
		t.Errorf("the agent's user: got %q", got)
	}

	// Use its package as a release. Without signed desired states, the installer accepts only
	// packages on root's own list.
	version := strings.TrimSpace(must(t, "dpkg-query", "-W", "-f", "${Version}", unit))
	starts := func() string {
		return must(t, "sh", "-c", "journalctl --no-pager --output=cat --unit=redis-server | grep -c ^Started")
	}
	write(t, "/etc/ferryman/desired.yaml", "generation: 5\nnodes: 1\ndatabase: {engine: redis, version: debian}\nrollout: {canary: 0, minHealthy: 1s}\n"+
		"releases: {redis/debian: {package: {name: redis-server, version: \""+version+"\"}}}\n")
	must(t, "chgrp", "ferryman", "/etc/ferryman/desired.yaml")
	before = starts()
	eventually(t, "package redis-server is not on the allowlist", "ferryman", "status")
	if now := starts(); now != before {
		t.Errorf("the database was started %s times, before %s: it was touched for a release that is refused", now, before)
	}
	write(t, "/etc/ferryman/packages", "redis-server\n")
	eventually(t, "database complete, the installed version → debian", "ferryman", "rollout", "status")
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	eventually(t, "OK", "redis-cli", "set", "d", "4")
	if held := must(t, "apt-mark", "showhold"); held != "redis-server\nredis-tools\n" {
		t.Errorf("held packages: got %q", held)
	}

	// The guard runs in its own unit and answers health checks.
	eventually(t, "=active", "systemctl", "show", "--property=ActiveState", "ferryman-guard")
	must(t, "bash", "-c", `exec 3<>/dev/tcp/127.0.0.1/8008 && printf 'GET /primary HTTP/1.0\r\n\r\n' >&3 && grep -q '200 OK' <&3`)

	reviewReportsPermissions(t)
	needrestarts(t, unit, "ferryman", "ferryman-guard")

	// The agent's user may control the database's unit, but no unrelated unit.
	as := func(args ...string) (string, bool) {
		return run(t, "runuser", append([]string{"-u", "redis", "--", "systemctl", "--no-ask-password"}, args...)...)
	}
	for _, verb := range []string{"stop", "restart"} {
		if out, ok := as(verb, "systemd-journald"); ok {
			t.Errorf("redis may %s systemd-journald: %s", verb, out)
		}
	}
	if out, ok := as("daemon-reload"); ok {
		t.Errorf("redis may reload systemd: %s", out)
	}
	if out, ok := as("enable", unit); ok {
		t.Errorf("redis may have its unit started at boot: %s", out)
	}

	// Repeated package requests from that user have no effect, and root keeps only the newest
	// results.
	pid := property(t, unit, "MainPID")
	began = time.Now()
	if out, ok := run(t, "runuser", "-u", "redis", "--", "sh", "-ec", `for i in $(seq 40); do
		systemctl --no-ask-password --no-block start "ferryman-install@stage-$(echo $i | sha256sum | cut -c 1-64).service"; done`); !ok {
		t.Errorf("redis may not ask for packages: %s", out)
	}
	eventually(t, "0 loaded units listed", "systemctl", "list-units", "--all", "ferryman-install@*")
	kept := strings.Fields(must(t, "ls", "/var/lib/ferryman-install/results"))
	if len(kept) > 32 || len(kept) < 5 {
		t.Errorf("results after a flood of requests: got %d, want 32 at most", len(kept))
	}
	t.Logf("40 requests took %v, and left %d results", time.Since(began).Round(time.Millisecond), len(kept))
	if held := must(t, "apt-mark", "showhold"); held != "redis-server\nredis-tools\n" {
		t.Errorf("held packages after a flood of requests: got %q", held)
	}
	eventually(t, "OK", "redis-cli", "set", "e", "5")
	same(t, "the database after a flood of requests", property(t, unit, "MainPID"), pid)

	// The database keeps running without the agent. If it is then started manually, it is
	// read-only.
	pid = property(t, unit, "MainPID")
	must(t, "systemctl", "stop", "ferryman")
	same(t, "the database without its agent", property(t, unit, "MainPID"), pid)
	must(t, "systemctl", "restart", unit)
	eventually(t, "PONG", "redis-cli", "ping")
	if got := redisCommand(t, "set", "a", "2"); !strings.HasPrefix(got, "READONLY") {
		t.Errorf("a write to a server that was restarted without its agent: got %q, want READONLY", got)
	}
	if out, ok := as("restart", unit); !ok {
		t.Errorf("redis may not restart its unit: %s", out)
	}
	must(t, "systemctl", "start", "ferryman")
	eventually(t, "OK", "redis-cli", "set", "c", "3")
	if got := redisCommand(t, "get", "a"); got != "1" {
		t.Errorf("what was written before: got %q, want 1", got)
	}

	// Only the agent restarts the database. Its data is on disk, so it becomes the primary again.
	start := property(t, unit, "InvocationID")
	must(t, "kill", "-9", property(t, unit, "MainPID"))
	eventually(t, "OK", "redis-cli", "set", "b", "2")
	if got := redisCommand(t, "get", "a"); got != "1" {
		t.Errorf("what was written before the database was killed: got %q, want 1", got)
	}
	if now, by := property(t, unit, "InvocationID"), property(t, unit, "NRestarts"); now == start || by != "0" {
		t.Errorf("after a kill: invocation %s, before %s, and systemd started it %s times by itself; want another, and 0", now, start, by)
	}

	// The guard kills a hung database at the deadline without the agent, even if the guard was
	// itself killed after being armed. The guard needs only to run as the database's user; it is
	// outside the database's user namespace.
	must(t, "systemctl", "stop", "ferryman")
	must(t, "systemctl", "start", unit)
	must(t, "kill", "-STOP", property(t, unit, "MainPID"))
	st := askGuard(t, `{"op":"check"}`)
	askGuard(t, fmt.Sprintf(`{"op":"arm","epoch":%d,"deadline":%d}`, st.Epoch+1, guard.Boottime()+3*time.Second))
	pid = property(t, "ferryman-guard", "MainPID")
	must(t, "kill", "-9", pid)
	eventually(t, "signal", "systemctl", "show", "--value", "--property=Result", unit)
	if got := property(t, unit, "ActiveState"); got != "failed" {
		t.Errorf("the database after the deadline: got %s, want failed", got)
	}
	eventually(t, "fenced the database", "journalctl", "--no-pager", "--unit=ferryman-guard")
	if now := askGuard(t, `{"op":"check"}`); now.Fenced != st.Epoch+1 || now.Armed {
		t.Errorf("the guard after the deadline: got %+v; want epoch %d fenced", now, st.Epoch+1)
	}
	if marker := must(t, "cat", "/var/lib/redis/ferryman-marker.json"); !strings.Contains(marker, `"fenced":true`) {
		t.Errorf("the marker after the deadline: got %s", marker)
	}

	// Undo the setup.
	must(t, "systemctl", "stop", "ferryman", "ferryman-guard", unit)
	t.Log(must(t, "ferryman", "setup", "--remove"))
	if got := strings.TrimSpace(must(t, "systemctl", "is-enabled", unit)); got != "enabled" {
		t.Errorf("redis-server at boot afterwards: got %s", got)
	}
	if got := fmt.Sprint(property(t, unit, "Restart"), " ", property(t, "ferryman", "User")); got != "always ferryman" {
		t.Errorf("units afterwards: got %q", got)
	}
	left, _ := filepath.Glob("/etc/systemd/system/*.d/60-ferryman.conf")
	if len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
	if err := os.Setenv("FERRYMAN_PURGE", "force"); err != nil {
		t.Fatal(err)
	}
	apt(t, "purge", "ferryman")
	exists(t, "/var/lib/redis", true)
	exists(t, "/var/lib/ferryman-install", false)
	exists(t, "/usr/sbin/policy-rc.d", false)
}
