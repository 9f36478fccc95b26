package conf

import (
	"fmt"
	"slices"
	"strings"
)

// generatedCommands maps the commands that a server writes to its replicas and its AOF of its own
// accord, always under their usual names, to the client commands that cause that. Without any, the
// server needs no client for it: keys expire and are evicted, and some commands have several
// effects.
var generatedCommands = map[string][]string{
	"del": nil, "multi": nil, "exec": nil,

	"set":        {"getset", "incrbyfloat", "psetex", "setex"},
	"pexpireat":  {"expire", "expireat", "getex", "pexpire"},
	"persist":    {"getex"},
	"hset":       {"hincrbyfloat"},
	"hdel":       {"hexpire", "hexpireat", "hgetdel", "hgetex", "hpexpire", "hpexpireat", "hsetex"},
	"hpexpireat": {"hexpire", "hexpireat", "hgetex", "hpexpire"},
	"hpersist":   {"hgetex"},
	"hsetex":     {"hincrbyfloat"},
	"lpop":       {"blmpop", "blpop", "lmpop"},
	"rpop":       {"blmpop", "brpop", "lmpop"},
	"lmove":      {"blmove"},
	"rpoplpush":  {"brpoplpush"},
	"srem":       {"spop"},
	"zadd":       {"geoadd"},
	"zpopmin":    {"bzmpop", "bzpopmin", "zmpop"},
	"zpopmax":    {"bzmpop", "bzpopmax", "zmpop"},
	"xclaim":     {"xautoclaim", "xreadgroup"},
	"xgroup":     {"xreadgroup"},
}

// rewriteCommands are those of which an AOF rewrite consists without aof-use-rdb-preamble.
var rewriteCommands = []string{
	"function", "hmset", "hpexpireat", "pexpireat", "rpush", "sadd", "set", "xadd", "xclaim", "xgroup", "xsetid", "zadd",
}

// lazyfreeSettings make a server send UNLINK in place of DEL. Valkey has them on by default.
var lazyfreeSettings = []string{"lazyfree-lazy-eviction", "lazyfree-lazy-expire", "lazyfree-lazy-server-del"}

// HarmfulRenames rejects the lines that rename a command that replication or the AOF needs. The
// replicas would skip that command, and the server could not load its own AOF.
func HarmfulRenames(lines []Directive) (wrong []Change) {
	renames := slices.DeleteFunc(slices.Clone(lines), func(d Directive) bool {
		return d.Name != "rename-command" || len(d.Args) != 2
	})
	isEnabled := func(command string) bool {
		return !slices.ContainsFunc(renames, func(d Directive) bool { return strings.EqualFold(d.Args[0], command) && d.Args[1] == "" })
	}
	isOff := func(setting string) bool {
		d, _ := Last(lines, setting)
		return strings.EqualFold(d.Value(), "no")
	}
	for _, d := range renames {
		command := strings.ToLower(d.Args[0])
		causes, generated := generatedCommands[command]
		if generated && (causes == nil || slices.ContainsFunc(causes, isEnabled)) ||
			isOff("aof-use-rdb-preamble") && slices.Contains(rewriteCommands, command) ||
			command == "unlink" && slices.ContainsFunc(lazyfreeSettings, func(s string) bool { return !isOff(s) }) {
			// The new name may serve as a password.
			wrong = append(wrong, Change{At: d.At, Line: d.Name + " " + d.Args[0] + " ...", Refused: true,
				Why: fmt.Sprintf("the server itself writes %s to its replicas and its AOF; remove this line and "+
					"restrict users with an ACL instead (-%s)", strings.ToUpper(command), command)})
		}
	}
	return wrong
}
