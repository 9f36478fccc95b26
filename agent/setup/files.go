package setup

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"ferryman/agent/config"
)

// The names of what is written. The package's postrm knows them too.
const (
	unitsDir   = "/etc/systemd/system"
	dropIn     = "60-ferryman.conf"
	polkitRule = "/etc/polkit-1/rules.d/60-ferryman.rules"
	restarts   = "/etc/needrestart/conf.d/60-ferryman.conf"

	ownUser = "ferryman"
	group   = "ferryman"
)

// file is one that is written, or would be.
type file struct{ path, content string }

func dropInOf(unit string) string { return filepath.Join(unitsDir, unit+".d", dropIn) }

const header = "# Written by `ferryman setup` from the agent's configuration: changes are lost, `ferryman setup --remove` removes it.\n"

var unitName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9@_.:-]{0,199}\.service$`)

// database is the unit of a database as it is now, without what setup wrote.
type database struct {
	config.Database
	unit    string   // its whole name
	user    string   // who runs it
	groups  []string // the groups of a PostgreSQL server
	own     bool     // the unit says so itself
	enabled bool     // it is started at boot
	signal  string   // what ends it in good order; empty is what the unit says
	stops   []string // the unit's own commands for that, which go on to be its way to stop
	access  string   // the directory with the file that says who may log in, where that is not with the data
	volumes []string // the directories with its data, which may be elsewhere than DataDir
	learned bool     // PGData is that of the unit, and not in the configuration yet
	first   bool     // signals are for its first process alone, and SIGHUP has it read its configuration
}

// files are what a host needs for this configuration. Dbs is empty where systemd does not run the
// databases.
func files(cfg config.Config, configPath string, dbs []*database) []file {
	own := []string{"/var/lib/ferryman", "/run/ferryman"} // the units give them
	var writes []string
	add := func(paths ...string) {
		for _, p := range paths {
			in := func(dir string) bool { return within(p, dir) }
			if p != "" && !slices.ContainsFunc(own, in) && !slices.ContainsFunc(writes, in) {
				writes = append(writes, p)
			}
		}
	}
	add(cfg.DataDir)
	var data, units []string
	for _, db := range cfg.All() {
		add(db.DataDir, db.Home)
		if db.Supervisor != config.SupervisorSystemd {
			add(db.PGData)
			add(db.Tablespaces()...)
		}
		data = append(data, db.DataDir)
	}
	add(cfg.TLS.Dir, filepath.Dir(cfg.ControlSocket))
	if len(dbs) == 0 {
		if len(writes) == 0 {
			return nil
		}
		return []file{{dropInOf(config.AgentUnit), header + "[Service]\n" + writable(writes)}}
	}
	var all []file
	keep := header
	for _, db := range dbs {
		add(db.volumes...)
		add(db.access)
		all = append(all, file{dropInOf(db.unit), databaseDropIn(configPath, db, len(dbs) > 1)})
		units = append(units, db.unit)
		keep += fmt.Sprintf("$nrconf{override_rc}{qr(^%s$)} = 0;\n", regexp.QuoteMeta(db.unit))
	}
	// The line also has systemd remember the database's unit, and its invocation, while that is
	// down.
	first := fmt.Sprintf("[Unit]\n# When the host shuts down, the agent hands the primary over before its database is stopped.\nAfter=%s\n", strings.Join(units, " "))
	who := fmt.Sprintf("[Service]\n# The database's user: to the agent and the guard belong its data, and its end.\nUser=%s\n", dbs[0].user)
	return append(all,
		file{dropInOf(config.AgentUnit), header + first + who + writable(writes) + restoreAccess(dbs)},
		file{dropInOf(config.GuardUnit), header + who + writable(data)},
		file{polkitRule, rule(dbs[0].user, units)},
		file{restarts, keep},
	)
}

func within(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

func writable(paths []string) string {
	var b strings.Builder
	for _, p := range paths {
		fmt.Fprintf(&b, "ReadWritePaths=-%s\n", escape(p))
	}
	return b.String()
}

// escape keeps systemd from reading more into a path than it says.
func escape(path string) string {
	return strings.NewReplacer("%", "%%", `\`, `\\`, " ", `\x20`, `"`, `\x22`, "'", `\x27`,
		"\n", `\x0a`, "\r", `\x0d`).Replace(path)
}

