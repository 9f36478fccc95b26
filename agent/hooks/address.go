package hooks

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"ferryman/model"
)

// DescribeUncertifiedAddress returns a warning if the address hook moves a virtual IP for which
// Ferryman's certificates are not valid, or "".
func DescribeUncertifiedAddress(all []Hook, policy model.TLSPolicy) string {
	for _, h := range all {
		ip, ok := h.virtualIP()
		isListed := func(name string) bool {
			listed, _ := netip.ParseAddr(name)
			return listed == ip
		}
		if ok && policy.Managed && !slices.ContainsFunc(policy.Names, isListed) {
			return fmt.Sprintf("the database's certificate is not valid for the virtual IP %s, so verifying clients "+
				"cannot connect to it; add it, and its DNS name, to database.tls.names", ip)
		}
	}
	return ""
}

// virtualIP returns the first argument of the address hook that ships with Ferryman.
func (h Hook) virtualIP() (netip.Addr, bool) {
	words := strings.Fields(h.Run)
	if len(words) < 2 || filepath.Base(words[0]) != "address" {
		return netip.Addr{}, false
	}
	text, _, _ := strings.Cut(words[1], "/")
	ip, err := netip.ParseAddr(text)
	return ip, err == nil
}
