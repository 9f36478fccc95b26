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

// hostTaskRetry is how long a host that has declined a reboot or a relocation is left alone.
const hostTaskRetry = 10 * time.Minute

// startHostTasks has the next host start a root unit, which then asks for a turn like any command.
// A pass comes before relocations, and those before reboots.
func startHostTasks(c *facts.Cluster, p *proposal) {
	s := &c.State
	switch {
	case s.Accepted == nil:
	case s.HostsHalt != nil:
		p.add(wait("hosts-halted", s.HostsHalt.Node, "work on the hosts is halted: %s", s.HostsHalt.Reason).
			With(remedy.FixCause("").Then(remedy.Run(model.RequestContinueHosts)))) // it may be on another node
	case len(s.Turns) > 0 || s.Shutdown != nil || s.WantsStop():
	case s.Pass.Open():
		advancePass(c, p)
	default:
		startDueTask(c, p)
	}
}

// hostTaskGate returns whether work that Ferryman starts by itself may begin on a host.
func hostTaskGate(c *facts.Cluster) upgrade.Gate {
	return upgrade.Gates(c.State, model.PartDatabase, model.PartProgress{}, nil, c.Now)
}

func hostTask(op model.Op, n upgrade.Node) model.Step {
	return model.Step{Op: op, Node: n.ID(), Deadline: 2 * minuteDeadline}
}

// hostsInOrder returns the hosts that match in the order of their turns. The canary should run a
// database, so witnesses follow the replicas.
func hostsInOrder(c *facts.Cluster, match func(upgrade.Node) bool) []upgrade.Node {
	nodes := slices.DeleteFunc(slices.Clone(c.Staying), func(n upgrade.Node) bool {
		return !match(n) || slices.Contains(c.State.HostPolicy().Exclude, n.Name())
	})
	upgrade.Order(model.PartDatabase, c.Tiers, nodes)
	rank := func(n upgrade.Node) int {
		return 2*facts.NumberPlacements(n.Primary) + facts.NumberPlacements(len(n.Member.Services) == 0)
	}
	slices.SortStableFunc(nodes, func(a, b upgrade.Node) int { return cmp.Compare(rank(a), rank(b)) })
	return nodes
}

// advancePass checks all remaining hosts, and then starts the update of the next.
func advancePass(c *facts.Cluster, p *proposal) {
	pass, remaining := c.State.Pass, c.State.PendingHosts()
	pending := hostsInOrder(c, func(n upgrade.Node) bool {
		return slices.ContainsFunc(remaining, func(m model.Member) bool { return m.ID == n.ID() })
	})
	if len(pending) == 0 {
		p.transition(model.Transition{Kind: model.TransitionEndPass})
		return
	}
	if checkHosts(c, p, pending); len(p.steps)+len(p.waits) > 0 {
		return
	}
	next := hostTask(model.OpHostUpdate, pending[0])
	attempts := slices.DeleteFunc(c.Steps.AttemptsOf(next, pass.FirstStep), func(st model.Step) bool {
		return steplog.Failed(&st) && len(st.Outcome.Result.Blockers) > 0 // as by another command on that host
	})
	switch gate := cmp.Or(hostTaskGate(c), passBakeGate(c)); {
	case len(attempts) >= facts.MaxAttempts && !attempts.Last().Open():
		p.transition(model.Transition{Kind: model.TransitionHaltHosts, Node: next.Node,
			Reason: "the update could not be started in three attempts" + upgrade.Detail(attempts.LastReason())})
	case !gate.Open():
		p.add(gate.Prefixed("the pass over the hosts is waiting: ").Wait(""))
	default:
		p.attempt(c, next, pass.FirstStep)
	}
}

