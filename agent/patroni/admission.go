package patroni

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// rules returns the pg_hba.conf lines that Patroni manages (written is true) or, failing that,
// those that it wrote once at bootstrap. lines is nil if neither is known.
func (v *conversion) rules() (lines *value, written bool) {
	if v.pg.str("parameters", "hba_file")+v.live.str("postgresql", "parameters", "hba_file") != "" {
		return nil, false
	}
	for _, from := range []*value{v.pg.get("pg_hba"), v.live.get("postgresql", "pg_hba")} {
		if from != nil && len(from.items) > 0 {
			return from, true
		}
	}
	return v.local.get("bootstrap", "pg_hba"), false
}

// admission reports what pg_hba.conf must allow. Agents and replicas log in as one user, whereas
// Patroni had one user for each purpose.
func (v *conversion) admission(user string) {
	name := user
	if strings.ContainsFunc(user, func(r rune) bool { return (r < 'a' || r > 'z') && (r < '0' || r > '9') && r != '_' }) {
		name = `"` + user + `"`
	}
	lines := map[string]string{"all": "host all " + name + " NETWORK scram-sha-256",
		"replication": "host replication " + name + " NETWORK scram-sha-256"}
	rules, written := v.rules()
	var missing []string
	for _, database := range []string{"all", "replication"} {
		if rules == nil || !slices.ContainsFunc(rules.items, func(r *value) bool { return admits(r.text, database, user) }) {
			missing = append(missing, lines[database])
		}
	}
	file := filepath.Join(v.configDir(), "pg_hba.conf")
	add := "to pg_hba.conf on every node:"
	if written {
		add = "with `patronictl edit-config` or in this file on every node, while Patroni is still running:"
	}
	switch {
	case rules == nil:
		v.say(Remark{First, "postgresql.pg_hba", "", fmt.Sprintf("pg_hba.conf is not managed by Patroni "+
			"here. The agents and the replicas log in as %s, so make sure that pg_hba.conf on every node "+
			"accepts that user from all nodes, with lines such as:\n%s", user, strings.Join(missing, "\n"))})
	case len(missing) > 0:
		v.say(Remark{First, "postgresql.pg_hba", rules.at, fmt.Sprintf("pg_hba.conf does not allow all "+
			"the connections that the agents and the replicas make from other nodes as user %s. Add these lines %s\n%s",
			user, add, strings.Join(missing, "\n"))})
	}
	if written {
		v.access(rules, file)
	}
}

// access converts the pg_hba.conf lines that Patroni manages to database.access in the desired
// state, which applies to all nodes.
func (v *conversion) access(rules *value, file string) {
	for _, r := range rules.items {
		if line := strings.TrimSpace(r.text); strings.ContainsFunc(line, unprintable) {
			v.say(Remark{First, "postgresql.pg_hba", r.at, fmt.Sprintf("pg_hba.conf has a line with "+
				"control characters, which the desired state does not allow, and was not converted. The "+
				"rules remain in %s as Patroni last wrote them. Copy them to database.access in %s, or "+
				"maintain that file on every node.", file, DesiredFile)})
			v.rulesOfAll = nil
			return
		} else if line != "" {
			v.rulesOfAll = append(v.rulesOfAll, line)
		}
	}
	text := fmt.Sprintf("The list of pg_hba rules was converted to database.access in %s, which applies "+
		"to all nodes. Ferryman puts the rules for its own connections before these lines.", DesiredFile)
	if rules == v.pg.get("pg_hba") {
		text += fmt.Sprintf(" The rules came from this node's file. If other nodes have different rules, "+
			"remove database.access, and each node keeps its own %s.", file)
	}
	v.say(Remark{Differs, "postgresql.pg_hba", rules.at, text})
}

// admits reports whether a pg_hba.conf line may allow user to connect from another host.
func admits(line, database, user string) bool {
	f := strings.Fields(line)
	if len(f) < 5 || !strings.HasPrefix(f[0], "host") || f[len(f)-1] == "reject" || f[4] == "reject" {
		return false
	}
	if host, _, _ := strings.Cut(f[3], "/"); loopback(host) || f[3] == "samehost" {
		return false
	}
	has := func(list string, one ...string) bool {
		return slices.ContainsFunc(strings.Split(list, ","), func(s string) bool {
			return slices.Contains(one, strings.Trim(s, `"`)) || strings.ContainsAny(s[:min(1, len(s))], "+/@")
		})
	}
	if database == "all" {
		return has(f[1], "all", "postgres") && has(f[2], "all", user)
	}
	return has(f[1], database) && has(f[2], "all", user)
}
