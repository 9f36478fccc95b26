package setup

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"ferryman/agent/config"
)

// DefaultConfig is where an agent's configuration is.
const DefaultConfig = "/etc/ferryman/agent.yaml"

// Host is where it is written.
type Host struct {
	Root string // empty, or the directory of a host that does not run, such as an image's
	Out  io.Writer
	// Engines is what the engine of each service says of it, by the service's slot.
	Engines map[string]Engine
}

// Engine is what is to be known of a database, and not here.
type Engine struct {
	// StopSignal ends it in good order; empty is what its unit says, or SIGTERM.
	StopSignal string
	// Grouped tells that it has no primary of ours, but what administers it stops it: then the
	// unit's own ExecStop, if it has one, goes on to do so. That of others belongs to the command
	// that the unit had, and may ask another port, without a password, or a file that is not there.
	Grouped bool
	// First tells that its first process has the others in hand, as PostgreSQL's: a signal to stop
	// is for that alone, and SIGHUP has it read its configuration anew.
	First bool
	// Unreached says why the agent cannot work with the database as it runs now;
	// empty where it can. Nil where that is not to be found out.
	Unreached func() string
}

// Apply writes what cfg needs, and removes what another configuration needed.
func (h Host) Apply(cfg config.Config, configPath string) error {
	var dbs []*database
	for _, d := range cfg.All() {
		if d.Supervisor != config.SupervisorSystemd {
			continue
		}
		db, err := h.look(d)
		if err != nil {
			return err
		}
		if len(dbs) > 0 && db.user != dbs[0].user {
			return fmt.Errorf("unit %s runs as user %s, and %s as %s: the agent is the user of all databases of its host; give them one, by User= in a drop-in of their units",
				db.unit, db.user, dbs[0].unit, dbs[0].user)
		}
		if err := h.notePGData(cfg, configPath, db); err != nil {
			return err
		}
		dbs = append(dbs, db)
	}
	want := files(cfg, configPath, dbs)
	stale, err := written(h.Root)
	if err != nil {
		return err
	}
	changed := false
	for _, f := range want {
		path := filepath.Join(h.Root, f.path)
		stale = slices.DeleteFunc(stale, func(p string) bool { return p == path })
		wrote, err := h.write(path, f.content)
		if err != nil {
			return err
		}
		changed = changed || wrote
	}
	for _, path := range stale {
		if err := h.drop(path); err != nil {
			return err
		}
		changed = true
	}
	if len(dbs) > 0 {
		if err := h.own(cfg, dbs); err != nil {
			return err
		}
	}
	for _, db := range dbs {
		if db.enabled {
			if err := h.systemctl("disable", db.unit); err != nil {
				return err
			}
			h.say("%s is not started at boot any more: the agent starts it", db.unit)
		}
	}
	if !changed {
		h.say("nothing was to be changed")
	}
	err = h.reload() // also when nothing was: one that was interrupted wrote it
	if h.Root == "" {
		for _, db := range dbs {
			h.hints(db)
		}
	}
	return err
}

// own has the databases' user have what it needs.
func (h Host) own(cfg config.Config, dbs []*database) error {
	user := dbs[0].user
	if err := h.join(user); err != nil {
		return err
	}
	for _, db := range dbs {
		if err := h.give(user, db.DataDir, false); err != nil {
			return err
		}
		if err := h.ownVolumes(db); err != nil {
			return err
		}
	}
	if home := cfg.Home(); !within(home, cfg.DataDir) { // there the agent makes it
		if err := h.give(user, home, false); err != nil {
			return err
		}
	}
	if h.active(config.AgentUnit) {
		h.say("%s runs: its next start is as user %s", config.AgentUnit, user)
		return nil
	}
	return h.give(user, cfg.DataDir, true)
}

// Remove removes all that Apply wrote, and has the database started at boot where it was before.
// One that fails, or is interrupted, can be repeated: what is written there is forgotten last.
func (h Host) Remove() error {
	paths, err := written(h.Root)
	if err != nil {
		return err
	}
	if len(paths) == 0 {
		h.say("nothing is there to be removed")
		return h.reload()
	}
	var enable []string
	left := ""
	for _, path := range paths {
		raw, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		unit := strings.TrimSuffix(filepath.Base(filepath.Dir(path)), ".d")
		if strings.Contains(string(raw), enabledBefore+"=yes\n") {
			enable = append(enable, unit)
		}
		if _, rest, ok := strings.Cut(string(raw), "\nUser="); ok && unit == config.AgentUnit {
			left, _, _ = strings.Cut(rest, "\n")
		}
	}
	for _, unit := range enable {
		if err := h.enable(unit); err != nil {
			return err
		}
	}
	if left != "" {
		if _, err := h.run("gpasswd", append(h.chroot("-Q"), "-d", left, group)...); err == nil {
			h.say("user %s is no member of group %s any more", left, group)
		}
	}
	for _, path := range paths {
		if err := h.drop(path); err != nil {
			return err
		}
	}
	h.say("the database's unit is as its own package made it: with its next start it may come up with writes, whoever is the primary")
	return h.reload()
}

