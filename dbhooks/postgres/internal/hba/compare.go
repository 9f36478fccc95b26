package hba

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// String returns the rule as a line of pg_hba.conf, without its options.
func (r Rule) String() string {
	address := r.Address
	if network := r.Network(); network.IsValid() {
		address = network.String()
	}
	return fmt.Sprint(r.Type, " ", strings.Join(r.Databases, ","), " ", strings.Join(r.Users, ","), " ",
		address, " ", r.Method)
}

// Network returns the addresses that the rule covers, or the zero value if it has a host name or a
// keyword instead.
func (r Rule) Network() netip.Prefix {
	address, _ := netip.ParseAddr(r.Address)
	mask, _ := netip.ParseAddr(r.Netmask)
	bits, size := net.IPMask(mask.AsSlice()).Size()
	if size == 0 {
		return netip.Prefix{}
	}
	return netip.PrefixFrom(address, bits)
}

// LocksOut reports whether rules certainly refuse a login that the primary's rules may admit.
func (rules Rules) LocksOut(primary Rules, l Login) bool {
	return rules.Known() && primary.Known() && !rules.MayAdmit(l) && primary.MayAdmit(l)
}

// Lacks returns the primary's rules for clients on other hosts that admit a login which rules
// refuse. It tries one login for each database and role that a rule names.
func (rules Rules) Lacks(primary Rules) (lacking Rules) {
	own, theirs := rules.lines(), primary.lines()
	rejectsMore := slices.ContainsFunc(rules, func(r Rule) bool { return r.Method == "reject" && !theirs[r.String()] })
	for _, r := range primary {
		local := r.Type == "local" || r.Address == "localhost" || r.Address == "samehost" ||
			r.Network().Addr().IsLoopback()
		if local || r.Method == "reject" || own[r.String()] && !rejectsMore {
			continue
		}
		if rules.lockOutAny(primary, r) {
			lacking = append(lacking, r)
		}
	}
	return lacking
}

func (rules Rules) lines() map[string]bool {
	lines := make(map[string]bool, len(rules))
	for _, r := range rules {
		lines[r.String()] = true
	}
	return lines
}

// lockOutAny treats a keyword such as "all" as a name, which only the same keyword covers. A client
// is assumed to use TLS or not as the server demands.
func (rules Rules) lockOutAny(primary Rules, r Rule) bool {
	for _, database := range r.Databases {
		for _, role := range r.Users {
			plain := Login{Source: r.Network().Addr(), Database: database, Role: role}
			secure := plain
			secure.TLS = true
			if !rules.MayAdmit(plain) && !rules.MayAdmit(secure) &&
				(rules.LocksOut(primary, plain) || rules.LocksOut(primary, secure)) {
				return true
			}
		}
	}
	return false
}
