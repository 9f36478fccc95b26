package plan

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// This file asks the API server for hosts. A "minimal" server accepts only a total, creates the
// difference to the agents that it sees running, and chooses by itself which host to stop.

// noProvisionerFor is how long the leader believes an API server that said it cannot create hosts.
const noProvisionerFor = time.Hour

// statusLag is how long the provisioner's status may take to reflect a request.
const statusLag = 10 * time.Second

// OrderHosts returns what a request for hosts that is sent now says about the new ones.
func OrderHosts(s model.State, v model.View, now time.Time) model.HostOrder {
	if s.Accepted == nil {
		return model.HostOrder{}
	}
	c, doc := facts.New(s, hideSuperseded(s, v), now), s.Accepted.Document
	nodes := takeCensus(c)
	missing, staying := doc.Nodes-nodes.kept, nodes.live
	if next := nextOutdated(c); missing <= 0 && len(nodes.replaceable) > 0 { // for their services
		missing += len(nodes.replaceable)
	} else if next != nil && (missing == 0 || missing < 0 && lacksWorkingHosts(c, nodes)) {
		// Failing hosts stay until several new ones have their data, and occupy no zone meanwhile.
		r := c.Rollout(model.PartDatabase)
		missing, staying = 1, facts.Filter(staying, func(n *upgrade.Node) bool {
			return n.ID() != next.ID() && !(r.IsOutdated(*n) && c.IsFailing(n.ID()))
		})
	} else if wantsTemporaryHost(c) {
		missing = 1
	}
	o := model.HostOrder{Template: currentTemplate(c), Missing: new(max(0, missing)), MaxHosts: doc.MaxHosts(),
		JoinTimeout: v.Limits.ProvisionTimeout, Zones: map[string]int{}}
	for _, n := range c.Nodes {
		if o.Members = append(o.Members, n.Name()); n.Member.Witness {
			o.MaxHosts++
		}
	}
	for _, h := range facts.RetiredHosts(c) {
		o.Members = append(o.Members, h.Name)
	}
	for _, zone := range doc.Provisioning.Zones {
		o.Zones[zone] = facts.Tally(staying, func(n upgrade.Node) bool { return n.Member.Zone == zone })
	}
	return o
}

// describePendingHosts names the hosts that are on their way, after a colon.
func describePendingHosts(c *facts.Cluster) string {
	var pending []string
	for _, h := range cmp.Or(c.View.Hosts.Provisioner, &model.ProvisionerStatus{}).Created {
		switch h.Stage {
		case model.HostCreating:
			pending = append(pending, h.Name+" is being created")
		case model.HostBooting:
			pending = append(pending, h.Name+" has been created and has not joined yet")
		}
	}
	return upgrade.Detail(strings.Join(pending, ", "))
}

// reportProvisioner reports the provisioner's failures for as long as they matter.
func reportProvisioner(c *facts.Cluster, p *proposal) {
	status := c.View.Hosts.Provisioner
	if status == nil {
		return
	}
	if status.Problem != "" && c.State.HostRequest != nil {
		p.add(wait("provisioner", "", "%s (failures in a row: %d); Ferryman keeps trying", model.Brief(status.Problem), status.Failures).
			With(remedy.Other("check the provisioner, the template, and the new host's log")))
	}
	if status.RemovalProblem != "" {
		p.add(wait("provisioner", "", "%s", model.Brief(status.RemovalProblem)).With(remedy.Other("check the provisioner")))
	}
}

// grow requests hosts until the cluster has want nodes. The API server counts every host that it
// lists, so leaving nodes and the hosts that it must not destroy yet are added to the total.
func grow(c *facts.Cluster, p *proposal, want int, nodes census) {
	d := disposeOfHosts(c, nodes, want)
	leaving := facts.Tally(c.Nodes, func(n upgrade.Node) bool { return isLeavingInOrder(c, n) })
	args := model.Args{Total: want + leaving + d.staying, Roles: nodes.roles, Remove: d.remove, Lost: d.lost}
	missing, limit := facts.Count(want-nodes.kept, "more node"), c.State.Accepted.Document.MaxHosts()
	if nodes.temporary {
		missing = "a temporary host"
	}
	switch why := whyNoProvisioning(c); {
	case why != "" && len(nodes.replaceable) > 0:
		n := nodes.replaceable[0]
		p.add(wait("dead", n.ID(), "%s has been unreachable for %s and cannot be replaced automatically, because %s",
			n.Name(), c.UnreachableFor(n).Round(time.Second), why).
			With(n.Recovery(), remedy.AddNode("start an agent on a new host")))
	case why != "":
		p.add(wait("hosts", "", "the cluster needs %s, and %s",
			missing, why).With(remedy.AddNode("start agents on new hosts and let them join")))
	case args.Total > limit+d.witnesses && !c.View.Hosts.Minimal:
		p.add(wait("host-limit", "", "the cluster needs %s, but would then have more than %d hosts; these are not nodes: %s",
			missing, limit, strings.Join(d.listed, ", ")).
			With(remedy.Other("remove the hosts that you do not need"), remedy.Publish("provisioning.maxHosts", "raise provisioning.maxHosts")))
	default:
		p.wait("hosts", "", "the cluster needs %s from the API server's provisioner%s", missing, describePendingHosts(c))
		r := pendingHostRequest(c)
		if r != nil && c.View.Hosts.Minimal && r.Total > args.Total && c.Now.Sub(r.At) < c.View.Limits.ProvisionTimeout.Std() {
			p.wait("hosts", "", "%s; the request to scale down is postponed while new hosts may still be "+
				"booting, because it would make the API server create extra hosts", describeRequest(c, r))
		} else {
			requestHosts(c, p, args)
		}
	}
}

