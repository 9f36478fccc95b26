package hooks

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"ferryman/model"
)

func example(t *testing.T, name string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join("..", "..", "configs", "hooks", name))
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// network simulates hosts whose ip command stores addresses in a file, and records in twice when
// two hosts have the same address.
func network(t *testing.T, names ...string) (dir string, hosts []*host) {
	t.Helper()
	dir = t.TempDir()
	for _, name := range names {
		own := filepath.Join(dir, name)
		if err := os.Mkdir(own, 0o700); err != nil {
			t.Fatal(err)
		}
		script(t, filepath.Join(own, "ip"), `
case "$*" in
"address replace 192.0.2.10/24 dev eth0") echo 192.0.2.10 >`+own+`/addresses; [ "$(cat `+dir+`/*/addresses | wc -l)" = 1 ] || echo `+name+` >>`+dir+`/twice ;;
"address del 192.0.2.10/24 dev eth0") rm `+own+`/addresses ;;
"-o address show dev eth0 to 192.0.2.10") cat `+own+`/addresses 2>/dev/null || : ;;
*) echo "ip $*: not known here" >&2; exit 1 ;;
esac`)
		script(t, filepath.Join(own, "arping"), `[ "$1 $2 $4 $5 $6" = "-c 1 -I eth0 192.0.2.10" ] || { echo "arping $*: not known here" >&2; exit 1; }
echo "$3" >>`+own+`/asked; echo "Sent 1 probes"`)
		hosts = append(hosts, open(t, own, []string{"PATH=" + own + ":" + os.Getenv("PATH")},
			Hook{On: []string{"on_role_change", "on_start", "on_stop"}, Run: example(t, "address") + " 192.0.2.10/24 eth0", Timeout: model.Duration(long)}))
	}
	return dir, hosts
}

// Across switchovers the virtual IP is on the primary's host, and never on two hosts.
func TestVirtualIPFollowsPrimary(t *testing.T) {
	t.Parallel()
	dir, hosts := network(t, "n1", "n2")
	where := func() string {
		t.Helper()
		found, err := filepath.Glob(dir + "/*/addresses")
		if err != nil {
			t.Fatal(err)
		}
		for i, path := range found {
			found[i] = filepath.Base(filepath.Dir(path))
		}
		return strings.Join(found, " ")
	}
	from, to := hosts[0], hosts[1]
	from.is(facts(model.RolePrimary, 1))
	to.is(facts(model.RoleReplica, 1))
	if got := where(); got != "n1" {
		t.Fatalf("the address is on %q, want n1", got)
	}
	for epoch := uint64(2); epoch < 6; epoch++ {
		handsOver := facts(model.RolePrimary, 0)
		handsOver.HandsOver = true
		from.See("db", handsOver)
		from.Warn("db", BeforeSwitchover)(t.Context(), long)
		if got := where(); got != "" {
			t.Fatalf("before the fence the address is on %q", got)
		}
		to.is(facts(model.RolePrimary, epoch))
		from.is(facts(model.RoleReplica, epoch))
		if got, want := where(), filepath.Base(to.dir); got != want {
			t.Fatalf("the address is on %q, want %s", got, want)
		}
		from, to = to, from
	}
	down := facts(model.RoleReplica, 5)
	down.Up = false
	from.is(down)
	if got := where(); got != "" {
		t.Errorf("the address is on %q, whose database is down", got)
	}
	if raw, err := os.ReadFile(dir + "/twice"); err == nil {
		t.Errorf("the address was on two hosts, at last when it came to %s", raw)
	}
	for _, h := range hosts {
		if raw, _ := os.ReadFile(h.dir + "/asked"); !strings.Contains(string(raw), "-A\n-U\n") {
			t.Errorf("%s announced the address with %q, want -A and -U", h.dir, raw)
		}
		if len(h.failed) > 0 {
			t.Errorf("failed: %q", h.failed)
		}
	}
}

func TestRemovedVirtualIPIsRestored(t *testing.T) {
	t.Parallel()
	handsOver := facts(model.RolePrimary, 0)
	handsOver.HandsOver = true
	for _, c := range []struct {
		name               string
		now                Facts
		confirmed, returns bool
	}{
		{"primary", facts(model.RolePrimary, 1), true, true},
		{"primary without its lease", facts(model.RolePrimary, 1), false, false},
		{"primary in a switchover", handsOver, true, false},
		{"replica", facts(model.RoleReplica, 1), true, false},
	} {
		_, hosts := network(t, "n1")
		h := hosts[0]
		h.is(c.now)
		h.stop()
		path := filepath.Join(h.dir, "addresses")
		_ = os.Remove(path) // a replica has none
		h.cfg.Confirmed = func() bool { return c.confirmed }
		for range 2 {
			_ = os.Remove(filepath.Join(h.dir, "asked"))
			h.check(t.Context(), "db", h.slots["db"], h.slots["db"].lines[0])
		}
		if _, err := os.Stat(path); (err == nil) != c.returns || len(h.failed) > 0 {
			t.Errorf("%s: got %v and failures %q, want the address back: %t", c.name, err, h.failed, c.returns)
		}
		if _, err := os.Stat(filepath.Join(h.dir, "asked")); err == nil {
			t.Errorf("%s: an address that was in place was announced again", c.name)
		}
	}
}

