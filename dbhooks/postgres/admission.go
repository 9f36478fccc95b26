package postgres

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

const (
	admissionName = "ferryman-admission.json"
	// memberRulesHead starts the members' block of pg_hba.conf. An empty line ends it.
	memberRulesHead = "\n# The agents and the replicas.\n"
	// admissionEvery is how often the members' names are resolved again.
	admissionEvery = 30 * time.Second
	// admissionTime is how long the other agents may take to admit a new member.
	admissionTime = 3 * time.Second
	resolveTime   = time.Second
)

// admission describes how pg_hba.conf admits the members. It is saved so that a start depends on
// neither DNS nor a session.
type admission struct {
	// Resolved holds the IP addresses of each member. A host name in pg_hba.conf would make every
	// login depend on reverse DNS.
	Resolved map[string][]netip.Addr `json:"resolved"`
	// Seen holds the source address of each member that has streamed from some other address.
	Seen  map[string]netip.Addr `json:"seen"`
	TLS   bool                  `json:"tls"`
	SCRAM bool                  `json:"scram"`
}

func (e *Engine) loadAdmission() admission {
	var a admission
	raw, err := os.ReadFile(filepath.Join(e.cfg.Dir, admissionName))
	if err != nil || json.Unmarshal(raw, &a) != nil {
		return admission{} // Tend rebuilds it
	}
	return a
}

