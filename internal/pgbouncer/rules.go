package pgbouncer

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// The server sees only the pooler's address, so the pooler has to enforce the access rules, and the
// server has to admit the poolers wherever those rules admit a client with a password.

// rule is a line of pg_hba.conf that can apply to a client of the pooler.
type rule struct {
	kind             string // host, hostssl or hostnossl
	databases, roles string
	// address is all, samehost, samenet or a network.
	address string
	// method is reject unless the pooler can authenticate the client as the server would.
	method string
	trusts bool // the server asks for no password
	line   string
}

// admitsPooler reports whether a pooler can log in to a server by r.
func (r rule) admitsPooler() bool { return r.method != "reject" || r.trusts }

func isReject(line string) bool { return slices.Contains(hbaField.FindAllString(line, -1), "reject") }

var (
	hbaField  = regexp.MustCompile(`#.*|(?:"[^"]*"|,\s*|[^\s",#])+`)
	hbaItem   = regexp.MustCompile(`(?:"[^"]*"|[^\s",])+`)
	plainName = regexp.MustCompile(`^(?:"([^"/][^"]*)"|([^"+@/][^"]*))$`)
)

// parseRule returns nil for a line that never applies to a client of the pooler.
func parseRule(line string) (*rule, error) {
	fields := slices.DeleteFunc(hbaField.FindAllString(line, -1), func(f string) bool { return f[0] == '#' })
	if len(fields) == 0 || fields[0] == "local" || fields[0] == "hostgssenc" {
		return nil, nil
	}
	r := &rule{kind: strings.Replace(fields[0], "hostnogssenc", "host", 1), line: strings.Join(fields, " ")}
	if len(fields) < 5 || !slices.Contains([]string{"host", "hostssl", "hostnossl"}, r.kind) {
		return nil, errors.New("the line is not a single, complete rule")
	}
	var err error
	if r.databases, err = parseNames(fields[1], true); err != nil || r.databases == "" {
		return nil, err
	}
	if r.roles, err = parseNames(fields[2], false); err != nil {
		return nil, err
	}
	r.address, fields = fields[3], fields[4:]
	if mask, err := netip.ParseAddr(fields[0]); err == nil && len(fields) > 1 {
		if bits, size := net.IPMask(mask.AsSlice()).Size(); size > 0 {
			r.address, fields = fmt.Sprintf("%s/%d", r.address, bits), fields[1:]
		}
	}
	if network, err := netip.ParsePrefix(r.address); err == nil {
		r.address = network.Masked().String()
	} else if !slices.Contains([]string{"all", "samehost", "samenet"}, r.address) {
		return nil, fmt.Errorf("PgBouncer cannot match the address %s; give a network such as 192.0.2.0/24", r.address)
	}
	if r.method = fields[0]; len(fields) > 1 || r.method != "scram-sha-256" && r.method != "md5" {
		r.method, r.trusts = "reject", len(fields) == 1 && r.method == "trust"
	}
	return r, nil
}

// parseNames returns a list of databases or roles in PgBouncer's syntax. It omits physical
// replication, which the pooler never admits.
func parseNames(field string, databases bool) (string, error) {
	var names []string
	for _, item := range hbaItem.FindAllString(field, -1) {
		switch name := plainName.FindStringSubmatch(item); {
		case name == nil, databases && (item == "samerole" || item == "samegroup"):
			return "", fmt.Errorf("PgBouncer cannot match %s; list the names instead", item)
		case item == "all", databases && item == "sameuser":
			names = append(names, item)
		case !databases || item != "replication":
			names = append(names, `"`+name[1]+name[2]+`"`)
		}
	}
	return strings.Join(names, ","), nil
}

// CheckRule returns why the pooler cannot enforce a line of pg_hba.conf, or nil.
func CheckRule(line string) error {
	_, err := parseRule(line)
	return err
}

