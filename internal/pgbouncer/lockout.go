package pgbouncer

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// CheckLockout returns an error if the lines of pg_hba.conf admit a client to the poolers, but make
// the server refuse the pooler of one of members. AdmitPoolers does not override such a rule,
// because that would also change it for the other clients on the database hosts.
func CheckLockout(lines string, members []netip.Addr) error {
	var rules []rule
	before := 0 // how many of them precede the lines that AdmitPoolers adds
	for line := range strings.Lines(lines) {
		if r, _ := parseRule(line); r != nil { // CheckRule reports the error
			if rules = append(rules, *r); !isReject(line) {
				before = len(rules)
			}
		}
	}
	for i, barrier := range rules[:before] {
		if barrier.admitsPooler() || barrier.kind == "hostnossl" {
			continue
		}
		for j, r := range rules {
			for _, l := range sharedLogins(barrier, r) {
				// No superuser logs in through a pooler, and only this one is known by its name.
				if l.role == `"postgres"` || !l.isAdmittedBy(r, rules[:j]) {
					continue
				}
				if m := slices.IndexFunc(members, func(m netip.Addr) bool { return l.reaches(barrier, rules[:i], m) }); m >= 0 {
					return fmt.Errorf("the rule `%s` makes the server refuse the pooler on %s, whose clients `%s` admits; narrow "+
						"the first rule, or put `hostssl %s %s NETWORK %s` before it, with the network of the database hosts",
						barrier.line, members[m], r.line, l.database, l.role, r.method)
				}
			}
		}
	}
	return nil
}

// login is a database and a role, as parseNames returns them. "all" stands for any other name.
type login struct{ database, role string }

// sharedLogins returns examples of the logins to which both rules apply.
func sharedLogins(a, b rule) (all []login) {
	roles := hbaItem.FindAllString(a.roles+","+b.roles, -1)
	databases := hbaItem.FindAllString(a.databases+","+b.databases, -1)
	if slices.Contains(databases, "sameuser") {
		roles = slices.DeleteFunc(append(roles, databases...), func(name string) bool { return name == "sameuser" })
		databases = roles
	}
	for _, database := range databases {
		for _, role := range roles {
			if l := (login{database, role}); l.matches(a) && l.matches(b) {
				all = append(all, l)
			}
		}
	}
	return all
}

func (l login) matches(r rule) bool {
	has := func(list, name string) bool {
		return slices.ContainsFunc(hbaItem.FindAllString(list, -1), func(item string) bool { return item == name || item == "all" })
	}
	return has(r.roles, l.role) && (has(r.databases, l.database) || l.database == l.role && has(r.databases, "sameuser"))
}

// isAdmittedBy reports whether a pooler admits l by r, unless an earlier rule hides r.
func (l login) isAdmittedBy(r rule, earlier []rule) bool {
	return r.method != "reject" && !r.isLocal() && !slices.ContainsFunc(earlier, func(e rule) bool {
		wide, _ := netip.ParsePrefix(e.address)
		narrow, _ := netip.ParsePrefix(r.address)
		return l.matches(e) && (e.kind == "host" || e.kind == r.kind) && (e.address == "all" || e.address == r.address ||
			wide.Contains(narrow.Addr()) && wide.Bits() <= narrow.Bits())
	})
}

// reaches reports whether a server can judge l, from the pooler on member, by r. That server may be
// on the same host or on another.
func (l login) reaches(r rule, earlier []rule, member netip.Addr) bool {
	return slices.ContainsFunc([]bool{false, true}, func(sameHost bool) bool {
		applies := func(r rule) bool {
			network, _ := netip.ParsePrefix(r.address)
			return l.matches(r) && r.kind != "hostnossl" &&
				(r.address == "all" || r.address == "samenet" || r.address == "samehost" && sameHost || network.Contains(member))
		}
		return applies(r) && !slices.ContainsFunc(earlier, applies)
	})
}