// checkHosts asks the root of each host whether it would run its update, so that a pass does not
// stop one host and then find that it cannot go on.
func checkHosts(c *facts.Cluster, p *proposal, pending []upgrade.Node) {
	var unwilling []string
	for _, n := range pending {
		check := hostTask(model.OpHostCheck, n)
		switch host := n.View.Status.Host; {
		case !n.View.Reachable:
			p.add(wait("unreachable", n.ID(), "the pass over the hosts is waiting for %s: %s", n.Name(), n.Down).
				With(n.Recovery()))
		case host == nil || !host.UpdateProgram:
			unwilling = append(unwilling, n.Name())
		case !c.Steps.AttemptsOf(check, c.State.Pass.FirstStep).AnyDone():
			p.attempt(c, check, c.State.Pass.FirstStep)
		}
	}
	if len(unwilling) > 0 {
		install := remedy.Other("install one there")
		if c.View.Hosts.IsProvisioned() {
			install = remedy.Other("abort the pass, and replace the hosts by changing provisioning.template")
		}
		p.add(wait("hosts-not-enabled", "", "the pass over the hosts is waiting, because root has installed no host-update "+
			"program beside agent.yaml on %s", strings.Join(unwilling, ", ")).
			With(install, remedy.Publish("hosts.exclude", "list the nodes in hosts.exclude"),
				remedy.Run(model.RequestAbortHosts)))
	}
}

// passBakeGate holds the pass until its canaries have been healthy for the bake time.
func passBakeGate(c *facts.Cluster) upgrade.Gate {
	pass, canaries, bake := c.State.Pass, *c.Policy.Canary, c.Policy.Bake
	if pass.Continue || bake == 0 || len(pass.Done) != canaries {
		return upgrade.Gate{}
	}
	for _, done := range pass.Done {
		n, member := c.Node(done.Node)
		unproven := member && len(n.Member.Services) > 0 && !n.HealthyFor(model.PartDatabase, bake, c.Now)
		if unproven || c.Now.Sub(done.At) < bake.Std() {
			return upgrade.Closed("bake", "the canary %s must be healthy for %s (rollout.bake)%s", c.Name(done.Node), bake, upgrade.Detail(n.Down)).
				With(remedy.Run(model.RequestContinueHosts).To("skip the wait"))
		}
	}
	return upgrade.Gate{}
}

// startDueTask starts a relocation after a major upgrade, or a reboot that the policy asks for. A
// host that has declined does not keep the others waiting.
func startDueTask(c *facts.Cluster, p *proposal) {
	major := cmp.Or(c.State.Major, &model.MajorUpgrade{Phase: model.MajorComplete})
	tasks := []struct {
		op        model.Op
		name      string
		firstStep uint64
		due       func(model.NodeID, *model.HostStatus) bool
	}{
		// A node that still has a stage is about to get data of another version, as after an undo.
		{model.OpHostRelocate, "relocation", major.FirstStep, func(id model.NodeID, h *model.HostStatus) bool {
			return h.Relocates && !major.Open() && major.Nodes[id] == ""
		}},
		{model.OpHostReboot, "reboot", 0, func(_ model.NodeID, h *model.HostStatus) bool {
			return c.State.HostPolicy().RebootWhenNeeded && h.WhyReboot() != ""
		}},
	}
	isRejoining := func(n upgrade.Node) bool { return n.Down != "" || major.Nodes[n.ID()] != "" }
	for _, task := range tasks {
		isDue := func(n upgrade.Node) bool {
			return n.View.Reachable && n.View.Status.Host != nil && task.due(n.ID(), n.View.Status.Host)
		}
		if !slices.ContainsFunc(c.Staying, isDue) {
			continue
		}
		for _, n := range hostsInOrder(c, isDue) {
			next := hostTask(task.op, n)
			switch last, gate := c.Steps.AttemptsOf(next, task.firstStep).Last(), hostTaskGate(c); {
			case !gate.Open():
				p.add(gate.Prefixed("the %s of host %s is waiting: ", task.name, n.Name()).Wait(n.ID()))
			case task.op == model.OpHostRelocate && n.Primary && slices.ContainsFunc(c.Staying, isRejoining):
				// It may need a relocation too, which would cost a second switchover.
				p.wait("turn", n.ID(), "the relocation of host %s is waiting until all replicas are healthy", n.Name())
			case last != nil && !last.Open() && c.Now.Sub(last.Outcome.Ended) < hostTaskRetry:
				p.wait("backoff", n.ID(), "the %s of host %s will be tried again at %s%s", task.name, n.Name(),
					facts.Clock(last.Outcome.Ended.Add(hostTaskRetry)), upgrade.Detail(last.Outcome.Reason))
			default:
				p.attempt(c, next, task.firstStep)
				return
			}
		}
	}
}
