package plan

import (
	"cmp"
	"maps"
	"slices"

	"ferryman"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/upgrade"
)

// beginPlacedUpdate begins the next node update for an engine with roles: one service at a time,
// role by role, and within a role first those that are down.
func beginPlacedUpdate(c *facts.Cluster, p *proposal, r facts.Rollout, remaining []upgrade.Node) {
	if len(c.Updates()) > 0 {
		return
	}
	// An update would replace a configuration that has not been compared with the desired state.
	if t := c.State.Topology; t.Adopted && r.First {
		if s, found := c.FirstPlaced(func(s facts.Placed) bool {
			return s.Tier == 0 && !s.Status.Instance.Membership.Current(t.Generation)
		}); found {
			p.wait("topology", s.Node, "the rollout will begin once %s has confirmed that the database runs "+
				"the desired parameters", s.Name())
			return
		}
	}
	var due []facts.Placed
	for _, n := range remaining {
		s, _ := c.PlacedAt(n.ID(), n.Slot)
		due = append(due, s)
	}
	rank := func(s facts.Placed) int {
		switch {
		case s.MayServe():
			return 2*s.Tier + 1
		case r.Status == ferryman.PartReverting && s.Traits.Grouped:
			return -1 // the others cannot be stopped until it is back
		case isBrokenByParameters(c, r, s):
			return -1
		}
		return 2 * s.Tier
	}
	slices.SortFunc(due, func(a, b facts.Placed) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.ID, b.ID))
	})
	// A service that is down may be waiting for the update of another that is down too.
	var first *ferryman.Wait
	for i, s := range due {
		if i > 0 && (s.MayServe() || rank(s) != rank(due[0])) {
			break
		}
		n, _ := c.Node(s.Node)
		if w := whyNotUpdated(c, r, c.Unit(n, s.Slot), s); w != nil {
			first = cmp.Or(first, w)
			continue
		}
		p.move(ferryman.Transition{
			Kind: ferryman.MoveBeginPassage, Node: s.Node, Slot: s.Slot, Part: r.Part, Goal: r.Goal(),
			BootID: n.View.Status.BootID, Voter: n.Suffrage == ferryman.Voter,
		})
		return
	}
	p.add(first)
}

// isBrokenByParameters reports whether s keeps failing in a working database, and the rollout has
// other parameters for it. Nothing else can be stopped meanwhile, so it is updated out of turn.
func isBrokenByParameters(c *facts.Cluster, r facts.Rollout, s facts.Placed) bool {
	down := c.View.Nodes[s.Node].DownSince
	return !s.Traits.Grouped && c.DatabaseUp() && !down.IsZero() && c.Now.Sub(down) >= facts.StallAfter &&
		!maps.Equal(ferryman.ParametersOf(s.Status.Launched.Parameters, s.Role),
			ferryman.ParametersOf(r.Goal().Target.Parameters, s.Role))
}

// leavingBehind returns a service of the first tier whose replacement the rollout has to wait for.
// A rollout skips leaving nodes, but no service may run ahead of the first tier.
func leavingBehind(c *facts.Cluster, r facts.Rollout) (facts.Placed, bool) {
	return c.FirstPlaced(func(o facts.Placed) bool {
		return o.Tier == 0 && o.Runs() && c.State.Members[o.Node].Want == ferryman.WantLeaving &&
			o.Observed && o.Status.Up() && !upgrade.Runs(o.Status, r.Goal().Target)
	})
}

func whyNotUpdated(c *facts.Cluster, r facts.Rollout, n upgrade.Node, s facts.Placed) *ferryman.Wait {
	configured, goal := s.Status.Selected, r.Goal().Target
	configured.Parameters = goal.Parameters
	reconfigured := s.Status
	reconfigured.Selected = configured
	behind, leaving := leavingBehind(c, r)
	unconfigured := whyNotConfigured(c, n, s.Status)
	switch gate := c.CheckStop(s.Node, s.Slot); {
	case leaving && s.Tier > 0 && s.MayServe():
		return wait("leave", behind.Node, "the rollout is waiting for %s to be replaced", behind.Name())
	case !s.Observed || n.Member.Want != ferryman.WantActive:
		return wait("unreachable", s.Node, "%s cannot be updated now: %s", s.Name(), n.Down)
	case !s.Status.Up() && (r.First || facts.NothingInstalled(n)):
		return wait("installing", s.Node, "waiting for the initial installation of %s", s.Name())
	case unconfigured != nil && !s.MayServe():
		return unconfigured // the update would hold the budget that the other service's restart needs
	case c.Steps.IsRunning(ferryman.OpRedistribute) || c.Steps.IsRunning(ferryman.OpAddGroup):
		return wait("topology", "", "the rollout is waiting for the new node group to be added")
	case upgrade.Selects(reconfigured, goal) && !upgrade.Selects(s.Status, goal):
		// New parameters may need no restart, and may be what repairs another service. If they do
		// need one, admission judges the stop.
	case !gate.Open():
		return wait(gate.Code, s.Node, "the update of %s is waiting: %s", s.Name(), gate.Reason)
	case len(s.Status.Instance.Blockers) > 0:
		return wait("blocked", s.Node, "%s cannot be stopped safely now: %s", s.Name(), s.Status.Instance.Blockers[0])
	}
	return nil
}

