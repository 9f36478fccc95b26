package configini

import (
	"fmt"
	"slices"
	"strings"
)

// A Risk is a property of a layout that turns the loss of one host or link into an outage or into
// data loss.
type Risk struct {
	Code string
	Text string
}

const (
	RiskOneReplica       = "one-replica"
	RiskGroupOnOneHost   = "group-on-one-host"
	RiskNoArbitrator     = "no-arbitrator"
	RiskSharedArbitrator = "arbitrator-beside-data-node"
	RiskDynamicPorts     = "dynamic-ports"
)

// Risks returns the risks of the configuration. Hosts are compared by their names.
func (c *Config) Risks() []Risk {
	var risks []Risk
	add := func(code, format string, args ...any) {
		risks = append(risks, Risk{code, fmt.Sprintf(format, args...)})
	}
	groups := c.groupHosts()
	for group, hosts := range groups {
		switch {
		case len(hosts) == 1:
			add(RiskOneReplica, "node group %d has only one replica, so any restart of that data node "+
				"stops the cluster", group)
		case len(hosts) > 1 && len(slices.Compact(slices.Clone(hosts))) == 1:
			add(RiskGroupOnOneHost, "all replicas of node group %d are on %s: the loss of that host "+
				"stops the cluster and loses the group's data", group, hosts[0])
		}
	}
	arbitrators := c.arbitrators()
	if len(arbitrators) == 0 && c.Replicas() > 1 {
		add(RiskNoArbitrator, "arbitration is off: after a network partition both sides may keep accepting "+
			"writes, and one side's writes are lost when it heals (NDB error 2307); remove Arbitration and "+
			"give a node on a host without data nodes ArbitrationRank=1")
	}
	for _, n := range arbitrators {
		if needsArbitration(groups, n.Host) {
			add(RiskSharedArbitrator, "arbitrator node %d shares host %s with a data node: if that host "+
				"fails, the remaining data nodes shut down (NDB error 2305); run a management or SQL "+
				"node on a host without data nodes", n.ID, n.Host)
		}
	}
	if slices.ContainsFunc(c.OfKind(Data), func(n Node) bool { return c.Number(n, "ServerPort", 0) == 0 }) {
		add(RiskDynamicPorts, "data nodes without ServerPort listen on a different port at every start, "+
			"so behind a firewall they hang in start phase 0")
	}
	return risks
}

// groupHosts returns the host of each active node of each node group.
func (c *Config) groupHosts() [][]string {
	var groups [][]string
	for _, ids := range c.Groups() {
		var hosts []string
		for _, id := range ids {
			if n, _ := c.Node(id); c.Active(n) {
				hosts = append(hosts, n.Host)
			}
		}
		groups = append(groups, hosts)
	}
	return groups
}

// arbitrators returns the nodes among which the data nodes elect the arbitrator while all run.
func (c *Config) arbitrators() []Node {
	for _, n := range c.OfKind(Data) {
		if method, _ := c.Value(n, "Arbitration"); strings.EqualFold(method, "Disabled") {
			return nil
		}
	}
	for rank := 1; rank <= 2; rank++ {
		nodes := slices.DeleteFunc(slices.Clone(c.Nodes), func(n Node) bool {
			fallback := map[Kind]int{Management: 1}[n.Kind]
			return n.Kind == Data || !c.Active(n) || c.Number(n, "ArbitrationRank", fallback) != rank
		})
		if len(nodes) > 0 {
			return nodes
		}
	}
	return nil
}

// needsArbitration reports whether the data nodes that survive the loss of host could go on, but
// only with an arbitrator's consent: they hold no complete node group and are no majority.
func needsArbitration(groups [][]string, host string) bool {
	total, lost := 0, 0
	for _, hosts := range groups {
		here := len(slices.DeleteFunc(slices.Clone(hosts), func(h string) bool { return h != host }))
		if here == 0 || here == len(hosts) {
			return false
		}
		total, lost = total+len(hosts), lost+here
	}
	return lost > 0 && 2*lost >= total
}
