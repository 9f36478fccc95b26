package setup

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// systemd decodes \x20 in commands, but not in lists of paths.
func TestPathsInUnitListsAreEscaped(t *testing.T) {
	for path, want := range map[string]string{
		"/srv/ts one": `/srv/ts\ one`, `/a"b'100%`: `/a\"b\'100%%`, `/a\x20`: `/a\\x20`, "/a\n[Unit]": `/a\x0a[Unit]`,
	} {
		if got := escapeListed(path); got != want {
			t.Errorf("%q: got %s, want %s", path, got, want)
		}
	}
}

func TestSystemdReadsUnusualPaths(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		t.Skip(`needs systemd-analyze; the stage "as root" runs this`)
	}
	const dir = "/srv/a b\tc:d%i${E}\\f\"g'h;#@"
	h := Host{Root: image(t, map[string]string{unitsDir + "/db.service": "[Service]\n"}), Out: io.Discard}
	db := &database{DataDir: dir + "/data", Home: dir + "/home", unit: "db.service", user: "db"}
	db.layout.Volumes, db.layout.Environment = []string{dir + "/wal"}, []string{"DATA=" + dir}
	text := databaseDropIn("", dir+"/agent.yaml", db, false)
	if err := h.write(filepath.Join(h.Root, dropInOf(db.unit)), text); err != nil {
		t.Fatal(err)
	}
	if err := h.CheckConfig(dir + "/agent.yaml"); err != nil {
		t.Error(err)
	}

	// At this log level it prints the settings. It fails unless Ferryman is installed.
	cmd := exec.Command("systemd-analyze", "verify", "--man=no", db.unit)
	cmd.Env = append(os.Environ(), "SYSTEMD_LOG_LEVEL=debug", "SYSTEMD_UNIT_PATH="+h.Root+unitsDir+":")
	out, _ := cmd.Output()
	for _, want := range []string{
		"ReadWritePaths: -" + dir + "/data", "RequiresMountsFor: " + dir + "/wal", "Environment: DATA=" + dir + "\n",
		"BindReadOnlyPaths: -" + dir + "/home:" + dir + "/home:",
		`--config "/srv/a b\tc:d%i\$\${E}\\f\"g'h;#@/agent.yaml"`, // $$ becomes $ when the command runs
	} {
		if !strings.Contains(string(out), want) {
			t.Fatalf("systemd does not read %q in\n%s\nbut\n%s", want, text, out)
		}
	}
}