// enable has a unit started at boot again, if it is still one that can be.
func (h Host) enable(unit string) error {
	if _, _, err := findUnit(h.Root, unit); err != nil {
		h.say("%s is not started at boot again: %v", unit, err)
		return nil
	}
	if err := h.systemctl("enable", unit); err != nil {
		return err
	}
	h.say("%s is started at boot again", unit)
	return nil
}

// signalName is one as systemd takes it; what a program says goes into a unit.
var signalName = regexp.MustCompile(`^(SIG)?[A-Z][A-Z0-9]*([+-][0-9]+)?$`)

// look finds a database's unit, whom it runs as, and how it is stopped.
func (h Host) look(d config.Database) (*database, error) {
	unit, path, err := findUnit(h.Root, d.Unit)
	if err != nil {
		return nil, fmt.Errorf("database.unit: %w", err)
	}
	engine := h.Engines[d.Slot]
	db := &database{Database: d, unit: unit, signal: engine.StopSignal, first: engine.First}
	if err := h.layout(db, path); err != nil {
		return nil, err
	}
	if db.signal != "" && !signalName.MatchString(db.signal) {
		return nil, fmt.Errorf("unit %s: the engine of service %s stops its database by %q, which is no signal", unit, d.Slot, db.signal)
	}
	if engine.Grouped {
		if db.stops, err = settings(h.Root, unit, path, "ExecStop"); err != nil {
			return nil, err
		}
		db.stops = db.stops[1+lastEmpty(db.stops):]
	}
	if kind, err := setting(h.Root, unit, path, "Type"); err != nil {
		return nil, err
	} else if kind == "oneshot" {
		return nil, fmt.Errorf("database.unit: unit %s runs no database itself (Type=oneshot), it starts others, which would come up with writes: name the one that does, such as postgresql@15-main.service", unit)
	}
	if db.user, err = setting(h.Root, unit, path, "User"); err != nil {
		return nil, err
	}
	db.own = db.user != ""
	if !db.own {
		if db.user, err = h.owner(d.DataDir); err != nil && len(db.volumes) > 0 { // not made yet
			db.user, err = h.owner(db.volumes[0])
		}
		if err != nil {
			return nil, fmt.Errorf("unit %s names no user, so it is the owner of database.data_dir: %w", unit, err)
		}
	}
	if db.user == "root" || db.user == "0" {
		return nil, fmt.Errorf("unit %s: user %s: the agent runs as the database's user, and never as root; give the database a user of its own", unit, db.user)
	}
	if strings.ContainsAny(db.user, "%$ ") {
		return nil, fmt.Errorf("unit %s: user %q: only a plain name can be the agent's too", unit, db.user)
	}
	if db.groups, err = h.serverGroups(db, path); err != nil {
		return nil, err
	}
	// What was written before says so of the time before; systemd is asked only then.
	before, err := os.ReadFile(filepath.Join(h.Root, dropInOf(unit)))
	switch {
	case err == nil:
		db.enabled = strings.Contains(string(before), enabledBefore+"=yes\n")
	case errors.Is(err, fs.ErrNotExist):
		db.enabled = h.enabled(unit)
	default:
		return nil, err
	}
	return db, nil
}

// lastEmpty is the place of the last value that takes those before it away; -1 where none does.
func lastEmpty(values []string) int {
	for i, v := range slices.Backward(values) {
		if v == "" {
			return i
		}
	}
	return -1
}

// hints are what a person should know of the database as it is at this moment.
func (h Host) hints(db *database) {
	if unreached := h.Engines[db.Slot].Unreached; unreached != nil && h.active(db.unit) {
		if why := unreached(); why != "" {
			h.say("%s runs on as it was started, and its agent cannot work with it like that: %s", db.unit, why)
		}
	}
	if by, _ := h.run("systemctl", "show", "--property=WantedBy,RequiredBy", "--value", db.unit); strings.TrimSpace(by) != "" {
		h.say("%s is still started at boot, by %s: that is safe, as it comes up without writes", db.unit, strings.Join(strings.Fields(by), ", "))
	}
}

func (h Host) say(format string, args ...any) { fmt.Fprintf(h.Out, format+"\n", args...) }

