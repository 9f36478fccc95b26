package patroni

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// cloneCommand converts the first replica creation method listed before basebackup.
func (v *conversion) cloneCommand(db *doc) {
	say := func(format string, args ...any) {
		const key = "create_replica_methods"
		v.say(Remark{Differs, "postgresql." + key, v.pg.where(key), fmt.Sprintf(format, args...)})
	}
	taken := false
	for _, name := range v.methods() {
		command := v.restores(name)
		switch {
		case name == "basebackup":
			taken = true
		case taken:
			say("This setting lists the replica creation method %s, which was not converted because "+
				"Ferryman supports only one clone_command, with pg_basebackup as the fallback.", name)
		case command == "":
			say("This setting lists the replica creation method %s, which was not converted because "+
				"Ferryman cannot tell that method which directory to restore into. Set "+
				"database.clone_command to a command that restores into \"$PGDATA\".", name)
		default:
			taken = true
			db.str("clone_command", command)
			say("This setting lists the replica creation method %s, which was converted to "+
				"database.clone_command. The command restores into an empty directory, so leave disk "+
				"space for a second copy of the data. It is not passed --connstring.", name)
		}
	}
}

var (
	pgBackRest = regexp.MustCompile(`^(\S*/)?pgbackrest\s`)
	// inPlace matches the options for restoring over existing data and links.
	inPlace = regexp.MustCompile(`\s+--(delta|force|link-all|((pg1|db)-path|link-map)[= ]\S+)`)
)

// restores converts a method to a command that restores into $PGDATA, or "" if it cannot.
func (v *conversion) restores(name string) string {
	method := v.pg.get(name)
	command := strings.TrimSpace(cmp.Or(method.str("command"), name))
	if pgBackRest.MatchString(command) {
		return inPlace.ReplaceAllString(command, "") +
			` --pg1-path="$PGDATA" $(for t in $TABLESPACES; do echo --tablespace-map=$t; done)`
	}
	if method == nil || method.on("no_params") {
		return ""
	}
	option := func(name, value string) {
		command += " '--" + strings.ReplaceAll(name+"="+value, "'", `'\''`) + "'"
	}
	for _, key := range method.keys {
		if !slices.Contains([]string{"command", "no_params", "datadir"}, key) {
			option(key, method.str(key))
		}
	}
	option("scope", v.local.str("scope"))
	return command + ` --role=replica --datadir="$PGDATA"`
}