// sources returns the values for the address field of pg_hba.conf.
func (a admission) sources(members []string) []string {
	if len(members) == 0 { // an older agent does not list them
		return []string{"all"}
	}
	all := []string{"samehost"}
	for _, member := range members {
		literal, _ := netip.ParseAddrPort(member)
		for _, ip := range append([]netip.Addr{literal.Addr(), a.Seen[member]}, a.Resolved[member]...) {
			if ip.IsValid() {
				all = append(all, netip.PrefixFrom(ip, ip.BitLen()).String())
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// members returns the members' addresses, or the last known ones if the agent's list is unreadable.
func (e *Engine) members() []string {
	if cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir); err == nil && len(cluster.Members) > 0 {
		return cluster.Members
	}
	return slices.Sorted(maps.Keys(e.loadAdmission().Resolved))
}

// memberFields returns the database and role fields of the members' lines in pg_hba.conf.
func (e *Engine) memberFields() string { return "all,replication " + quoted(e.user()) }

// memberRules returns the lines of pg_hba.conf that admit the agents and the replicas.
func (e *Engine) memberRules() string {
	a, who := e.loadAdmission(), e.memberFields()
	kind, method := "host", "md5" // md5 also accepts a password stored for SCRAM
	if a.SCRAM {
		method = "scram-sha-256"
	}
	var b strings.Builder
	if filepath.IsAbs(e.cfg.Extra[Connect]) {
		local := method
		if me, err := user.Current(); err == nil && me.Username == e.user() {
			local = "peer"
		}
		fmt.Fprintf(&b, "local %s %s\n", who, local)
	}
	if e.cfg.Password == "" && e.cfg.Extra[TLSCert] != "" {
		kind, method = "hostssl", "cert"
	} else if a.TLS && e.configuredForTLS() {
		kind = "hostssl"
	}
	b.WriteString(e.inheritedRule(who))
	for _, source := range a.sources(e.members()) {
		fmt.Fprintf(&b, "%s %s %s %s", kind, who, source, method)
		if source == "all" { // the comment also distinguishes it from an inherited rule
			b.WriteString(" # until the members are known")
		}
		b.WriteByte('\n')
	}
	return b.String()
}

// inheritedRule returns the line with which an earlier release admitted who (the database and role
// fields) from every address, if it is still in the members' block. Only an operator can remove it
// safely: a standby cannot know from which addresses members and other users of the role will
// connect after its promotion.
func (e *Engine) inheritedRule(who string) string {
	text, _ := os.ReadFile(filepath.Join(e.cfg.Dir, rulesName)) // missing without database.access
	_, block, _ := strings.Cut(string(text), memberRulesHead)
	for line := range strings.Lines(block) {
		switch line {
		case "\n":
			return ""
		case "host " + who + " all md5\n", "hostssl " + who + " all cert\n":
			return line
		}
	}
	return ""
}

// inheritedRuleWarnings returns a warning while the inherited rule is in pg_hba.conf. It precedes
// database.access, so the desired state looks stricter than the server is.
func (e *Engine) inheritedRuleWarnings() []string {
	rule := strings.TrimSpace(e.inheritedRule(e.memberFields()))
	path, err := os.Readlink(filepath.Join(e.cfg.Dir, rulesName))
	if rule == "" || err != nil {
		return nil
	}
	return []string{fmt.Sprintf("a rule from an earlier release admits role %s from every address, "+
		"regardless of database.access; add lines to database.access for any other addresses that "+
		"need this role, then delete the line `%s` from %s and reload PostgreSQL", e.user(), rule, path)}
}

// configuredForTLS reports whether ssl will still be on after the next reload or start.
func (e *Engine) configuredForTLS() bool {
	data, err := e.pgdata()
	all := map[string]string{}
	if err != nil || readSettings(filepath.Join(e.cfg.Dir, configName), all, 0) != nil {
		return false
	}
	_ = readSettings(filepath.Join(data, autoName), all, 0) // optional
	return truth(all["ssl"])
}

// updateAdmission saves how the members must be admitted now, and returns warnings. The session may
// be nil. The caller holds rulesMu.
func (e *Engine) updateAdmission(ctx context.Context, c *client, in info) ([]string, error) {
	old := e.loadAdmission()
	a := admission{Resolved: map[string][]netip.Addr{}, Seen: map[string]netip.Addr{}, TLS: old.TLS}
	if offered, err := e.offersTLS(ctx); err == nil {
		a.TLS = offered && (old.TLS || e.logsInWithTLS(ctx))
	}
	if c != nil {
		err := c.ask(ctx, `select to_json(exists (select from pg_authid
			where rolpassword like 'SCRAM-SHA-256$%' and rolname = `+quote(e.user())+`))`, &a.SCRAM)
		if err != nil {
			return nil, err
		}
	}
	var unresolved, elsewhere []string
	for _, member := range e.members() {
		ips := resolve(ctx, member)
		if len(ips) == 0 {
			ips, unresolved = old.Resolved[member], append(unresolved, member)
		}
		a.Resolved[member] = ips
		seen := old.Seen[member]
		for _, r := range in.Replicas {
			if r.Name == member && r.User == e.user() {
				seen, _ = netip.ParseAddr(r.Host)
			}
		}
		if seen.IsValid() && !seen.IsLoopback() && !slices.Contains(ips, seen) {
			a.Seen[member] = seen
			if !strings.Contains(e.accessLines(), seen.String()+"/") {
				elsewhere = append(elsewhere, member+" from "+seen.String())
			}
		}
	}
	raw, err := json.Marshal(a)
	if err != nil {
		return nil, err
	}
	return slices.Concat(
		finding("pg_hba.conf might reject cluster members whose names do not resolve (%s); check DNS", unresolved),
		finding("some members connect from an address that their name does not resolve "+
			"to (%s), so a new primary might reject them; add a line for each "+
			"address to database.access", elsewhere),
		e.inheritedRuleWarnings(),
	), generate(filepath.Join(e.cfg.Dir, admissionName), raw)
}

// logsInWithTLS reports whether requiring TLS is safe. With some certificates the handshake works
// but SCRAM does not, and clients silently fall back to an unencrypted connection.
func (e *Engine) logsInWithTLS(ctx context.Context) bool {
	c, err := e.reach(ctx, e.cfg.Address)
	if err != nil {
		return false
	}
	defer c.Close()
	_, secured := c.conn.Conn().(*tls.Conn)
	return secured
}

// resolve returns the sorted IP addresses of a member, or none if the lookup fails.
func resolve(ctx context.Context, member string) []netip.Addr {
	ctx, cancel := context.WithTimeout(ctx, resolveTime)
	defer cancel()
	host, _, _ := net.SplitHostPort(member)
	ips, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	for i, ip := range ips {
		ips[i] = ip.Unmap()
	}
	slices.SortFunc(ips, netip.Addr.Compare)
	return ips
}

// tendAccess keeps the members' block of pg_hba.conf current. It works without a session, because
// an outdated block can be the reason that there is none.
func (e *Engine) tendAccess(ctx context.Context, c *client, in info, p *process) error {
	e.rulesMu.Lock()
	defer e.rulesMu.Unlock()
	path, err := os.Readlink(filepath.Join(e.cfg.Dir, rulesName))
	if err != nil { // the desired state has no rules
		e.upkeep.ofAccess = nil
		return nil
	}
	inputs := fmt.Sprint(e.members(), in.Loaded, e.cfg.CurrentPassword(), e.monitor.loginError())
	if c != nil && inputs == e.upkeep.admittedFor && time.Since(e.upkeep.admitted) < admissionEvery {
		return nil
	}
	if e.upkeep.ofAccess, err = e.updateAdmission(ctx, c, in); err == nil {
		err = e.replaceMemberRules(path, p)
	}
	if err != nil {
		e.upkeep.ofAccess = []string{fmt.Sprintf("cannot update the rules for cluster members in %s: %v", path, err)}
		return err
	}
	e.upkeep.admitted, e.upkeep.admittedFor = time.Now(), inputs
	return nil
}

func (e *Engine) replaceMemberRules(path string, p *process) error {
	old, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	before, rest, _ := strings.Cut(string(old), memberRulesHead)
	_, after, found := strings.Cut(rest, "\n\n")
	next := []byte(before + memberRulesHead + e.memberRules() + "\n" + after)
	if !found || bytes.Equal(old, next) {
		return nil
	}
	if err := replaceConfig(path, next); err != nil {
		return err
	}
	return p.Signal(syscall.SIGHUP)
}

// accessLines returns database.access of the desired state.
func (e *Engine) accessLines() string {
	parameters, _ := e.parameters() // operations report an unreadable file
	return parameters[ferryman.ParameterAccess]
}

// awaitsAdmission reports whether the server at addr may be about to admit this node.
func (e *Engine) awaitsAdmission(addr string) bool {
	return e.cfg.Dir != "" && !e.isLocal(addr) && e.accessLines() != ""
}
