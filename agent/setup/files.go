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
	"ferryman/dbhooks/builtin"
	"ferryman/dbhooks/engine"
)

// The names of the files and accounts that setup uses. The package's postrm script also has them.
const (
	unitsDir   = "/etc/systemd/system"
	dropIn     = "60-ferryman.conf"
	anyDropIn  = "60-ferryman*.conf" // of any instance
	polkitRule = "/etc/polkit-1/rules.d/60-ferryman.rules"
	restarts   = "/etc/needrestart/conf.d/60-ferryman.conf"

	ownUser = "ferryman"
	group   = "ferryman"
)

type file struct{ path, content string }

// dropInFor returns the path of an instance's drop-in for a unit.
func dropInFor(i config.Instance, unit string) string {
	return filepath.Join(unitsDir, unit+".d", i.Qualify(dropIn))
}

const header = "# Written by `ferryman setup`, which overwrites manual changes. " +
	"Remove it with `ferryman setup --remove`.\n"

func headerFor(i config.Instance) string {
	return strings.Replace(header, " --remove", i.Flag()+" --remove", 1)
}

var unitName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9@_.:-]{0,199}\.service$`)

// database is a service's unit as it was before setup.
type database struct {
	config.Database
	layout      engine.Layout
	unit        string   // full unit name
	user        string   // runs the server
	groups      []string // the server's groups, if backup tools need them
	hasUser     bool     // the unit sets User=
	sandboxed   bool     // the unit may see directories read-only
	enabled     bool     // the unit was started at boot
	signal      string   // overrides KillSignal= unless empty
	stops       []string // the unit's own ExecStop commands that are kept
	mainProcess bool     // see Engine.First
}

// hasRoles reports whether the database has several kinds of service and no primary to fence.
func (db *database) hasRoles() bool { return len(builtin.Get(db.Engine).Roles) > 0 }

// roleOrder returns the lines that order db after the host's services of earlier roles. At shutdown
// a data node must stop while the arbitrator is still running.
func roleOrder(db *database, all []*database) string {
	rank := map[string]int{}
	for i, role := range builtin.Get(db.Engine).Roles {
		rank[role.Name] = i
	}
	var earlier []string
	for _, other := range all {
		if rank[other.Tier] < rank[db.Tier] {
			earlier = append(earlier, other.unit)
		}
	}
	if len(earlier) == 0 {
		return ""
	}
	return "[Unit]\nAfter=" + strings.Join(earlier, " ") + "\n"
}

// files returns the files that the host needs for cfg. dbs is empty unless systemd supervises the
// databases.
func files(cfg config.Config, configPath string, dbs []*database) []file {
	i := cfg.Instance
	header := headerFor(i)
	// The packaged units already have write access to these directories.
	own := []string{i.StateDir(), i.RunDir()}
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
			add(configuredDirs(db)...)
		}
		data = append(data, db.DataDir)
	}
	add(cfg.TLS.Dir, filepath.Dir(cfg.ControlSocket))
	add(cfg.Backups.Directories...)
	if len(dbs) > 0 { // for `ferryman backups enable`; the directory's owner decides
		add(cfg.Backups.SecretsDir)
	}
	if len(dbs) == 0 {
		if len(writes) == 0 && journalAccess(cfg) == "" {
			return nil
		}
		head := header
		if i == "" && configPath != DefaultConfig {
			head += configComment + commandLine(configPath) + "\n"
		}
		return []file{{dropInFor(i, i.AgentUnit()), head + "[Service]\n" + writable(writes) + homeAccess(writes) + journalAccess(cfg)}}
	}
	var all []file
	keep := header
	for _, db := range dbs {
		add(db.layout.Volumes...)
		add(configuredDirs(db.Database)...)
		add(db.layout.ConfigDirs...)
		all = append(all, file{dropInFor(i, db.unit), header + databaseDropIn(i, configPath, db, len(dbs) > 1) +
			db.writable(cfg.Backups.Directories...) + roleOrder(db, dbs)})
		units = append(units, db.unit)
		keep += fmt.Sprintf("$nrconf{override_rc}{qr(^%s$)} = 0;\n", escapePerlPattern(db.unit))
	}
	if dbs[0].hasRoles() {
		all = append(all, file{dropInFor(i, "multi-user.target"), header + "[Unit]\n" +
			"# The database decides by itself whether it can serve, so it starts even without a Raft quorum.\n" +
			"Wants=" + strings.Join(units, " ") + "\n"})
	}
	// After= also keeps the database's unit loaded while it is stopped, so that systemd remembers
	// its invocation ID.
	first := fmt.Sprintf("[Unit]\n# At host shutdown, the agent switches over before the database is stopped.\n"+
		"After=%s\n", strings.Join(units, " "))
	who := fmt.Sprintf("[Service]\n# Run as the database user, to manage its files and signal its processes.\n"+
		"User=%s\n", dbs[0].user) + homeAccess(writes)
	if builtin.Get(dbs[0].Engine).Pooler {
		all = append(all, file{dropInFor(i, i.PoolerUnit()), header + "[Service]\nUser=" + dbs[0].user + "\n"})
	}
	return append(all,
		file{dropInFor(i, i.AgentUnit()), header + first + who + writable(writes) + backupToolAccess(dbs) + journalAccess(cfg)},
		file{dropInFor(i, i.GuardUnit()), header + who + writable(data)},
		file{i.Qualify(polkitRule), strings.ReplaceAll(header, "#", "//") + rule(i, dbs[0].user, units)},
		file{i.Qualify(restarts), keep},
	)
}

// journalAccess lets the agent read the logs for operators who cannot log in.
func journalAccess(cfg config.Config) string {
	if len(cfg.Remote.OperatorKeys) == 0 {
		return ""
	}
	return "# For `ferryman logs` and the support bundle through the api-server.\nSupplementaryGroups=systemd-journal\n"
}

func within(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

func writable(paths []string) string {
	var b strings.Builder
	for _, p := range paths {
		fmt.Fprintf(&b, "ReadWritePaths=-%s\n", escapeListed(p))
	}
	return b.String()
}

// writable exempts paths from the unit's sandbox, if it has one. An exemption is a bind mount, with
// which the server would keep writing to a disk that the host has unmounted.
func (db *database) writable(paths ...string) string {
	return writable(slices.DeleteFunc(slices.Clone(paths), func(p string) bool {
		return !db.sandboxed && (db.Home == "" || !within(p, db.Home)) // the drop-in protects Home
	}))
}

// homeAccess returns the setting without which ProtectHome would hide one of the paths.
func homeAccess(paths []string) string {
	if slices.ContainsFunc(paths, func(p string) bool { return within(p, "/home") }) {
		return "ProtectHome=read-only\n"
	}
	return ""
}

// commandKeys are the settings that make up a unit's commands.
var commandKeys = []string{
	"ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost", "ExecReload", "ExecStop", "ExecStopPost",
}

// databaseDropIn replaces the unit's command with `ferryman database`, which starts the server
// read-only. If the node has several services, the command names its service.
func databaseDropIn(i config.Instance, configPath string, db *database, several bool) string {
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	line("[Unit]")
	line("# Ferryman limits the restart rate itself.")
	line("StartLimitIntervalSec=0")
	// A missing disk must not look like an empty one.
	for _, dir := range slices.Concat(db.layout.Volumes, db.layout.RequiredMounts) {
		line("RequiresMountsFor=%s", escapeListed(dir))
	}
	if db.enabled {
		line("%s=yes", enabledBefore)
	}
	line("[Service]")
	if db.hasRoles() {
		line("# With its own group the agent can see in /proc whether a start makes progress.")
		line("Group=%s", group)
	} else {
		line("# The database always starts read-only. Only the agent enables writes or restarts it.")
	}
	line("Type=exec")
	line("Restart=no")
	line("RestartForceExitStatus=")
	line("PIDFile=")
	for _, key := range commandKeys {
		line("%s=", key)
	}
	command := "/usr/bin/ferryman database" + i.Flag()
	if i == "" && configPath != DefaultConfig {
		command += " --config " + commandLine(configPath)
	}
	if several {
		command += " --slot " + db.Slot
	}
	line("ExecStart=%s", command)
	line("# Save the data before every stop, however long that takes.")
	line("ExecStop=-%s --stop", command)
	for _, stop := range db.stops {
		line("ExecStop=%s", stop)
	}
	if db.signal != "" {
		line("KillSignal=%s", db.signal)
	}
	if db.mainProcess {
		line("# Signal only the main process, which stops its children. Any that remain are killed.")
		line("KillMode=mixed")
		line("ExecReload=/bin/kill -HUP $MAINPID")
	}
	line("TimeoutStopSec=infinity")
	if !db.hasUser {
		line("User=%s", db.user)
	}
	line("ReadWritePaths=-%s", escapeListed(db.DataDir))
	for _, dir := range db.layout.Volumes {
		if !within(dir, db.DataDir) {
			b.WriteString(db.writable(dir))
		}
	}
	for _, variable := range db.layout.Environment {
		line("Environment=%s", escape(variable))
	}
	line("# ExecPaths is for units with NoExecPaths. It lifts ProtectSystem, so mount the paths read-only.")
	line("ExecPaths=-/usr/bin/ferryman -%s", escapeListed(db.Home))
	line("BindReadOnlyPaths=-/usr/bin/ferryman -%s", escapeListed(db.Home))
	return b.String()
}

// enabledBefore is a key that systemd ignores. It tells Remove that the unit was enabled.
const enabledBefore = "X-Ferryman-EnabledBefore"

// rule returns the polkit rule that lets the agent's user control the database and guard units, and
// start the installer, which does its own authorization.
func rule(i config.Instance, user string, units []string) string {
	quote := func(s string) string { raw, _ := json.Marshal(s); return string(raw) }
	var named []string
	for _, unit := range units {
		named = append(named, "unit == "+quote(unit))
	}
	one := strings.Join(named, " || ")
	if len(named) > 1 {
		one = "(" + one + ")"
	}
	return fmt.Sprintf(`polkit.addRule(function (action, subject) {
	if (action.id != "org.freedesktop.systemd1.manage-units" || subject.user != %s) {
		return;
	}
	var unit = action.lookup("unit"), verb = action.lookup("verb");
	if (%s && ["start", "stop", "restart", "kill"].indexOf(verb) >= 0 ||
		unit == %s && ["start", "stop", "restart"].indexOf(verb) >= 0 ||
		/^%s(stage|switch)-[0-9a-f]{64}\.service$/.test(unit) && verb == "start") {
		return polkit.Result.YES;
	}
});
`, quote(user), one, quote(i.GuardUnit()), i.InstallerPrefix())
}

// TrialRule returns the rule that Apply would write for the units, and a path for trying it out
// without replacing an existing rule.
func TrialRule(i config.Instance, user string, units []string) (path, content string) {
	return i.Qualify(strings.Replace(polkitRule, "60-", "60-trial-", 1)),
		"// Left by an interrupted `ferryman quickstart`. You may remove it.\n" + rule(i, user, units)
}

// written returns the existing files of any previous setup of the instance.
func (h Host) written() ([]string, error) {
	root, i := h.Root, h.Instance
	found, err := filepath.Glob(filepath.Join(root, dropInFor(i, "*")))
	if err != nil {
		return nil, err
	}
	for _, path := range []string{i.Qualify(polkitRule), i.Qualify(restarts)} {
		if _, err := os.Lstat(filepath.Join(root, path)); err == nil {
			found = append(found, filepath.Join(root, path))
		} else if !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
	}
	return found, nil
}

// escape quotes the characters that systemd would interpret in a word of a unit file.
var escape = strings.NewReplacer("%", "%%", `\`, `\\`, " ", `\x20`, `"`, `\x22`, "'", `\x27`,
	"\t", `\x09`, "\n", `\x0a`, "\r", `\x0d`).Replace

// escapeListed is escape for settings that list paths. There, a backslash only protects the next
// character, so a line break cannot be written, but must still not end the line. A colon would
// begin the destination of a bind mount.
var escapeListed = strings.NewReplacer("%", "%%", `\`, `\\`, " ", `\ `, `"`, `\"`, "'", `\'`, ":", `\:`,
	"\t", "\\\t", "\n", `\x0a`, "\r", `\x0d`).Replace

// commandLine is escape for the arguments of a command, in which systemd also expands variables.
func commandLine(args ...string) string {
	var words []string
	for _, arg := range args {
		words = append(words, strings.ReplaceAll(escape(arg), "$", "$$"))
	}
	return strings.Join(words, " ")
}

// unescapeArgument undoes commandLine for one argument.
var unescapeArgument = strings.NewReplacer("%%", "%", `\\`, `\`, `\x20`, " ", `\x22`, `"`, `\x27`, "'",
	`\x09`, "\t", `\x0a`, "\n", `\x0d`, "\r", "$$", "$").Replace

// escapePerlPattern quotes text for Perl's qr(), in which @ would begin the name of an array.
func escapePerlPattern(text string) string {
	return strings.ReplaceAll(regexp.QuoteMeta(text), "@", `\@`)
}
