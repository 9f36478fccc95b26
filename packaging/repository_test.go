package packaging_test

import (
	_ "embed"
	"os"
	"strings"
	"testing"
)

//go:embed repository
var repositoryScript string

// TestAptRepositoryOnAHost installs, upgrades and downgrades from the repository that
// scripts/lab/provide has signed. Version 0.1.0 is the last release with its units below /lib, and
// dpkg must not delete them through the link to /usr/lib.
func TestAptRepositoryOnAHost(t *testing.T) {
	onHost(t)
	must(t, "sh", "-ec", `cp -R "$LAB_PACKAGES/repository" /srv/ && install -D -m 644 /srv/repository/key.asc /etc/apt/keyrings/ferryman.asc
		echo 'deb [signed-by=/etc/apt/keyrings/ferryman.asc] file:/srv/repository/deb ./' >/etc/apt/sources.list.d/ferryman.list`)
	t.Cleanup(func() {
		must(t, "sh", "-ec", "apt-get -y purge ferryman; rm -r /etc/apt/sources.list.d/ferryman.list /srv/repository; apt-get update")
	})
	must(t, "sed", "-i.good", "s/^Origin: .*/Origin: another/", "/srv/repository/deb/InRelease")
	if out, ok := run(t, "apt-get", "update"); ok || !strings.Contains(out, "BADSIG") {
		t.Errorf("apt did not reject a modified index:\n%s", out)
	}
	must(t, "mv", "/srv/repository/deb/InRelease.good", "/srv/repository/deb/InRelease")
	apt(t, "update")
	for _, step := range [][2]string{{"0.1.0", "/lib"}, {"0.1.1", "/usr/lib"}, {"0.1.0", "/lib"}, {"0.1.2", "/usr/lib"}} {
		version, unit := step[0], step[1]+"/systemd/system/ferryman.service"
		apt(t, "install", "--allow-downgrades", "ferryman="+version)
		if files := must(t, "dpkg", "--listfiles", "ferryman"); !strings.Contains(files, "\n"+unit+"\n") {
			t.Errorf("%s does not own %s", version, unit)
		}
		if out := must(t, "dpkg", "--verify", "ferryman"); out != "" {
			t.Errorf("%s has lost files:\n%s", version, out)
		}
		if _, err := os.Readlink("/lib"); err != nil {
			t.Errorf("%s: %v", version, err)
		}
		if version == "0.1.0" {
			must(t, "systemctl", "enable", "ferryman")
		}
		must(t, "systemctl", "is-enabled", "ferryman")
	}
}

// publish adds packages to the host's repository of Ferryman, with the key of testdata/lab-rpms.
func publish(t *testing.T, paths ...string) (string, bool) {
	t.Helper()
	return run(t, "env", append([]string{"HOME=/srv/home", "sh", "-c", repositoryScript, "repository", "lab@ferryman", "/srv/ferryman"}, paths...)...)
}

// signedRPM publishes a build, and returns the path of its signed package.
func signedRPM(t *testing.T, version string) string {
	t.Helper()
	path := packages(t, version, "rpm")[0]
	if out, ok := publish(t, path); !ok {
		t.Fatalf("packaging/repository: %s", out)
	}
	return "/srv/ferryman/rpm" + path[strings.LastIndexByte(path, '/'):]
}

// Its ID is not "ferryman", or the removal test would take dnf's gpg-agent for an agent.
const ferrymanRepo = "[signed]\nname=Ferryman\nbaseurl=file:///srv/ferryman/rpm\ngpgkey=file:///srv/ferryman/key.asc\n" +
	"gpgcheck=1\nrepo_gpgcheck=1\nskip_if_unavailable=0\n"

// repository upgrades and downgrades Ferryman from its signed repository.
func (f *fedora) repository(t *testing.T) {
	first := signedRPM(t, "first")
	signedRPM(t, "next")
	other := "/srv/" + first[strings.LastIndexByte(first, '/'):]
	must(t, "cp", packages(t, "next", "rpm")[0], other)
	if out, ok := publish(t, other); ok || !strings.Contains(out, "exists with other content") {
		t.Errorf("a published package was replaced:\n%s", out)
	}
	const index = "/srv/ferryman/rpm/repodata/repomd.xml"
	must(t, "sed", "-i.good", "s/<revision>/&1/", index)
	if out, ok := run(t, "dnf", "-y", "--refresh", "upgrade", "ferryman"); !strings.Contains(out, "signature") ||
		must(t, "ferryman", "version") != "0.1.1\n" {
		t.Errorf("dnf did not reject a modified index (success: %t):\n%s", ok, out)
	}
	must(t, "mv", index+".good", index)
	for _, step := range [][2]string{{"upgrade", "0.1.2\n"}, {"downgrade", "0.1.1\n"}} {
		must(t, "dnf", "-y", "-q", "--refresh", step[0], "ferryman")
		if got := must(t, "ferryman", "version"); got != step[1] {
			t.Errorf("after dnf %s: got version %s", step[0], got)
		}
	}
}