// whyNoProvisioning returns why operators must create hosts themselves, or "".
func whyNoProvisioning(c *facts.Cluster) string {
	switch hosts := c.View.Hosts; {
	case hosts.None:
		return "no API server is configured to create hosts"
	case !hosts.Unmade.IsZero() && c.Now.Sub(hosts.Unmade) < noProvisionerFor:
		return "the API server has no provisioner to create hosts"
	}
	return ""
}

// removeRetiredHosts asks the API server to destroy the hosts that have been replaced, and forgets
// a request that has been met. The total is what remains, so that the server changes nothing else.
func removeRetiredHosts(c *facts.Cluster, p *proposal, want int, nodes census) {
	d := disposeOfHosts(c, nodes, want)
	if d.awaited != "" && whyNoProvisioning(c) == "" {
		p.wait("hosts", "", "the hosts of former members will be destroyed once %s has caught up", d.awaited)
	}
	named := slices.Concat(d.remove, d.lost)
	remaining := facts.Tally(c.View.Hosts.Names, func(name string) bool { return !slices.Contains(named, name) })
	if len(named) > 0 && remaining > 0 && facts.ServerHasHosts(c) && whyNoProvisioning(c) == "" {
		requestHosts(c, p, model.Args{Total: remaining, Remove: d.remove, Lost: d.lost})
	} else if c.State.HostRequest != nil && !c.Steps.IsRunning(model.OpRequestHosts) {
		p.transition(model.Transition{Kind: model.TransitionForgetRequest})
	}
}

// pendingHostRequest returns the newest request, or nil if it is known to have created no host.
func pendingHostRequest(c *facts.Cluster) *model.HostRequest {
	if r := c.State.HostRequest; r != nil {
		if st := c.Steps.ByID(r.Step); !steplog.Failed(st) || len(st.Outcome.Result.Blockers) == 0 {
			return r
		}
	}
	return nil
}

func describeRequest(c *facts.Cluster, r *model.HostRequest) string {
	return "a total of " + facts.Count(r.Total, "host") + " was requested from the API server " +
		c.Now.Sub(r.At).Round(time.Second).String() + " ago"
}

// requestHosts asks the API server for a total number of hosts.
func requestHosts(c *facts.Cluster, p *proposal, args model.Args) {
	switch w := whyNotRequested(c, args); {
	case c.Steps.IsRunning(model.OpRequestHosts):
	case w != nil:
		p.add(w)
	default:
		p.attempt(c, model.Step{Op: model.OpRequestHosts, Node: c.View.Self, Deadline: shortDeadline, Args: args}, 0)
	}
}

// whyNotRequested returns why a request could make a minimal server create too many hosts, or nil.
// Such a server counts running agents, so nothing is requested while one is down on purpose. A
// request is repeated only after the server's hosts have been unchanged for provisionTimeout, even
// if its response was lost.
func whyNotRequested(c *facts.Cluster, args model.Args) *model.Wait {
	r, hosts, timeout := pendingHostRequest(c), c.View.Hosts, c.View.Limits.ProvisionTimeout
	away := firstNode(c.Nodes, func(n upgrade.Node) bool { return n.Member.Want == model.WantMaintenance })
	switch {
	case c.AnyUpdating(model.PartAgents):
		return wait("hosts", "", "new hosts will not be requested from the API server while an agent is restarting")
	case away != nil:
		return wait("hosts", away.ID(), "new hosts will not be requested from the API server while %s is in maintenance", away.Name())
	case r == nil || timeout <= 0 || hosts.Known && c.Now.Sub(facts.Later(r.At, hosts.Stable)) >= timeout.Std():
	case r.Total < args.Total && hosts.Minimal && len(hosts.Names) < r.Total:
		return wait("hosts", "", "%s; the next request is postponed until those hosts have joined, "+
			"because the API server would otherwise create duplicates", describeRequest(c, r))
	case r.Total != args.Total:
	case hosts.Failed.After(r.At) && c.Rollout(model.PartDatabase).Status == model.PartHalted: // for another template
	case hosts.Provisioner != nil && hosts.Provisioner.Retry && c.Now.Sub(r.At) >= statusLag:
	case hosts.Minimal || r.Answered && slices.Equal(r.Remove, args.Remove) && slices.Equal(r.Lost, args.Lost):
		return wait("hosts", "", "%s; the request will be repeated if nothing changes for %s",
			describeRequest(c, r), timeout)
	}
	return nil
}
