package preflight

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"ferryman/dbhooks/postgres/internal/access"
	"ferryman/dbhooks/postgres/internal/option"
	"ferryman/dbhooks/postgres/internal/session"
)

// hbaRule is a row of pg_hba_file_rules. Type is empty if the line is invalid.
type hbaRule struct {
	Type      string   `json:"type"`
	Databases []string `json:"database"`
	Users     []string `json:"user_name"`
	Address   string   `json:"address"`
	Netmask   string   `json:"netmask"`
	Method    string   `json:"auth_method"`
}

// hbaRules are the rules on disk, which take effect when the promotion reloads the configuration.
type hbaRules []hbaRule

const hbaQuery = "select coalesce(json_agg(r), '[]') from pg_hba_file_rules r"

// physicalReplication is the keyword that stands in the database column for streaming.
const physicalReplication = "replication"

// hbaLogin is a connection over TCP. A zero source is an unknown address of another host.
type hbaLogin struct {
	source         netip.Addr
	database, role string
	tls            bool
}

// hbaBlockers returns a blocker for each standby that the rules certainly refuse.
func (k *Checker) hbaBlockers(
	ctx context.Context, rules hbaRules, tls bool, standbys []string, primary *capacity,
) (blockers []string) {
	if len(rules) == 0 || slices.ContainsFunc(rules, func(r hbaRule) bool { return r.Type == "" }) {
		return nil // the server ignores such a file and keeps rules that cannot be queried
	}
	ctx, cancel := context.WithTimeout(ctx, session.LookupTimeout)
	defer cancel()
	for _, member := range standbys {
		sources := k.possibleSources(ctx, member, primary)
		admits := func(database string) bool {
			return slices.ContainsFunc(sources, func(source netip.Addr) bool {
				return tls && rules.mayAdmit(hbaLogin{source, database, k.dialer.User(), true}) ||
					k.cfg.Extra[option.TLSCA] == "" && rules.mayAdmit(hbaLogin{source, database, k.dialer.User(), false})
			})
		}
		var refused []string
		if !admits(physicalReplication) {
			refused = append(refused, physicalReplication)
		}
		if !admits(session.MainDatabase) && !admits("template1") { // for the member's agent
			refused = append(refused, session.MainDatabase)
		}
		if len(refused) > 0 {
			blockers = append(blockers, fmt.Sprintf("pg_hba.conf does not admit member %s, so that member could not "+
				"replicate from this node; add a line for database %s and role %s",
				member, strings.Join(refused, ","), k.dialer.User()))
		}
	}
	return blockers
}

// possibleSources returns the addresses from which member may connect. With NAT or several
// interfaces, they differ from the address on which it listens.
func (k *Checker) possibleSources(ctx context.Context, member string, primary *capacity) []netip.Addr {
	sources := access.Resolve(ctx, member)
	if seen := primary.sourceOf(member); seen.IsValid() {
		return append(sources, seen)
	}
	// The primary's own source address cannot be observed. Assume that its host is like this one.
	own := primary.sourceOf(k.cfg.Address)
	if len(sources) == 0 || !slices.Contains(access.Resolve(ctx, k.cfg.Address), own) {
		sources = append(sources, netip.Addr{})
	}
	if own.IsLoopback() || slices.ContainsFunc(sources, netip.Addr.IsLoopback) {
		sources = append(sources, netip.AddrFrom4([4]byte{127, 0, 0, 1}))
	}
	return sources
}

// ruleMatch is ordered, so that the match of a rule is the minimum of those of its columns.
type ruleMatch int

const (
	noMatch ruleMatch = iota
	possibleMatch
	certainMatch
)

func matchIf(ok bool) ruleMatch {
	if ok {
		return certainMatch
	}
	return noMatch
}

// mayAdmit returns false only if the server would certainly refuse the login.
func (rules hbaRules) mayAdmit(l hbaLogin) bool {
	for _, r := range rules {
		m := min(r.matchType(l.tls), r.matchDatabase(l), r.matchRole(l.role), r.matchSource(l.source))
		if rejects := r.Method == "reject"; m == certainMatch || m == possibleMatch && !rejects {
			return !rejects
		}
	}
	return false
}

func (r hbaRule) matchType(tls bool) ruleMatch {
	switch r.Type {
	case "local", "host":
		return matchIf(r.Type == "host")
	case "hostssl", "hostnossl":
		return matchIf(tls == (r.Type == "hostssl"))
	}
	return possibleMatch
}

func (r hbaRule) matchDatabase(l hbaLogin) (m ruleMatch) {
	if l.database == physicalReplication { // which "all" does not cover
		return matchIf(slices.Contains(r.Databases, physicalReplication))
	}
	for _, name := range r.Databases {
		if name == "samerole" || name == "samegroup" || strings.HasPrefix(name, "/") {
			m = max(m, possibleMatch)
		}
		sameUser := name == "sameuser" && l.database == l.role
		m = max(m, matchIf(name == "all" || name == l.database || sameUser))
	}
	return m
}

func (r hbaRule) matchRole(role string) (m ruleMatch) {
	for _, name := range r.Users {
		if strings.HasPrefix(name, "+") || strings.HasPrefix(name, "/") { // a group or a pattern
			m = max(m, possibleMatch)
		}
		m = max(m, matchIf(name == "all" || name == role))
	}
	return m
}

func (r hbaRule) matchSource(source netip.Addr) ruleMatch {
	address, badAddress := netip.ParseAddr(r.Address)
	mask, badMask := netip.ParseAddr(r.Netmask)
	switch {
	case r.Address == "all":
		return certainMatch
	case r.Address == "localhost" && !source.IsLoopback():
		return noMatch
	case badAddress != nil || badMask != nil: // a host name, samehost or samenet
		return possibleMatch
	case !source.IsValid():
		return min(possibleMatch, matchIf(!address.IsLoopback()))
	}
	network := net.IPNet{IP: address.AsSlice(), Mask: mask.AsSlice()}
	return matchIf(network.Contains(source.AsSlice()))
}
