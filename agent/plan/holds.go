package plan

import (
	"slices"

	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
)

// This file has the rules for `ferryman freeze` and `ferryman pause`.

// expireHolds ends a rollout pause or a freeze whose time is up.
func expireHolds(c *facts.Cluster, p *proposal) {
	expired := func(h *model.Hold) bool {
		return h != nil && !h.Until.IsZero() && !c.Now.Before(h.Until)
	}
	if expired(c.State.Paused) || expired(c.State.Frozen) {
		p.transition(model.Transition{Kind: model.TransitionEndHold})
	}
}

func reportFreeze(c *facts.Cluster, p *proposal) {
	p.add(wait("frozen", "", "the cluster was frozen by %s",
		holdOwner(c.State.Frozen)).With(remedy.Run(model.RequestUnfreeze).To("end the freeze")))
}

// holdOwner returns who placed a hold, followed by the reason if there is one.
func holdOwner(h *model.Hold) string {
	if h.Reason == "" {
		return h.By
	}
	return h.By + " (" + h.Reason + ")"
}

// keepFrozenPrimary keeps Ferryman's own fencing from disabling the primary of a frozen cluster. It
// manages the lease across stops of agents, restarts a fenced database and lets a running one
// accept writes. A database that an operator stopped stays down.
func keepFrozenPrimary(c *facts.Cluster, p *proposal) {
	n, ok := c.Node(c.State.Primary.Node)
	if !ok || !n.View.Reachable || facts.RoleChange(c) != "" {
		return
	}
	manageLease(c, p, n)
	p.steps = nil
	switch svc := c.PrimaryService(); {
	case svc.Up():
		restorePrimary(c, p, n)
	case svc.LastKnown().Fenced:
		repairService(c, p, c.Unit(n, svc.Slot), svc)
	}
	p.steps = slices.DeleteFunc(p.steps, func(st model.Step) bool {
		return st.Op != model.OpStart && st.Op != model.OpUnfence && st.Op != model.OpPromote
	})
	p.transitions = slices.DeleteFunc(p.transitions, func(m model.Transition) bool {
		return m.Kind == model.TransitionBeginSwitchover || m.Kind == model.TransitionBeginFailover
	})
}

// observeDuringPause keeps the state in line with what an operator does by hand. The primary may be
// gone by the end of the pause, and a failover must then know whether commits were synchronous.
func observeDuringPause(c *facts.Cluster, p *proposal) {
	if n, ok := c.Node(c.State.Primary.Node); ok {
		commitSyncCount(c, p, n)
	}
}

// endHeldMaintenance records the return of agents during a freeze or pause.
func endHeldMaintenance(c *facts.Cluster, p *proposal) {
	for _, n := range c.Nodes {
		if n.Member.Want == model.WantMaintenance {
			endMaintenance(c, p, n)
		}
	}
}

// windDownForPause cancels steps that were open when a pause began. Those that change data,
// packages or processes are allowed to finish.
func windDownForPause(c *facts.Cluster, p *proposal) {
	p.cancel(c, "Ferryman was paused", func(st *model.Step) bool {
		onlyWaits := st.Op == model.OpFollow || st.Op == model.OpVerify || st.Op == model.OpPreflight
		// An unreachable node would run its step on its return, in the middle of manual work.
		n, _ := c.Node(st.Node)
		return !st.Op.ByLeader() && (onlyWaits || st.Op.InBackupLane() || c.UnreachableFor(n) >= facts.ReportGrace)
	})
	p.add(wait("unmanaged", "", "Ferryman was paused by %s and is not managing the databases", holdOwner(c.State.Unmanaged)).
		With(remedy.Run(model.RequestManage).To("end the pause")))
}

// claimPrimary promotes a primary that became writable without a promotion, during a pause or after
// an aborted switchover, so that its engine learns the new epoch and the durability settings.
func claimPrimary(c *facts.Cluster, p *proposal) {
	primary, in := c.State.Primary, c.PrimaryService().LastKnown()
	unfence := c.Steps.LastSuccess(primary.Node, primary.Slot, model.OpUnfence)
	unclaimed := in.Running && in.Writable && in.Epoch < primary.Epoch &&
		(primary.History != "" || unfence != nil && unfence.Args.Epoch == primary.Epoch)
	promotion := c.Steps.LastSuccess(primary.Node, primary.Slot, model.OpPromote)
	if unclaimed && c.PrimaryReachable() && facts.RoleChange(c) == "" && (promotion == nil || promotion.Args.Epoch < primary.Epoch) {
		p.attempt(c, onPrimary(c, model.OpPromote), 0)
	}
}
