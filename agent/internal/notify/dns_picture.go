package notify

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/builtin"
	"ferryman/model"
)

// silentFor is how long a node with roles stays listed after its agent has ceased to respond. The
// agent may only be restarting.
const silentFor = 10 * time.Second

// picture is what the names should say, before any host name has been resolved.
type picture struct {
	policy      model.DNSPolicy
	cluster     string
	epoch, term uint64
	// primary is the node to which clients should send their writes, if there is one.
	primary model.NodeID
	// switchover is when the uncommitted switchover began, if there is one.
	switchover time.Time
	nodes      []node // sorted by name
}

// node is a member that has a database for clients.
type node struct {
	id                  model.NodeID
	name, zone, address string
	// reachable makes a deposed leader's return a change, after which its late write is repaired.
	reachable bool
	// serves is false for a node that is left out of the members' name on purpose.
	serves bool
	// pools reports that the node belongs in the poolers' name.
	pools bool
	// uncertified lists the names that clients could not verify on this node.
	uncertified []string
}

// describe returns the picture of a cluster, or nil if the names must be left alone: an operator or
// another cluster is then in charge of them. Those of a stopped cluster may have been removed.
func describe(s model.State, v model.View, now time.Time) *picture {
	policy := s.DNSPolicy()
	if len(policy.Names()) == 0 || s.Unmanaged != nil || s.ReplacedBy != "" || isStopped(s) {
		return nil
	}
	p := &picture{policy: policy, cluster: model.ClusterName(s.Cluster), epoch: s.Primary.Epoch, term: v.Term,
		primary: primaryForClients(s, v)}
	if sw := s.Switchover; sw != nil && !sw.Committed {
		p.switchover = sw.Began
	}
	byName := func(a, b model.Member) int { return strings.Compare(a.Name, b.Name) }
	for _, m := range slices.SortedFunc(maps.Values(s.Members), byName) {
		i := slices.IndexFunc(m.Services, isForClients)
		if i < 0 || m.Lost {
			continue
		}
		seen := v.Nodes[m.ID]
		svc, _ := seen.Status.Service(m.Services[i].Slot)
		n := node{id: m.ID, name: m.Name, zone: m.Zone, address: m.Services[i].Address, reachable: seen.Reachable, serves: true}
		// With a primary, health checks choose among the members, and faster than DNS could.
		if in := svc.LastKnown(); len(builtin.Get(m.Services[i].Engine).Roles) > 0 {
			n.serves = in.Healthy && !in.Drained && !svc.Spare && (seen.Reachable || now.Sub(seen.Contact) < silentFor)
		}
		n.pools = s.OffersPooler(m.ID) && seen.Status.Pooler.TakesClients() && (seen.Reachable || now.Sub(seen.Contact) < silentFor)
		n.uncertified = slices.DeleteFunc(policy.Names(), func(name string) bool { return isCertified(s, m.ID, svc, name) })
		// The names may be in use by now, and their former host is of no use to any client.
		if m.ID == p.primary && (m.ID != s.Primary.Node || s.Primary.Epoch > 1 && s.Primary.Since.After(s.Accepted.At)) {
			n.uncertified = nil
		}
		p.nodes = append(p.nodes, n)
	}
	return p
}

func isForClients(svc model.Service) bool {
	roles := builtin.Get(svc.Engine).Roles
	role, _ := model.FindRole(roles, svc.Tier)
	return len(roles) == 0 || role.Clients
}

// primaryForClients returns the primary from the commit of its epoch on, without waiting for its
// promotion. A fence that shuts the old primary down makes its clients look the name up at once,
// and they would cache the old address. So the candidate is named as soon as such a fence begins.
func primaryForClients(s model.State, v model.View) model.NodeID {
	if s.Standby != nil {
		return ""
	}
	if sw := s.Switchover; sw != nil && !sw.Committed && sw.Back == "" {
		svc, _ := v.Nodes[sw.From].Status.Service(sw.Slot)
		if svc.Traits.FenceStops && slices.ContainsFunc(s.Steps, func(st model.Step) bool {
			return st.ID >= sw.FirstStep && st.Op == model.OpFence && st.Node == sw.From
		}) {
			return sw.To
		}
	}
	return s.Primary.Node
}

// isCertified reports whether a node has the certificate that Ferryman issues for a name, or needs
// none. A server that does not show its certificate will start with a current one if it had any.
func isCertified(s model.State, id model.NodeID, svc model.ServiceStatus, name string) bool {
	switch tls := svc.LastKnown().TLS; {
	case !s.TLSPolicy().Managed:
		return true
	case tls != nil:
		return tls.Covers(name)
	}
	return s.DatabaseCA != nil && s.DatabaseCA.Nodes[id].Issuer != ""
}

// draft is one update, and the view that its success would lead to.
type draft struct {
	DNSUpdate
	primary  model.NodeID
	members  []model.NodeID
	withheld map[model.NodeID]string
	// problem is why the update is incomplete even if it succeeds.
	problem error
}

// draft turns p into records, given the result of resolving each of its nodes. The nodes in listed
// are in the members' name already, and stay there while they wait for a new certificate.
func (p *picture) draft(resolved []resolution, listed map[model.NodeID]time.Time) draft {
	d := draft{withheld: map[model.NodeID]string{}, Event: "dns", Cluster: p.cluster, Epoch: p.epoch,
		Term: p.term, TTL: uint32(p.policy.Lifetime().Seconds()), Records: []DNSRecord{}, Nodes: []DNSNode{}}
	all, poolers := DNSRecord{Name: p.policy.Members}, DNSRecord{Name: p.policy.Pooler}
	for i, n := range p.nodes {
		found := resolved[i]
		d.Nodes = append(d.Nodes, DNSNode{Name: n.name, Zone: n.zone, Address: n.address, Primary: n.id == p.primary})
		switch {
		case found.err != nil && n.id == p.primary:
			d.problem = fmt.Errorf("the address of the primary %s is unknown: %w", n.name, found.err)
			continue
		case !n.serves:
			continue
		case found.err != nil:
			d.withheld[n.id] = "its address is unknown: " + found.err.Error()
			continue
		case len(n.uncertified) > 0:
			d.withheld[n.id] = "its database's certificate is not valid for " + strings.Join(n.uncertified, " and ") + " yet"
		}
		if name := p.policy.Primary; name != "" && n.id == p.primary && !slices.Contains(n.uncertified, name) {
			d.primary, d.Records = n.id, append(d.Records, DNSRecord{name, found.addresses})
		}
		if poolers.Name != "" && n.pools && !slices.Contains(n.uncertified, poolers.Name) {
			poolers.Addresses = sorted(append(poolers.Addresses, found.addresses...))
		}
		if _, stays := listed[n.id]; all.Name != "" && (stays || !slices.Contains(n.uncertified, all.Name)) {
			d.members, all.Addresses = append(d.members, n.id), append(all.Addresses, found.addresses...)
		}
	}
	if len(poolers.Addresses) > 0 {
		d.Records = append(d.Records, poolers)
	}
	// Whatever the name says now is better than a list that is empty or lacks the primary.
	if len(d.members) == 0 || p.primary != "" && !slices.Contains(d.members, p.primary) {
		d.members = nil
		return d
	}
	all.Addresses = sorted(all.Addresses)
	d.Records = append(d.Records, all)
	return d
}
