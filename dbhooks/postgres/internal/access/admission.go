package access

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

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/internal/host/hostname"
	"ferryman/internal/pgbouncer"
)

const (
	admissionName   = "ferryman-admission.json"
	memberRulesHead = pgbouncer.MemberRulesHead
	// admissionEvery is how often the members' names are resolved again.
	admissionEvery = 30 * time.Second
	resolveTime    = time.Second
)

// admission holds the inputs of the members' lines in pg_hba.conf. It is saved so that a start
// depends on neither DNS nor a session.
type admission struct {
	// Resolved holds the IP addresses of each member. A host name in pg_hba.conf would make every
	// login depend on reverse DNS.
	Resolved map[string][]netip.Addr `json:"resolved"`
	// Seen holds the source address of each member that has streamed from one not in Resolved.
	Seen  map[string]netip.Addr `json:"seen"`
	TLS   bool                  `json:"tls"`
	SCRAM bool                  `json:"scram"`
}

func (m *Manager) loadAdmission() admission {
	return fsutil.LoadRecord[admission](m.cfg.Dir, admissionName) // Tend rebuilds a damaged one
}

// sources returns the values for the address field of pg_hba.conf.
func (a admission) sources(members []string) []string {
	if len(members) == 0 { // they are not known yet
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

// Members returns the members' addresses, or the last known ones if the agent's list is unreadable.
func (m *Manager) Members() []string {
	if cluster, err := dbhooks.ReadClusterInfo(m.cfg.Dir); err == nil && len(cluster.Members) > 0 {
		return cluster.Members
	}
	return slices.Sorted(maps.Keys(m.loadAdmission().Resolved))
}

// memberFields returns the database and role fields of the members' lines in pg_hba.conf.
func (m *Manager) memberFields() string {
	return "all,replication " + session.Identifier(m.dialer.User())
}

// memberRules returns the lines of pg_hba.conf that admit the agents, the replicas and the poolers'
// lookup.
func (m *Manager) memberRules() string {
	a, who := m.loadAdmission(), m.memberFields()
	kind, method := "host", "md5" // md5 also accepts a password stored for SCRAM
	if a.SCRAM {
		method = "scram-sha-256"
	}
	var b strings.Builder
	if filepath.IsAbs(m.cfg.Extra[conf.OptionConnect]) {
		local := method
		if me, err := user.Current(); err == nil && me.Username == m.dialer.User() {
			local = "peer"
		}
		fmt.Fprintf(&b, "local %s %s\n", who, local)
	}
	if m.cfg.Password == "" && m.cfg.Extra[conf.OptionTLSCert] != "" {
		kind, method = "hostssl", "cert"
	} else if a.TLS && m.configuredForTLS() {
		kind = "hostssl"
	}
	b.WriteString(m.inheritedRule(who))
	for _, source := range a.sources(m.Members()) {
		fmt.Fprintf(&b, "%s %s %s %s", kind, who, source, method)
		if source == "all" { // the comment also distinguishes it from an inherited rule
			b.WriteString(" # until the members are known")
		}
		b.WriteByte('\n')
	}
	if m.hasPoolerLookup() {
		b.WriteString(pgbouncer.AdmitLookup(a.sources(m.Members())))
	}
	return b.String()
}

func (m *Manager) hasPoolers() bool {
	cluster, _ := dbhooks.ReadClusterInfo(m.cfg.Dir) // the agent rewrites a damaged file
	return cluster.Poolers && len(cluster.Members) > 0
}

func (m *Manager) hasPoolerLookup() bool {
	cluster, _ := dbhooks.ReadClusterInfo(m.cfg.Dir) // as in hasPoolers
	return cluster.PoolerLookup && len(cluster.Members) > 0
}

// admitPoolers returns the lines of the desired state with those that admit the members' poolers.
func (m *Manager) admitPoolers(lines string) string {
	var sources []string
	if m.hasPoolers() {
		sources = m.loadAdmission().sources(m.Members())
	}
	return pgbouncer.AdmitPoolers(lines, sources)
}

// checkPoolers fails if lines would lock a pooler out of the server. If the present rules do so
// already, the poolers report that, and it must not hold up other work.
func (m *Manager) checkPoolers(ctx context.Context, lines string) error {
	if !m.hasPoolers() || lines == m.data.AccessLines() {
		return nil
	}
	var members []netip.Addr
	for _, member := range m.Members() {
		members = append(members, Resolve(ctx, member)...)
	}
	if pgbouncer.CheckLockout(m.data.AccessLines(), members) != nil {
		return nil
	}
	return pgbouncer.CheckLockout(lines, members)
}

// inheritedRule returns the line with which an earlier release admitted who (the database and role
// fields) from every address, if it is still in the members' block. Only an operator can remove it
// safely: a standby cannot know from which addresses members and other users of the role will
// connect after its promotion.
func (m *Manager) inheritedRule(who string) string {
	text, _ := os.ReadFile(filepath.Join(m.cfg.Dir, rulesName)) // missing without database.access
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
func (m *Manager) inheritedRuleWarnings() []string {
	rule := strings.TrimSpace(m.inheritedRule(m.memberFields()))
	path, err := os.Readlink(filepath.Join(m.cfg.Dir, rulesName))
	if rule == "" || err != nil {
		return nil
	}
	return []string{fmt.Sprintf("a rule from an earlier release admits role %s from every address, "+
		"regardless of database.access; add lines to database.access for any other addresses that "+
		"need this role, then delete the line `%s` from %s and reload PostgreSQL", m.dialer.User(), rule, path)}
}

// configuredForTLS reports whether ssl will still be on after the next reload or start.
func (m *Manager) configuredForTLS() bool {
	data, err := m.data.Path()
	all := map[string]string{}
	if err != nil || conf.ReadSettings(filepath.Join(m.cfg.Dir, conf.GeneratedName), all, 0) != nil {
		return false
	}
	_ = conf.ReadSettings(filepath.Join(data, conf.AutoName), all, 0) // optional
	return conf.IsTrue(all["ssl"])
}

// updateAdmission recomputes and saves the admission, and returns warnings. The session may be nil.
// The caller holds rulesMu.
func (m *Manager) updateAdmission(ctx context.Context, c *session.Client, in session.Info) ([]string, error) {
	old := m.loadAdmission()
	a := admission{Resolved: map[string][]netip.Addr{}, Seen: map[string]netip.Addr{}, TLS: old.TLS}
	if offered, err := m.dialer.OffersTLS(ctx); err == nil {
		a.TLS = offered && (old.TLS || m.logsInWithTLS(ctx))
	}
	if c != nil {
		err := c.Query(ctx, `select to_json(exists (select from pg_authid
			where rolpassword like 'SCRAM-SHA-256$%' and rolname = `+session.Literal(m.dialer.User())+`))`, &a.SCRAM)
		if err != nil {
			return nil, err
		}
	}
	var unresolved, elsewhere []string
	for _, member := range m.Members() {
		ips := Resolve(ctx, member)
		if len(ips) == 0 {
			ips, unresolved = old.Resolved[member], append(unresolved, member)
		}
		a.Resolved[member] = ips
		seen := old.Seen[member]
		for _, r := range in.Replicas {
			if r.Name == member && r.User == m.dialer.User() {
				seen, _ = netip.ParseAddr(r.Host)
			}
		}
		if seen.IsValid() && !seen.IsLoopback() && !slices.Contains(ips, seen) {
			a.Seen[member] = seen
			if !strings.Contains(m.data.AccessLines(), seen.String()+"/") {
				elsewhere = append(elsewhere, member+" from "+seen.String())
			}
		}
	}
	raw, err := json.Marshal(a)
	if err != nil {
		return nil, err
	}
	return slices.Concat(
		report.List("pg_hba.conf might reject cluster members whose names do not resolve (%s); check DNS", unresolved),
		report.List("some members connect from an address that their name does not resolve "+
			"to (%s), so a new primary might reject them; add a line for each "+
			"address to database.access", elsewhere),
		m.inheritedRuleWarnings(),
	), fsutil.Generate(filepath.Join(m.cfg.Dir, admissionName), raw)
}

// logsInWithTLS reports whether requiring TLS is safe. With some certificates the handshake works
// but SCRAM does not, and clients silently fall back to an unencrypted connection.
func (m *Manager) logsInWithTLS(ctx context.Context) bool {
	c, err := m.dialer.Dial(ctx, m.cfg.Address)
	if err != nil {
		return false
	}
	defer c.Close()
	_, secured := c.Conn.Conn().(*tls.Conn)
	return secured
}

// Resolve returns the sorted IP addresses of a member, or none if the lookup fails.
func Resolve(ctx context.Context, member string) []netip.Addr {
	ctx, cancel := context.WithTimeout(ctx, resolveTime)
	defer cancel()
	host, _, _ := net.SplitHostPort(member)
	ips, _ := hostname.Lookup(ctx, host)
	slices.SortFunc(ips, netip.Addr.Compare)
	return ips
}

// Tend keeps the members' block of pg_hba.conf current. It works without a session, because an
// outdated block can be the reason why the agent cannot log in.
func (m *Manager) Tend(ctx context.Context, c *session.Client, in session.Info, p *postmaster.Process) error {
	m.rulesMu.Lock()
	defer m.rulesMu.Unlock()
	path, err := os.Readlink(filepath.Join(m.cfg.Dir, rulesName))
	if err != nil { // the desired state has no rules
		m.warnings, m.edited = nil, nil
		return nil
	}
	inputs := fmt.Sprint(m.Members(), m.hasPoolers(), m.hasPoolerLookup(), in.Loaded, m.cfg.CurrentPassword(), m.dialer.LoginError())
	if c != nil && inputs == m.admittedFor && time.Since(m.admitted) < admissionEvery {
		if m.edited != nil { // a change of the desired rules may have been in progress
			m.edited = m.findEdit(path)
		}
		return nil
	}
	if m.warnings, err = m.updateAdmission(ctx, c, in); err == nil {
		err = m.replaceMemberRules(path, p)
	}
	if err != nil {
		m.warnings = []string{fmt.Sprintf("cannot update the rules for cluster members in %s: %v", path, err)}
		return err
	}
	m.admitted, m.admittedFor, m.edited = time.Now(), inputs, m.findEdit(path)
	return nil
}

func (m *Manager) replaceMemberRules(path string, p *postmaster.Process) error {
	old, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	before, rest, _ := strings.Cut(string(old), memberRulesHead)
	_, after, found := strings.Cut(rest, "\n\n")
	next := []byte(before + memberRulesHead + m.memberRules() + "\n" + m.admitPoolers(after))
	if !found || bytes.Equal(old, next) {
		return nil
	}
	if err := fsutil.ReplaceConfig(path, next); err != nil {
		return err
	}
	return p.Signal(syscall.SIGHUP)
}
