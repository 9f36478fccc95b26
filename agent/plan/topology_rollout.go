package plan

import (
	"cmp"
	"maps"
	"slices"

	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/model"
	"ferryman/upgrade"
)

// dueByRole returns the services to update next in a rollout with roles: role by role, and within a
// role first all that are down, together, because one may need another's update to start.
func dueByRole(c *facts.Cluster, r facts.Rollout, remaining []upgrade.Node) []upgrade.Node {
	placed := func(n upgrade.Node) facts.Placed {
		s, _ := c.PlacedAt(n.ID(), n.Slot)
		return s
	}
	const outOfTurn = -1
	rank := func(n upgrade.Node) int {
		switch s := placed(n); {
		case s.MayServe():
			return 2*s.Tier + 1
		case r.Status == model.PartReverting && s.Traits.Grouped, needsUpdateOutOfTurn(c, r, s):
			return outOfTurn // the others cannot be stopped until it is back
		default:
			return 2 * s.Tier
		}
	}
	slices.SortFunc(remaining, func(a, b upgrade.Node) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(placed(a).ID, placed(b).ID))
	})
	first := remaining[0]
	if formsWaves(c, first) {
		return slices.DeleteFunc(remaining, func(n upgrade.Node) bool { return placed(n).Tier != placed(first).Tier && rank(n) != outOfTurn })
	} else if placed(first).MayServe() {
		return remaining[:1]
	}
	return slices.DeleteFunc(remaining, func(n upgrade.Node) bool { return rank(n) != rank(first) })
}

// formsWaves reports whether the unit n may be updated together with members of other groups.
func formsWaves(c *facts.Cluster, n upgrade.Node) bool {
	s, _ := c.PlacedAt(n.ID(), n.Slot)
	return s.Traits.Grouped && c.Policy.MaxUnavailable > 1
}

// awaitedInWave returns a member of u's wave that has yet to stop, once u has stopped its own.
func (u nodeUpdate) awaitedInWave() (facts.Placed, bool) {
	own, _ := u.c.PlacedAt(u.n.ID(), u.Service)
	_, waiting := facts.InWave(u.c, own)
	return u.c.FirstPlaced(func(o facts.Placed) bool {
		member, stopped := facts.InWave(u.c, o)
		// The stop of a member whose agent has only just gone silent may still take effect.
		n, _ := u.c.Node(o.Node)
		stop := u.c.Steps.Attempts(o.Node, o.Slot, model.OpStop, 0).Last()
		silent := o.Traits.Grouped && stop != nil && stop.Open() && !n.View.Reachable && u.c.UnreachableFor(n) < facts.ReportGrace
		return waiting && (member && !stopped || silent)
	})
}

// needsUpdateOutOfTurn reports whether s keeps failing in a working database, and either has the
// version of a superseded rollout or is to get other parameters. Nothing else can be stopped
// meanwhile, so its turn would never come.
func needsUpdateOutOfTurn(c *facts.Cluster, r facts.Rollout, s facts.Placed) bool {
	stranded := s.Status.Selected.Version != r.From.Target.For(s.Role).Version
	return facts.DatabaseUp(c) && c.IsFailing(s.Node) && (stranded || !s.Traits.Grouped &&
		!maps.Equal(model.ParametersOf(s.Status.Launched.Parameters, s.Role),
			model.ParametersOf(r.Goal().Target.Parameters, s.Role)))
}

// leavingBehind returns a service of the first tier whose replacement the rollout has to wait for.
// A rollout skips leaving nodes, but no service may run ahead of the first tier.
func leavingBehind(c *facts.Cluster, r facts.Rollout) (facts.Placed, bool) {
	return c.FirstPlaced(func(o facts.Placed) bool {
		return o.Tier == 0 && o.Runs() && c.State.Members[o.Node].Want == model.WantLeaving &&
			o.Observed && o.Status.Up() && !upgrade.Runs(o.Status, r.Goal().Target)
	})
}

// whyTopologyHoldsUpdate returns the change of the topology that the update of n must wait for, or
// nil.
func whyTopologyHoldsUpdate(c *facts.Cluster, r facts.Rollout, n upgrade.Node) *model.Wait {
	t := c.State.Topology
	s, _ := c.PlacedAt(n.ID(), n.Slot)
	behind, leaving := leavingBehind(c, r)
	source, unconfirmed := c.FirstPlaced(func(o facts.Placed) bool {
		return o.Tier == 0 && !o.Status.LastKnown().Membership.Current(t.Generation)
	})
	switch {
	case t.Adopted && r.First && unconfirmed:
		// An update would replace a configuration that has not been compared with the desired
		// state.
		return wait("topology", source.Node, "the rollout will begin once %s has confirmed that the database runs "+
			"the desired parameters", source.Name())
	case leaving && s.Tier > 0 && s.MayServe():
		return wait("leave", behind.Node, "the rollout is waiting for %s to be replaced", behind.Name())
	case !s.Observed:
		return wait("unreachable", s.Node, "%s cannot be updated now: %s", s.Name(), n.Down).With(n.Recovery())
	case !s.Status.Up() && (r.First || facts.NothingInstalled(n)):
		return wait("installing", s.Node, "waiting for the initial installation of %s", s.Name())
	case c.Steps.IsRunning(model.OpRedistribute) || c.Steps.IsRunning(model.OpAddGroup):
		return wait("topology", "", "the rollout is waiting for the new node group to be added")
	}
	return nil
}

// whyGroupIsStranded returns why the database stays down unless the rollout is rolled back, or "".
// That is so if the service being updated has a peer that has stopped and cannot use its files with
// the new parameters. The service itself may wait for that peer without ever failing.
func (u nodeUpdate) whyGroupIsStranded() string {
	c := u.c
	own, placed := c.PlacedAt(u.n.ID(), u.Service)
	if !placed || own.Group == "" || u.r.Status != model.PartOpen || !facts.DatabaseDown(c) {
		return ""
	}
	peer, found := c.FirstPlaced(func(s facts.Placed) bool {
		failed := c.Steps.Attempts(s.Node, s.Slot, model.OpStart, u.FirstStep).LastClosed()
		return s.Group == own.Group && s.ID != own.ID && s.Status.LastKnown().Diverged && steplog.Failed(failed)
	})
	if !found || maps.Equal(u.r.From.Target.Parameters, u.r.To.Target.Parameters) {
		return ""
	}
	return "the database is down, and " + peer.Name() + " cannot start with the new parameters" +
		upgrade.Detail(peer.Status.LastKnown().Reason)
}

// withRelease returns st with role's release in its arguments, if st is a stage, switch or
// preflight.
func withRelease(c *facts.Cluster, st model.Step, goal model.Goal, role string) model.Step {
	release := goal.For(role).Release
	switch {
	case st.Op == model.OpStage:
		// The releases of all roles are pruned together.
		st.Args.Release, st.Args.Keep = &release, c.Policy.KeepVersions*(1+len(goal.Releases))
	case (st.Op == model.OpSwitch || st.Op == model.OpPreflight) && release.Digest() != "":
		st.Args.Release = &release // one version can have several releases
	}
	return st
}
