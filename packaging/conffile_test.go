package packaging_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The packages "first" and "next" ship different versions of agent.yaml, which differ in this
// setting.
const (
	setting  = "poll_interval: "
	ofFirst  = setting + "30s"
	ofNext   = setting + "20s"
	ofPerson = setting + "7s"
)

// livez probes an agent whose operator has set telemetry.listen.
const livez = `exec 3<>/dev/tcp/127.0.0.1/7443 && printf 'GET /livez HTTP/1.0\r\n\r\n' >&3 && head -1 <&3`

// person is the operator's file in agent.d, with the settings that the agent needs to run. Its data
// directory can be found only through the configuration.
const person = "data_dir: /var/lib/ferryman/n1\nnode: {name: n1, address: \"127.0.0.1:7440\"}\nsource: {file: /etc/ferryman/desired.yaml}\n" +
	"database: {engine: demodb, address: \"127.0.0.1:7500\", sync_replicas: 0}\n"

// edited returns a package's agent.yaml with an operator's changes, which enable the agent's HTTP
// endpoints.
func edited(ofPackage string) string {
	return strings.NewReplacer(ofFirst, ofPerson, "#listen: 127.0.0.1:7442", "listen: 127.0.0.1:7443").Replace(ofPackage)
}

// expectConfig checks that the configuration that the agent would load now contains want.
func expectConfig(t *testing.T, want string) {
	t.Helper()
	if out := must(t, "ferryman", "config", "show"); !strings.Contains(out, want) {
		t.Errorf("the configuration does not say %q:\n%s", want, out)
	}
}

// restartAndCheck restarts the agent, and checks its version, that it uses the operator's files,
// and that the database kept running.
func restartAndCheck(t *testing.T, version, db string) {
	t.Helper()
	must(t, "systemctl", "restart", "ferryman")
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	eventually(t, "200 OK", "bash", "-c", livez)
	if got := must(t, "ferryman", "version"); got != version+"\n" {
		t.Errorf("the agent is %s, want %s", got, version)
	}
	expectConfig(t, ofPerson)
	same(t, "the database", demodb(t), db)
}