// Runs the example with the real ip command in a separate network namespace.
func TestVirtualIPWithRealIPCommand(t *testing.T) {
	t.Parallel()
	if out, err := exec.Command("unshare", "-rn", "ip", "address", "replace", "192.0.2.10/24", "dev", "lo").CombinedOutput(); err != nil {
		t.Skipf("this host allows no network namespace, or has no ip: %v: %s", err, out)
	}
	dir := t.TempDir()
	script(t, filepath.Join(dir, "arping"), "")
	cmd := exec.Command("unshare", "-rn", "sh", "-euc", `
tell() { "$0" 192.0.2.10/24 lo "$@" orders; ip -o -4 address show dev lo | grep -c 192.0.2.10/24 || :; }
tell on_role_change replica
tell on_role_change primary
tell on_role_change primary
tell on_stop primary
tell on_role_change master
tell on_role_change replica
tell on_role_change replica`, example(t, "address"))
	cmd.Env = append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	if got, want := strings.Fields(string(out)), "0 1 1 0 1 0 0"; err != nil || strings.Join(got, " ") != want {
		t.Errorf("got %s, %v; want the address there as in %s", out, err, want)
	}
}

// Checks the commands sent to the PgBouncer admin consoles.
func TestPgBouncer(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	script(t, filepath.Join(dir, "psql"), `
[ "$1 $2 $3 $5" = "-X -q -d -c" ] || exit 9
echo "$6" >>`+dir+`/"${4##*@}"
state=`+dir+`/"${4##*@}".paused
case $4 in *app1) paused=paused resumable=paused ;; *) paused=suspended/paused resumable=paused/suspended ;; esac # app1 has 1.26
case $6 in
PAUSE) [ ! -e "$state" ] || { echo "ERROR:  already $paused" >&2; exit 1; }; touch "$state" ;;
RESUME) [ -e "$state" ] || { echo "ERROR:  pooler is not $resumable" >&2; exit 1; }; rm "$state" ;;
esac
case $4 in *gone*) echo "could not connect" >&2; exit 2 ;; esac`)
	run := example(t, "pgbouncer") + " postgresql://pgbouncer@app1 postgresql://pgbouncer@app2"
	on := []string{"before_switchover", "after_switchover", "after_failover"}
	h := open(t, dir, []string{"PATH=" + dir + ":" + os.Getenv("PATH")}, Hook{On: on, Run: run}, Hook{On: on, Run: run + " postgresql://pgbouncer@gone"})
	asked := func(name string) string {
		raw, _ := os.ReadFile(filepath.Join(dir, name))
		return strings.Join(strings.Fields(string(raw)), " ")
	}
	h.is(facts(model.RolePrimary, 3))
	handsOver := facts(model.RolePrimary, 0)
	handsOver.HandsOver = true
	h.See("db", handsOver)
	h.Warn("db", BeforeSwitchover)(t.Context(), long)
	if got := asked("gone"); got != "PAUSE" || !strings.HasPrefix(asked("app2"), "PAUSE") {
		t.Errorf("before a switchover: asked %q and %q, want PAUSE", got, asked("app2"))
	}
	h.is(facts(model.RoleReplica, 4)) // the new primary's node resumes
	if got := asked("gone"); got != "PAUSE" {
		t.Errorf("by a replica: asked %q, want nothing more", got)
	}
	h.is(facts(model.RolePrimary, 5))
	if got := asked("gone"); got != "PAUSE RESUME" {
		t.Errorf("by the new primary: asked %q, want RESUME", got)
	}
	if _, err := os.Stat(filepath.Join(dir, "app1.paused")); err == nil {
		t.Error("app1 is paused still")
	}
	for _, text := range h.failed {
		if !strings.Contains(text, ": gone: could not connect") || strings.Contains(text, "app1") {
			t.Errorf("failed: %s", text)
		}
	}
	if len(h.failed) == 0 {
		t.Error("the unresponsive peer was not reported")
	}
}
