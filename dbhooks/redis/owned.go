package redis

import (
	"fmt"
	"slices"
	"strings"
)

// Change describes a line of the host's own redis.conf that Ferryman overrides or rejects.
type Change struct {
	At      string // file:line
	Line    string // without passwords
	Now     string // the replacement line; empty if the server's default applies
	Why     string
	Refused bool // the line prevents a start; Why gives the remedy
}

func (c Change) String() string {
	switch {
	case c.Refused:
		return fmt.Sprintf("%s: %s: not supported: %s", c.At, c.Line, c.Why)
	case c.Now == "":
		return fmt.Sprintf("%s: %s: will be ignored: %s", c.At, c.Line, c.Why)
	}
	return fmt.Sprintf("%s: %s: will be replaced by `%s`: %s", c.At, c.Line, c.Now, c.Why)
}

// rule describes a directive that Ferryman manages. By default, it is rejected as a parameter of
// the desired state.
type rule struct {
	harmless string // the value that is equivalent to omitting the directive
	allowed  bool   // a parameter may set the harmless value
	refused  bool   // any other value prevents a start instead of being overridden
	quiet    bool   // override without reporting it
	replaced bool   // keep the host's value unless Ferryman sets one
	wish     bool   // a parameter may set any value; only the host's file is overridden
	why      string
}

// rules is keyed by the result of canonicalName. The configuration must not undo settings
// made at run time, above all a fence.
var rules = map[string]rule{
	"bind": {why: "other nodes must be able to connect to database.address"},
	"port": {why: "the port is taken from database.address and database.listen"},
	"dir":  {why: "the data directory is taken from database.data_dir"},
	"dbfilename": {harmless: snapshotName, refused: true,
		why: "the RDB file must be named " + snapshotName + "; stop the server, rename the file and remove this line"},
	"appendfilename": {harmless: "appendonly.aof", refused: true,
		why: "the AOF must have its default name; stop the server, rename the files and remove this line"},
	"appenddirname": {harmless: logName, refused: true,
		why: "the AOF directory must be named " + logName + "; stop the server, rename the directory and remove this line"},
	"appendonly": {harmless: "yes", wish: true,
		why: "Ferryman enables the AOF unless the desired state sets the parameter appendonly to no"},
	"daemonize": {quiet: true,
		why: "Redis must run in the foreground so that its supervisor notices when it exits"},
	"supervised": {quiet: true, allowed: true, harmless: "no",
		why: "Redis must run in the foreground so that its supervisor notices when it exits"},
	"replicaof":         {why: "Ferryman chooses the primary"},
	"replica-read-only": {harmless: "yes", why: "only the primary may accept writes"},
	"replica-serve-stale-data": {harmless: "yes", allowed: true,
		why: "a replica must answer its agent's queries even while the primary is down"},
	"min-replicas-to-write": {harmless: "0", why: "Ferryman uses this setting to fence a primary (block its writes)"},
	"min-replicas-max-lag":  {harmless: "10", why: "Ferryman uses this setting to fence a primary (block its writes)"},
	"repl-ping-replica-period": {harmless: pingPeriod,
		why: "Ferryman controls replication pings, because a ping sent by a fenced primary would force " +
			"it into a full resync"},
	"repl-backlog-ttl": {quiet: true,
		why: "the replication ID and backlog must be kept while replicas are disconnected"},
	"shutdown-on-sigterm": {harmless: "default",
		why: "Redis must save its replication offset at shutdown to avoid a full resync"},
	"requirepass":           {replaced: true, why: "the password is taken from database.password_file"},
	"masterauth":            {replaced: true, why: "the password is taken from database.password_file"},
	"masteruser":            {replaced: true, why: "replicas log in as database.username"},
	"replica-announce-ip":   {why: "replicas announce database.address"},
	"replica-announce-port": {why: "replicas announce database.address"},
	"tls-replication": {harmless: "no", allowed: true, refused: true,
		why: "replicas connect to database.address; for TLS replication, put the tls-port in that " +
			"address and set database.tls_ca_file"},
	"tls-port": {replaced: true, wish: true,
		why: "when database.tls_ca_file is set, the TLS port is taken from database.address and database.listen"},
	originSetting: {quiet: true, why: "Ferryman uses this setting to store the replication ID that the server " +
		"had before its promotion"},
	"cluster-enabled": {harmless: "no", refused: true, why: "Redis Cluster manages its own failover"},
	"sentinel": {refused: true,
		why: "this is a Sentinel configuration, not a Redis server configuration"},
}

// requiredCommands lists the commands that the engine and the replicas use.
var requiredCommands = []string{
	"auth", "bgsave", "client", "config", "hello", "info", "lastsave", "ping", "psync", "replconf", "replicaof",
	"select", "slaveof", "sync", "time", "wait",
}

// secretDirectives lists the directives whose values are never shown.
var secretDirectives = []string{"requirepass", "masterauth", "user", "tls-key-file-pass", "tls-client-key-file-pass"}

// canonicalName returns the canonical name of a directive, resolving aliases such as slaveof.
func canonicalName(name string) string {
	name = strings.ToLower(name)
	switch name {
	case "primaryauth":
		return "masterauth"
	case "primaryuser":
		return "masteruser"
	}
	return strings.ReplaceAll(name, "slave", "replica")
}

// whyUnsupported returns why a directive is unsupported, whatever its source, or "".
func whyUnsupported(d directive) string {
	name, value := canonicalName(d.name), strings.ToLower(strings.Join(d.args, " "))
	if r, ok := rules[name]; ok && r.refused && value != r.harmless {
		return r.why
	}
	if name == "rename-command" && len(d.args) > 0 && slices.Contains(requiredCommands, strings.ToLower(d.args[0])) {
		return fmt.Sprintf("the agent or the replicas need the command %s; remove this line and restrict "+
			"users with an ACL instead (-%s)", strings.ToUpper(d.args[0]), strings.ToLower(d.args[0]))
	}
	return ""
}

// overrule splits the host's directives into those that are kept and those that are overridden or
// rejected. ours holds Ferryman's directives.
func overrule(own, ours []directive) (hold []directive, changes []Change) {
	for _, d := range own {
		shown := d
		if slices.Contains(secretDirectives, canonicalName(d.name)) {
			shown.args = []string{"..."}
		}
		i := slices.IndexFunc(ours, func(o directive) bool { return canonicalName(o.name) == canonicalName(d.name) })
		if i >= 0 && slices.Equal(ours[i].args, d.args) {
			continue
		}
		change := Change{At: d.at, Line: shown.String()}
		if why := whyUnsupported(d); why != "" {
			change.Why, change.Refused = why, true
			changes = append(changes, change)
			continue
		}
		r, ok := rules[canonicalName(d.name)]
		if !ok || r.replaced && i < 0 {
			hold = append(hold, d)
			continue
		}
		if r.quiet || strings.EqualFold(strings.Join(d.args, " "), r.harmless) {
			continue
		}
		change.Why = r.why
		if i >= 0 && !slices.Contains(secretDirectives, canonicalName(d.name)) {
			change.Now = ours[i].String()
		}
		changes = append(changes, change)
	}
	return hold, changes
}