// networks returns the networks for r's address. The server judges samehost and samenet by its own
// host, which can be any of members. So they admit only what every member would, and reject all
// that any might. own are the addresses of this host, each with the length of its network.
func (r rule) networks(own []netip.Prefix, members []netip.Addr) (all []string) {
	rejects, everywhere := r.method == "reject", []string{"0.0.0.0/0", "::/0"}
	isShared := func(p netip.Prefix) bool {
		return len(members) > 0 && !slices.ContainsFunc(members, func(m netip.Addr) bool { return !p.Contains(m) })
	}
	switch {
	case r.address == "all", r.address == "samenet" && rejects && !slices.ContainsFunc(own, isShared):
		return everywhere
	case r.address == "samenet":
		for _, p := range own {
			if rejects || isShared(p) {
				all = append(all, p.Masked().String())
			}
		}
	case r.address != "samehost":
		return []string{r.address}
	case rejects:
		for _, m := range members {
			all = append(all, netip.PrefixFrom(m, m.BitLen()).String())
		}
	}
	return all
}

// clientRules returns PgBouncer's auth_hba_file for the lines of pg_hba.conf.
func clientRules(lines, agentRole string, own []netip.Prefix, members []netip.Addr) (string, error) {
	var b strings.Builder
	write := func(r rule) {
		for _, network := range r.networks(own, members) {
			fmt.Fprintln(&b, r.kind, r.databases, r.roles, network, r.method)
		}
	}
	// PgBouncer has the password of either role, and so would admit it without asking the server.
	write(rule{kind: "host", databases: "all", roles: quote(agentRole) + "," + quote(LookupRole), address: "all", method: "reject"})
	// Clients must not use up the connections for the lookup.
	write(rule{kind: "host", databases: quote(LookupRole), roles: "all", address: "all", method: "reject"})
	for line := range strings.Lines(lines) {
		r, err := parseRule(line)
		if err != nil {
			return "", fmt.Errorf("the access rule %q: %w", strings.TrimSpace(line), err)
		} else if r != nil {
			write(*r)
		}
	}
	return b.String(), nil
}

func quote(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }

// MemberRulesHead starts the members' block of pg_hba.conf. An empty line ends that block, and the
// lines of the desired state follow.
const MemberRulesHead = "\n# The agents and the replicas.\n"

// rulesIn returns the lines of the desired state in a server's pg_hba.conf. It returns none if the
// pooler could not enforce them.
func rulesIn(file string) string {
	_, block, _ := strings.Cut(file, MemberRulesHead)
	_, lines, _ := strings.Cut(block, "\n\n")
	if _, err := clientRules(lines, "", nil, nil); err != nil {
		return ""
	}
	return AdmitPoolers(lines, nil)
}

// AdmitLookup returns the lines of pg_hba.conf that admit LookupRole from the sources, and only to
// its database.
func AdmitLookup(sources []string) string {
	var b strings.Builder
	for _, source := range sources {
		fmt.Fprintf(&b, "hostssl %s %[1]s %s scram-sha-256\n", LookupRole, source)
	}
	return b.String() + "host all " + LookupRole + " all reject\n"
}

const poolerMark = " # for the poolers\n"

// AdmitPoolers returns the lines of pg_hba.conf with those that admit poolers from the sources, in
// place of any that it has added before. They follow the last rule that admits over TCP, so that
// they change nothing for a client that is admitted already.
func AdmitPoolers(lines string, sources []string) string {
	var kept, added []string
	end := 0
	for line := range strings.Lines(lines) {
		if strings.HasSuffix(line, poolerMark) {
			continue
		}
		kept = append(kept, line)
		r, _ := parseRule(line) // the pooler does not run with such a rule
		if r != nil && !isReject(line) {
			end = len(kept)
		}
		if r == nil || r.method == "reject" || r.isLocal() {
			continue
		}
		for _, source := range sources {
			if next := fmt.Sprintf("hostssl %s %s %s %s%s", r.databases, r.roles, source, r.method, poolerMark); !slices.Contains(added, next) {
				added = append(added, next)
			}
		}
	}
	return strings.Join(slices.Insert(kept, end, added...), "")
}

// isLocal reports whether r admits only clients on the server's own host.
func (r rule) isLocal() bool {
	network, _ := netip.ParsePrefix(r.address)
	return r.address == "samehost" || network.Addr().IsLoopback()
}
