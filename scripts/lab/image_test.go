package lab_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// The image build refreshes the package lists, and fails if the package repositories lack a version
// that the tests need.
func TestImageBuildFailsIfAPackageVersionIsMissing(t *testing.T) {
	newLab(t) // skips the test if labs are unavailable
	dir := t.TempDir()
	index := filepath.Join(dir, "dists/bookworm/main/binary-amd64")
	err := errors.Join(os.MkdirAll(index, 0o755), os.MkdirAll(filepath.Join(dir, "lists/partial"), 0o755))
	for path, content := range map[string]string{
		filepath.Join(dir, "dists/bookworm/Release"): "Codename: bookworm\nComponents: main\nArchitectures: amd64\n",
		filepath.Join(index, "Packages"):             "Package: redis-server\nVersion: 5:7.0.15-1~deb12u7\nArchitecture: amd64\nFilename: none\nSize: 1\n",
		filepath.Join(dir, "sources.list"):           "deb [trusted=yes] file:" + dir + " bookworm main\n",
		filepath.Join(dir, "apt.conf"):               `Dir::Etc { sourcelist "` + dir + `/sources.list"; sourceparts "-"; }; Dir::State::lists "` + dir + `/lists"; Dir::Cache "` + dir + `/cache";`,
	} {
		err = errors.Join(err, os.WriteFile(path, []byte(content), 0o644))
	}
	if err != nil {
		t.Fatal(err)
	}
	image := exec.Command("unshare", "--mount", "sh", "-c", "mount -t tmpfs images /var/cache/ferryman-lab && exec ./image")
	image.Env = append(os.Environ(), "APT_CONFIG="+dir+"/apt.conf")
	const want = "do not offer redis-server 5:7.0.15-1~deb12u10, but 5:7.0.15-1~deb12u7: "
	if out, err := image.CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
		t.Errorf("got %v, %s; want an error with %q", err, out, want)
	}
}