// write says whether the file was not as it is now.
func (h Host) write(path, content string) (bool, error) {
	old, err := os.ReadFile(path)
	if err == nil && string(old) == content {
		return false, nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return false, err
	}
	next := path + ".new"
	if err := os.WriteFile(next, []byte(content), 0o644); err != nil {
		return false, err
	}
	if err := os.Rename(next, path); err != nil {
		return false, err
	}
	h.say("wrote %s", path)
	return true, nil
}

// drop removes a file, and its directory if that is a unit's and empty now.
func (h Host) drop(path string) error {
	if err := os.Remove(path); err != nil {
		return err
	}
	if filepath.Base(path) == dropIn {
		_ = os.Remove(filepath.Dir(path))
	}
	h.say("removed %s", path)
	return nil
}

// join makes the user a member of the group that has the configuration and the control socket.
func (h Host) join(name string) error {
	raw, err := os.ReadFile(filepath.Join(h.Root, "/etc/group"))
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(raw)) {
		if f := strings.Split(strings.TrimSpace(line), ":"); len(f) == 4 && f[0] == group && slices.Contains(strings.Split(f[3], ","), name) {
			return nil
		}
	}
	if _, err := h.run("usermod", append(h.chroot("-R"), "-a", "-G", group, name)...); err != nil {
		return err
	}
	h.say("user %s is a member of group %s now, which has the configuration and the control socket", name, group)
	return nil
}

// give makes a directory the user's, if it is another's.
func (h Host) give(name, dir string, all bool) error {
	if h.Root != "" {
		return nil // its users are not those of this host; the units do it at their first start
	}
	u, err := user.Lookup(name)
	if err != nil {
		return err
	}
	uid, _ := strconv.Atoi(u.Uid)
	gid, _ := strconv.Atoi(u.Gid)
	dir = filepath.Clean(dir)
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil { // the user has to get through
		return err
	}
	if err := os.Mkdir(dir, 0o750); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	if int(info.Sys().(*syscall.Stat_t).Uid) == uid {
		return nil
	}
	if err := giveTo(uid, gid, dir, all); err != nil {
		return fmt.Errorf("give %s to user %s: %w; by hand: chown -RH %s: %s", dir, name, err, name, dir)
	}
	h.say("%s is user %s's now", dir, name)
	return nil
}

// giveTo makes a directory a user's, or all of it. Whoever it belongs to until then may put links
// into it meanwhile: nothing outside of it is reached by them. The directory itself comes last, so
// that one that was interrupted is repeated.
func giveTo(uid, gid int, dir string, all bool) error {
	above, err := os.OpenRoot(filepath.Dir(dir))
	if err != nil {
		return err
	}
	defer above.Close()
	tree, err := above.OpenRoot(filepath.Base(dir))
	if err != nil {
		return err
	}
	defer tree.Close()
	if all {
		err = fs.WalkDir(tree.FS(), ".", func(path string, _ fs.DirEntry, err error) error {
			if err != nil || path == "." {
				return err
			}
			return tree.Lchown(path, uid, gid)
		})
	}
	if err != nil {
		return err
	}
	return tree.Lchown(".", uid, gid)
}

func (h Host) owner(dir string) (string, error) {
	info, err := os.Stat(filepath.Join(h.Root, dir))
	if err != nil {
		return "", err
	}
	u, err := user.LookupId(strconv.Itoa(int(info.Sys().(*syscall.Stat_t).Uid)))
	if err != nil {
		return "", err
	}
	return u.Username, nil
}

func (h Host) chroot(flag string) []string {
	if h.Root == "" {
		return nil
	}
	return []string{flag, h.Root}
}

func (h Host) enabled(unit string) bool {
	out, _ := h.run("systemctl", append(h.offline(), "is-enabled", unit)...)
	return strings.TrimSpace(out) == "enabled"
}

func (h Host) active(unit string) bool {
	if h.Root != "" {
		return false
	}
	_, err := h.run("systemctl", "is-active", unit)
	return err == nil
}

// reload has systemd read its units anew, where it runs.
func (h Host) reload() error {
	if _, err := os.Stat("/run/systemd/system"); err != nil || h.Root != "" {
		return nil
	}
	return h.systemctl("daemon-reload")
}

func (h Host) systemctl(args ...string) error {
	_, err := h.run("systemctl", append(h.offline(), args...)...)
	return err
}

func (h Host) offline() []string {
	if h.Root == "" {
		return nil
	}
	return []string{"--root=" + h.Root}
}

func (h Host) run(program string, args ...string) (string, error) {
	cmd := exec.Command(program, args...)
	var wrong strings.Builder
	cmd.Stderr = &wrong
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s %s: %w: %s", program, strings.Join(args, " "), err, strings.TrimSpace(wrong.String()))
	}
	return string(out), err
}