// goalOfStopped returns the goal of an open rollout if repair must start a stopped service with it
// rather than with what it ran. That is so during a rollback, and while the database is down and
// another member of the role is being updated, because that one cannot come up alone.
func goalOfStopped(c *facts.Cluster, svc ferryman.ServiceStatus) (ferryman.Goal, bool) {
	r := c.Rollout(ferryman.PartDatabase)
	if !c.State.Rollout.Open() || svc.Up() {
		return ferryman.Goal{}, false
	}
	if c.State.Topology == nil { // the state of the whole database is unknown, unless it cannot run
		together := slices.ContainsFunc(c.Nodes, func(n upgrade.Node) bool {
			updated, ok := n.View.Status.Service(c.Updates()[n.ID()].Service)
			return ok && updated.Tier == svc.Tier && updated.Instance.Running && !updated.Instance.Healthy
		})
		return r.Goal(), together && len(c.Tiers) > 1 && r.Status == ferryman.PartOpen && r.OldVersionCrashes()
	}
	together := c.DatabaseDown() && c.AnyPlaced(func(s facts.Placed) bool { return s.Role == svc.Tier && isBeingUpdated(c, s) })
	return r.Goal(), r.Status == ferryman.PartReverting || r.Status == ferryman.PartOpen && together
}

// whyGroupIsStranded returns why the database stays down unless the rollout is rolled back, or "".
// That is so if the service being updated has a peer that has stopped and cannot use its files with
// the new parameters. The service itself may wait for that peer without ever failing.
func (u nodeUpdate) whyGroupIsStranded() string {
	c := u.c
	own, placed := c.PlacedAt(u.n.ID(), u.Service)
	if !placed || own.Group == "" || u.r.Status != ferryman.PartOpen || !c.DatabaseDown() {
		return ""
	}
	peer, found := c.FirstPlaced(func(s facts.Placed) bool {
		failed := c.Steps.Attempts(s.Node, s.Slot, ferryman.OpStart, u.FirstStep).LastClosed()
		return s.Group == own.Group && s.ID != own.ID && s.Status.Instance.Diverged && steplog.Failed(failed)
	})
	if !found || maps.Equal(u.r.From.Target.Parameters, u.r.To.Target.Parameters) {
		return ""
	}
	return "the database is down, and " + peer.Name() + " cannot start with the new parameters" +
		facts.Detail(peer.Status.Instance.Reason)
}

// withRelease completes a stage or switch of a service with the release of its role.
func withRelease(c *facts.Cluster, st ferryman.Step, goal ferryman.Goal, role string) ferryman.Step {
	release := goal.For(role).Release
	switch {
	case st.Op == ferryman.OpStage:
		// The releases of all roles are pruned together.
		st.Args.Release, st.Args.Keep = &release, c.Policy.KeepVersions*(1+len(goal.Releases))
	case st.Op == ferryman.OpSwitch && len(goal.Releases) > 0 && release.Digest() != "":
		st.Args.Release = &release // one version can have several releases
	}
	return st
}

// preparationsByRole returns the preparations on a node whose services may need different releases.
func preparationsByRole(c *facts.Cluster, r facts.Rollout, n upgrade.Node) (pending []preparation) {
	staging := false
	for _, svc := range n.Member.Services {
		own := r
		own.To = r.To.For(svc.Tier)
		for _, next := range preparationsOn(c, own, c.Unit(n, svc.Slot)) {
			if next.step.Op == ferryman.OpStage {
				if staging {
					continue // a node stages one release at a time
				}
				next.step, staging = withRelease(c, next.step, r.To, svc.Tier), true
			}
			pending = append(pending, next)
		}
	}
	return pending
}