// TestEditedFilesOnAHost upgrades the package when both the operator and the new package have
// changed agent.yaml. For every answer to dpkg's prompt, the edits are kept and the agent keeps
// running.
func TestEditedFilesOnAHost(t *testing.T) {
	onHost(t)
	const config, mine = "/etc/ferryman/agent.yaml", "/etc/ferryman/agent.d/mine.yaml"
	first, next := packages(t, "first", "deb")[0], packages(t, "next", "deb")[0]
	const confnew = "-oDpkg::Options::=--force-confnew"
	is := func(path, want string) {
		t.Helper()
		if got, err := os.ReadFile(path); err != nil || string(got) != want {
			t.Errorf("%s: got %v and\n%s\nwant\n%s", path, err, got, want)
		}
	}
	install := func(deb string, options ...string) {
		t.Helper()
		apt(t, append(options, "install", "--allow-downgrades", deb)...)
		is(mine, person)
		if got := strings.TrimSpace(must(t, "stat", "-c", "%U:%G %a", config)); got != "root:ferryman 640" {
			t.Errorf("%s is %s, want it readable only by the agent", config, got)
		}
		if got := must(t, "dpkg", "--audit"); got != "" {
			t.Errorf("dpkg --audit says %s", got)
		}
	}

	apt(t, "install", next)
	write(t, mine, person)
	expectConfig(t, ofNext)
	// An unmodified agent.yaml is replaced without a prompt.
	install(first)
	expectConfig(t, ofFirst)
	exists(t, config+".dpkg-dist", false)

	mineToo := edited(must(t, "cat", config))
	write(t, config, mineToo)
	write(t, "/etc/ferryman/desired.yaml", "{\"NumberReplicas\": 1}\n")
	must(t, "chgrp", "ferryman", config, mine, "/etc/ferryman/desired.yaml")
	must(t, "runuser", "-u", "ferryman", "--", "ferryman", "init", "lab")
	must(t, "systemctl", "enable", "--now", "ferryman")
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	db := demodb(t)

	// Without a terminal or a preset answer, dpkg leaves the package half-configured. The
	// noninteractive frontend does not answer this prompt.
	agent := property(t, "ferryman", "MainPID")
	out, ok := run(t, "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-y", "-q", "install", next)
	if ok || !strings.Contains(out, "end of file on stdin at conffile prompt") {
		t.Errorf("apt without a terminal and without an answer: got %v and\n%s", ok, out)
	}
	is(config, mineToo)
	same(t, "the agent while its package is half configured", property(t, "ferryman", "MainPID"), agent)
	restartAndCheck(t, "0.1.2", db) // as after a crash
	must(t, "dpkg", "--configure", "-a", "--force-confold")
	is(config, mineToo)
	exists(t, config+".dpkg-dist", true)

	// A downgrade keeps the edited file.
	install(first, confold)
	is(config, mineToo)
	restartAndCheck(t, "0.1.1", db)

	// With --force-confnew, the edited file is saved as .dpkg-old. Restore it afterwards.
	agent = property(t, "ferryman", "MainPID")
	install(next, confnew)
	expectConfig(t, ofNext)
	is(config+".dpkg-old", mineToo)
	same(t, "the agent after its configuration was replaced", property(t, "ferryman", "MainPID"), agent)
	must(t, "mv", config+".dpkg-old", config)

	// Remove the package and install another version.
	apt(t, "remove", "ferryman")
	is(config, mineToo)
	install(first, confold)
	is(config, mineToo)
	restartAndCheck(t, "0.1.1", db)

	// A purge on a cluster member removes only the package's own files. The configuration is broken
	// here, so the script cannot check membership and assumes that the host is a member.
	write(t, config, mineToo+"nonsense: 1\n")
	apt(t, "purge", "ferryman")
	exists(t, config, false)
	is(mine, person)
	install(next)
	expectConfig(t, ofNext)
	write(t, config, mineToo)
	restartAndCheck(t, "0.1.2", db)

	must(t, "systemctl", "stop", "ferryman")
	must(t, "kill", "-9", db)
	if err := os.Setenv("FERRYMAN_PURGE", "force"); err != nil {
		t.Fatal(err)
	}
	defer os.Unsetenv("FERRYMAN_PURGE")
	apt(t, "purge", "ferryman")
	exists(t, "/etc/ferryman", false)
}

// This test runs rpm without the package scripts. With noreplace, the edited file stays and the
// packaged one is installed beside it.
func TestEditedFilesOfTheRPM(t *testing.T) {
	t.Parallel()
	first, next := packages(t, "first", "rpm")[0], packages(t, "next", "rpm")[0]
	needs(t, "rpm")
	root := t.TempDir()
	config := filepath.Join(root, "etc/ferryman/agent.yaml")
	mine := filepath.Join(root, "etc/ferryman/agent.d/mine.yaml")
	rpm := func(args ...string) {
		t.Helper()
		must(t, "rpm", append([]string{"--root", root, "--nodeps", "--noscripts"}, args...)...)
	}
	install := func(args ...string) { t.Helper(); rpm(append([]string{"--ignorearch", "--nosignature"}, args...)...) }
	has := func(path, want string) {
		t.Helper()
		if got, err := os.ReadFile(path); err != nil || !strings.Contains(string(got), want) {
			t.Errorf("%s: got %v; want %q in it", path, err, want)
		}
	}
	must(t, "rpm", "--root", root, "--initdb")
	install("--install", first)
	write(t, mine, person)
	install("--upgrade", next)
	has(config, ofNext)
	exists(t, config+".rpmnew", false)
	install("--upgrade", "--oldpackage", first)
	has(config, ofFirst)

	write(t, config, edited(must(t, "cat", config)))
	install("--upgrade", next)
	has(config, ofPerson)
	has(config+".rpmnew", ofNext)
	install("--upgrade", "--oldpackage", first)
	has(config, ofPerson)

	// Removal renames the edited file, so the operator must restore it after reinstalling.
	rpm("--erase", "ferryman")
	exists(t, config, false)
	has(config+".rpmsave", ofPerson)
	has(mine, person)
	install("--install", next)
	has(config, ofNext)
	has(config+".rpmsave", ofPerson)
	has(mine, person)
}