// databaseDropIn has the unit run the engine's command in the place of its own: without writes, or
// not at all. Of several services it names its own.
func databaseDropIn(configPath string, db *database, several bool) string {
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	b.WriteString(header)
	line("[Unit]")
	line("# How often it is started is the cluster's to decide.")
	line("StartLimitIntervalSec=0")
	for _, dir := range db.volumes { // a disk that is missing is not an empty one
		line("RequiresMountsFor=%s", escape(dir))
	}
	if db.enabled {
		line("%s=yes", enabledBefore)
	}
	line("[Service]")
	line("# However it is started, it comes up without writes, which only the agent gives it, under a lease. Nothing starts it again but the agent.")
	line("Type=exec")
	line("Restart=no")
	line("RestartForceExitStatus=")
	line("PIDFile=")
	for _, key := range []string{"ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost", "ExecReload", "ExecStop", "ExecStopPost"} {
		line("%s=", key)
	}
	command := "/usr/bin/ferryman database"
	if configPath != DefaultConfig {
		command += " --config " + escape(configPath)
	}
	if several {
		command += " --slot " + db.Slot
	}
	line("ExecStart=%s", command)
	line("# However it is stopped: it saves its data, for as long as there are more of them.")
	line("ExecStop=-%s --stop", command)
	for _, stop := range db.stops {
		line("ExecStop=%s", stop)
	}
	if db.signal != "" {
		line("KillSignal=%s", db.signal)
	}
	if db.first {
		line("# The first process ends the others, in their order. What it leaves behind when it is killed, nobody needs.")
		line("KillMode=mixed")
		line("ExecReload=/bin/kill -HUP $MAINPID")
	}
	line("TimeoutStopSec=infinity")
	if !db.own {
		line("User=%s", db.user)
	}
	line("ReadWritePaths=-%s", escape(db.DataDir))
	for _, dir := range db.volumes {
		if !within(dir, db.DataDir) {
			line("ReadWritePaths=-%s", escape(dir))
		}
	}
	if db.PGData != "" {
		line("Environment=PGDATA=%s", escape(db.PGData))
	}
	line("# For a unit with NoExecPaths; where there is ProtectSystem, systemd takes that away from what is named here. The database changes no program.")
	line("ExecPaths=-/usr/bin/ferryman -%s", escape(db.Home))
	line("BindReadOnlyPaths=-/usr/bin/ferryman -%s", escape(db.Home))
	return b.String()
}

// enabledBefore is a key that systemd passes over. It says that the unit was started at boot, for
// whoever removes what was written.
const enabledBefore = "X-Ferryman-EnabledBefore"

// rule allows the agent's user the verbs that the agent and its fence use, on the units that it is
// there for; and to ask the installer, which judges by itself.
func rule(user string, units []string) string {
	quote := func(s string) string { raw, _ := json.Marshal(s); return string(raw) }
	var named []string
	for _, unit := range units {
		named = append(named, "unit == "+quote(unit))
	}
	one := strings.Join(named, " || ")
	if len(named) > 1 {
		one = "(" + one + ")"
	}
	return strings.ReplaceAll(header, "#", "//") + fmt.Sprintf(`polkit.addRule(function (action, subject) {
	if (action.id != "org.freedesktop.systemd1.manage-units" || subject.user != %s) {
		return;
	}
	var unit = action.lookup("unit"), verb = action.lookup("verb");
	if (%s && ["start", "stop", "restart", "kill"].indexOf(verb) >= 0 ||
		unit == %s && ["start", "stop", "restart"].indexOf(verb) >= 0 ||
		/^ferryman-install@(stage|switch)-[0-9a-f]{64}\.service$/.test(unit) && verb == "start") {
		return polkit.Result.YES;
	}
});
`, quote(user), one, quote(config.GuardUnit))
}

// written are the files that are there now, of any configuration.
func written(root string) ([]string, error) {
	found, err := filepath.Glob(filepath.Join(root, unitsDir, "*.d", dropIn))
	if err != nil {
		return nil, err
	}
	for _, path := range []string{polkitRule, restarts} {
		if _, err := os.Lstat(filepath.Join(root, path)); err == nil {
			found = append(found, filepath.Join(root, path))
		} else if !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
	}
	return found, nil
}
