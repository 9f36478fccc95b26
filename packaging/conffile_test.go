package packaging_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The package named next comes with another agent.yaml than first: of the settings in it, it has
// this one otherwise.
const (
	setting  = "poll_interval: "
	ofFirst  = setting + "30s"
	ofNext   = setting + "20s"
	ofPerson = setting + "7s"
)

// livez asks an agent for which a person wrote telemetry.listen.
const livez = `exec 3<>/dev/tcp/127.0.0.1/7443 && printf 'GET /livez HTTP/1.0\r\n\r\n' >&3 && head -1 <&3`

// person is a file in agent.d, with what the agent needs to run. Nothing but the configuration
// tells where its data are.
const person = "data_dir: /var/lib/ferryman/n1\nnode: {name: n1, address: \"127.0.0.1:7440\"}\nsource: {file: /etc/ferryman/desired.yaml}\n" +
	"database: {engine: demodb, address: \"127.0.0.1:7500\", sync_replicas: 0}\n"

// edited is the agent.yaml of a package, as a person has changed it: its agent can also be asked
// over HTTP.
func edited(ofPackage string) string {
	return strings.NewReplacer(ofFirst, ofPerson, "#listen: 127.0.0.1:7442", "listen: 127.0.0.1:7443").Replace(ofPackage)
}

// said has the agent's configuration, as it would be started with now, say something.
func said(t *testing.T, want string) {
	t.Helper()
	if out := must(t, "ferryman", "config", "show"); !strings.Contains(out, want) {
		t.Errorf("the configuration does not say %q:\n%s", want, out)
	}
}

// comesUp restarts the agent, and asserts of which version it is then, that it goes by the person's
// files, and that its database ran on.
func comesUp(t *testing.T, version, db string) {
	t.Helper()
	must(t, "systemctl", "restart", "ferryman")
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	eventually(t, "200 OK", "bash", "-c", livez)
	if got := must(t, "ferryman", "version"); got != version+"\n" {
		t.Errorf("the agent is %s, want %s", got, version)
	}
	said(t, ofPerson)
	same(t, "the database", demodb(t), db)
}

// TestEditedFilesOnAHost is a configuration that a person changed, and the next package too.
// Whatever is answered, what the person wrote is not lost, and the agent goes on.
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
			t.Errorf("%s is %s, want that its agent may read it, and nobody else", config, got)
		}
		if got := must(t, "dpkg", "--audit"); got != "" {
			t.Errorf("dpkg --audit says %s", got)
		}
	}

	apt(t, "install", next)
	write(t, mine, person)
	said(t, ofNext)
	// Nobody touched agent.yaml: it is replaced without a word.
	install(first)
	said(t, ofFirst)
	exists(t, config+".dpkg-dist", false)

	mineToo := edited(must(t, "cat", config))
	write(t, config, mineToo)
	write(t, "/etc/ferryman/desired.yaml", "{\"NumberReplicas\": 1}\n")
	must(t, "chgrp", "ferryman", config, mine, "/etc/ferryman/desired.yaml")
	must(t, "runuser", "-u", "ferryman", "--", "ferryman", "init", "lab")
	must(t, "systemctl", "enable", "--now", "ferryman")
	eventually(t, "Raft leader; db is primary", "systemctl", "show", "--value", "--property=StatusText", "ferryman")
	db := demodb(t)

	// Nobody can be asked, and nothing is answered beforehand, which a frontend without questions
	// does not do either: dpkg leaves the package half done.
	agent := property(t, "ferryman", "MainPID")
	out, ok := run(t, "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-y", "-q", "install", next)
	if ok || !strings.Contains(out, "end of file on stdin at conffile prompt") {
		t.Errorf("apt without a terminal and without an answer: got %v and\n%s", ok, out)
	}
	is(config, mineToo)
	same(t, "the agent while its package is half configured", property(t, "ferryman", "MainPID"), agent)
	comesUp(t, "0.1.2", db) // as after a crash
	must(t, "dpkg", "--configure", "-a", "--force-confold")
	is(config, mineToo)
	exists(t, config+".dpkg-dist", true)

	// Kept, on the way back.
	install(first, confold)
	is(config, mineToo)
	comesUp(t, "0.1.1", db)

	// Replaced, on demand. What the person wrote is beside it, and is put back.
	agent = property(t, "ferryman", "MainPID")
	install(next, confnew)
	said(t, ofNext)
	is(config+".dpkg-old", mineToo)
	same(t, "the agent after its configuration was replaced", property(t, "ferryman", "MainPID"), agent)
	must(t, "mv", config+".dpkg-old", config)

	// Removed and installed again, of another version.
	apt(t, "remove", "ferryman")
	is(config, mineToo)
	install(first, confold)
	is(config, mineToo)
	comesUp(t, "0.1.1", db)

	// A purge takes what the package brought, and no more of a member. That is one where nobody can
	// tell, as the configuration is broken.
	write(t, config, mineToo+"nonsense: 1\n")
	apt(t, "purge", "ferryman")
	exists(t, config, false)
	is(mine, person)
	install(next)
	said(t, ofNext)
	write(t, config, mineToo)
	comesUp(t, "0.1.2", db)

	must(t, "systemctl", "stop", "ferryman")
	must(t, "kill", "-9", db)
	if err := os.Setenv("FERRYMAN_PURGE", "force"); err != nil {
		t.Fatal(err)
	}
	defer os.Unsetenv("FERRYMAN_PURGE")
	apt(t, "purge", "ferryman")
	exists(t, "/etc/ferryman", false)
}

// As far as rpm does it without scripts: noreplace is what a person changed stays, and the
// package's is put beside it.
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

	// Removed, it is set aside; installed again it has to be put back.
	rpm("--erase", "ferryman")
	exists(t, config, false)
	has(config+".rpmsave", ofPerson)
	has(mine, person)
	install("--install", next)
	has(config, ofNext)
	has(config+".rpmsave", ofPerson)
	has(mine, person)
}
