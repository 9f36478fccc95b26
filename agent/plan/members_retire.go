package plan

import (
	"slices"
	"strings"

	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// This file decides which hosts the API server may destroy. It is the only source of Args.Remove
// and Args.Lost.

// disposal is what a request says about the hosts that do not count as nodes.
type disposal struct {
	remove, lost []string
	// listed are the entries of the API server's list for all of those hosts, and staying is how
	// many of them are not being destroyed.
	listed  []string
	staying int
	// witnesses is how many of them are witnesses.
	witnesses int
	// awaited is the replacement that has yet to catch up before a host is destroyed, if any.
	awaited string
}

// disposeOfHosts chooses the hosts to destroy. A host goes only if it cannot have the only copy of
// a write, and after its replacement has caught up, unless that cannot be created.
func disposeOfHosts(c *facts.Cluster, nodes census, want int) (d disposal) {
	if c.View.Hosts.Minimal { // it counts running agents, and is not expected to read the names
		for _, n := range nodes.replaceable {
			if isRedundant(c, n) {
				d.lost = append(d.lost, n.Name())
			}
		}
		return d
	}
	former := facts.RetiredHosts(c)
	absent := slices.Concat(nodes.replaceable, facts.Filter(c.Nodes, func(n *upgrade.Node) bool {
		return n.Member.Want == model.WantLeaving && !isLeavingInOrder(c, *n)
	}))
	entries := map[string]string{}
	note := func(m model.Member) {
		entry := facts.ListedAs(c, m)
		if other, _ := c.State.Member(m.Name); entry != "" && (other.ID == "" || other.ID == m.ID) && !slices.Contains(d.listed, entry) {
			d.listed, entries[m.Name] = append(d.listed, entry), entry
		}
	}
	for _, n := range absent {
		note(n.Member)
	}
	for _, h := range former {
		note(model.Member{Name: h.Name})
	}
	witnesses, bystanders := facts.Bystanders(c, former)
	for _, name := range slices.Concat(witnesses, bystanders) {
		d.listed, entries[name] = append(d.listed, name), name
	}
	d.witnesses = len(witnesses)

	// After `ferryman recover`, a former member may have the best copy of the data.
	if whyDeadCopiesMatter(c) == "" && (c.State.Topology == nil || !c.State.Topology.Created || facts.DatabaseUp(c)) {
		short := nodes.kept < want && isCreationPending(c, nodes, want, len(d.listed))
		for _, n := range nodes.replaceable {
			if short && facts.CreationKeepsFailing(c, c.Now.Add(-c.UnreachableFor(n))) && isRedundant(c, n) {
				d.lost = append(d.lost, n.Name())
			}
		}
		removable := slices.DeleteFunc(slices.Clone(former), func(h facts.RetiredHost) bool { return !h.Removable })
		if len(removable) > 0 {
			d.awaited = facts.LaggingReplacement(c, nodes.live, len(removable))
		}
		replaced := nodes.kept >= want && d.awaited == ""
		for _, h := range removable {
			switch {
			case !replaced && (!short || !facts.CreationKeepsFailing(c, h.At)):
			case h.Lost:
				d.lost = append(d.lost, h.Name)
			default:
				d.remove = append(d.remove, h.Name)
			}
		}
	}
	// Hosts that never joined have no data, and may not be listed.
	d.lost = append(d.lost, facts.NeverJoined(c, former)...)
	recently := c.Now.Add(-c.View.Limits.ProvisionTimeout.Std())
	for name := range entries {
		if !slices.Contains(d.lost, name) && !slices.Contains(d.remove, name) && !c.Steps.RemovalAcceptedAfter(name, recently) {
			d.staying++
		}
	}
	return d
}

// isLeavingInOrder reports whether n is leaving and still takes part in that.
func isLeavingInOrder(c *facts.Cluster, n upgrade.Node) bool {
	return n.Member.Want == model.WantLeaving && !n.Member.Lost && c.UnreachableFor(n) < c.View.Limits.DeadAfter.Std()
}

// isCreationPending reports whether the API server lists too few hosts, apart from those that do
// not count as nodes. A list that has no live node cannot show which hosts those are.
func isCreationPending(c *facts.Cluster, nodes census, want, uncounted int) bool {
	return len(c.View.Hosts.Names)-uncounted < want ||
		!slices.ContainsFunc(nodes.live, func(n upgrade.Node) bool { return facts.ListedAs(c, n.Member) != "" })
}

// isRedundant reports whether the remaining nodes have all data of the replaceable node n.
func isRedundant(c *facts.Cluster, n upgrade.Node) bool {
	return disruption.Preview(c, disruption.Action{Kind: disruption.Destroy, Hosts: []string{n.Name()}}).Open()
}

// recordRetiredHosts keeps State.RetiredHosts up to date. A leaving node is recorded at once,
// because the leader's view of it ends with its membership.
func recordRetiredHosts(c *facts.Cluster, p *proposal) {
	if !facts.ServerHasHosts(c) {
		return
	}
	update := func(id model.NodeID, why string, always bool) {
		if record, ok := facts.RetiredRecord(c, id); (record.Kept == "") != (why == "") || !ok && always {
			p.transition(model.Transition{Kind: model.TransitionRetireHost, Node: id, Reason: why})
		}
	}
	for _, n := range c.Nodes {
		switch record, recorded := facts.RetiredRecord(c, n.ID()); {
		case isRetiring(c, n):
			update(n.ID(), facts.WhyKept(c, n.ID()), n.Member.Want == model.WantLeaving)
		case recorded && n.View.Reachable && (record.Kept == "" || facts.WhyKept(c, n.ID()) == ""):
			p.transition(model.Transition{Kind: model.TransitionRetireHost, Node: n.ID(), Want: model.WantActive})
		}
	}
	for _, h := range facts.RetiredHosts(c) {
		update(h.Node, h.Kept, false)
	}
	if status := c.View.Hosts.Provisioner; status != nil {
		for _, name := range status.Older {
			if _, recorded := facts.RetiredRecord(c, model.OlderHostID(name)); !recorded {
				update(model.OlderHostID(name), "it belonged to the cluster that this one has replaced", true)
			}
		}
	}
}

// isRetiring reports whether the host of n will be destroyed unless it is kept or n returns.
func isRetiring(c *facts.Cluster, n upgrade.Node) bool {
	return !n.Primary && (n.Member.Want == model.WantLeaving || c.IsDead(n) && !facts.IsConnected(c, n))
}

// reportUnremovedHosts reports the hosts that only an operator can have removed.
func reportUnremovedHosts(c *facts.Cluster, p *proposal) {
	reportKept := func(h model.RetiredHost) {
		release := remedy.RunFor(model.RequestReleaseHost, h.Name).To("discard those writes")
		if h.Kept != "" {
			p.add(wait("host-kept", h.Node, "%s", h.WhyKept()).With(release))
		}
	}
	former := facts.RetiredHosts(c)
	for _, h := range former {
		reportKept(h.RetiredHost)
	}
	for _, h := range c.State.RetiredHosts {
		if h.OlderName() != "" {
			reportKept(h)
		}
	}
	for _, n := range c.Nodes {
		if _, recorded := facts.RetiredRecord(c, n.ID()); recorded && !n.View.Reachable || facts.ServerHasHosts(c) && isRetiring(c, n) {
			reportKept(model.RetiredHost{Node: n.ID(), Name: n.Name(), Kept: facts.WhyKept(c, n.ID())})
		}
	}
	mayBeBooting := c.State.HostRequest != nil && c.Now.Sub(c.View.Hosts.Stable) < c.View.Limits.ProvisionTimeout.Std()
	if strangers := facts.Strangers(c, former); len(strangers) > 0 && !mayBeBooting && !c.View.Hosts.Minimal {
		fix := remedy.Other("make the provisioner list each member under its node name")
		if !slices.ContainsFunc(c.Nodes, func(n upgrade.Node) bool { return !n.Member.Witness && !slices.Contains(c.View.Hosts.Names, n.Name()) }) {
			fix = remedy.Other("have their agents join")
		}
		p.add(wait("unknown-hosts", "", "the API server lists hosts whose names are not those of members: %s",
			strings.Join(strangers, ", ")).With(fix, remedy.Other("remove the hosts that you do not need")))
	}
}
