package setup

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"ferryman/agent/config"
)

// listRestarts runs needrestart in list mode, with the image $1's files in conf.d. In its
// namespaces it sees one outdated process and no systemd, so it asks a hook for the process's
// units.
const listRestarts = `mount -t tmpfs none /run
mount -t tmpfs none /etc/init.d
for unit in $("$1/hooks/units"); do touch "/etc/init.d/${unit#RC|}"; done
mount --bind "$1/etc/needrestart/conf.d" /etc/needrestart/conf.d
cp /bin/cat "$1/outdated"
mkfifo "$1/input"
"$1/outdated" "$1/input" &
exec 3>"$1/input" # returns once the program runs
rm "$1/outdated"
needrestart -l -r l -u NeedRestart::UI::stdio`

func TestNeedrestartDefersDatabases(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("needrestart"); err != nil || os.Geteuid() != 0 {
		t.Skip(`needs root and needrestart; the stage "as root" runs this`)
	}
	packaged, err := os.ReadFile("../../packaging/etc/needrestart.conf")
	if err != nil {
		t.Fatal(err)
	}
	own := []string{"ferryman", "ferryman@orders", "ferryman-guard", "ferryman-guard@orders",
		"ferryman-pooler", "ferryman-pooler@orders",
		"ferryman-install@switch-0a", "ferryman-install@orders:stage-0a"}
	foreign := []string{"ferryman-api-server", "postgresql-main", "postgresql@15-main2", "postgresql@15x1"}
	for name, units := range map[string][]string{
		"PostgreSQL": {"postgresql@15-main", "postgresql@15.1", "postgresql-17"},
		"Redis":      {"redis-server", "redis-server@cache", "valkey-server@a_b"},
		"NDB":        {"ferryman-ndb@management", "ferryman-ndb@data", "ferryman-ndb@sql"},
		"exec":       {"db@a:b@c"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hook := "#!/bin/sh\n"
			for _, unit := range slices.Concat(units, own, foreign) {
				hook += "echo 'RC|" + unit + ".service'\n"
			}
			var dbs []*database
			for _, unit := range units {
				dbs = append(dbs, &database{unit: unit + ".service"})
			}
			root := image(t, map[string]string{"hooks/units": hook, "etc/needrestart/conf.d/ferryman.conf": string(packaged)})
			if err := os.Chmod(filepath.Join(root, "hooks/units"), 0o755); err != nil {
				t.Fatal(err)
			}
			for _, f := range append(files(config.Default(), DefaultConfig, dbs), file{
				"/etc/needrestart/conf.d/test.conf", "$nrconf{hook_d} = q(" + root + "/hooks); $nrconf{sendnotify} = 0;",
			}) {
				if err := (Host{Out: io.Discard}).write(filepath.Join(root, f.path), f.content); err != nil {
					t.Fatal(err)
				}
			}
			cmd := exec.Command("unshare", "--pid", "--fork", "--mount-proc", "setsid", "--wait", "sh", "-euc", listRestarts, "sh", root)
			cmd.Env = append(os.Environ(), "LC_ALL=C")
			out, err := cmd.CombinedOutput()
			restarted, deferred, _ := strings.Cut(string(out), "being deferred")
			for _, unit := range slices.Concat(units, own, foreign) {
				section := deferred
				if slices.Contains(foreign, unit) {
					section = restarted
				}
				if err != nil || !strings.Contains(section, " "+unit+".service\n") {
					t.Fatalf("needrestart misjudges %s (%v):\n%s", unit, err, out)
				}
			}
		})
	}
}
