package plan

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/agent/state/proof"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// A major upgrade has a stored phase, and a stage for each node that has work left. This file has
// the code that all phases share, major_rehearse.go the phases before the downtime,
// major_convert.go the downtime and the phases after it, and major_undo.go the undo. Starting and
// promoting the databases is left to the ordinary rules.

const (
	// The rehearsal reads the whole schema, and ANALYZE samples every table, so both can take long.
	rehearsalDeadline = model.Duration(2 * time.Hour)
	analyzeDeadline   = model.Duration(48 * time.Hour)
)

// major is the current or latest major upgrade.
type major struct {
	*model.MajorUpgrade
	c *facts.Cluster
}

// needsMajor reports whether a part's goal can be reached only by a major upgrade. In all other
// cases of another major version, the engine's preflight says what to do.
func needsMajor(c *facts.Cluster, r facts.Rollout) bool {
	able := slices.ContainsFunc(c.Serving, func(n upgrade.Node) bool {
		return slices.ContainsFunc(n.View.Status.Services, func(s model.ServiceStatus) bool { return s.Traits.MajorUpgrades })
	})
	return r.Part == model.PartDatabase && r.Status == model.PartOpen &&
		c.State.AwaitsMajorUpgrade(r.PartProgress) && (c.State.Major.Undecided() || able)
}

// followsMajor reports whether r belongs to a committed major upgrade or to its undo, or asks for a
// lower major version after such an upgrade. Such a part must not update any node.
func followsMajor(c *facts.Cluster, r facts.Rollout) bool {
	switch m := c.State.Major; {
	case m == nil || r.Part != model.PartDatabase:
		return false
	case r.Status == model.PartReverting:
		return m.In(model.MajorUndone) && r.Requested.Equal(m.Since)
	}
	// The preflight refuses a lower major version too, but not on a node that has been reset and is
	// still empty.
	lowers := r.To.Major() > 0 && r.To.Major() < r.From.Major() && !c.State.AwaitsMajorUpgrade(r.PartProgress)
	return r.Status == model.PartOpen && (c.State.Converted(r.PartProgress) || lowers)
}

// finishMajorPart ends a part for which followsMajor is true, once the upgrade has done its work.
func finishMajorPart(c *facts.Cluster, p *proposal, r facts.Rollout) {
	m := major{c.State.Major, c}
	// Repair gives a node its parameters only once no rollout is open.
	late := firstNode(c.Serving, func(n upgrade.Node) bool {
		svc, _ := n.View.Status.Service(m.slotOf(n.ID()))
		return m.Holds(n.ID()) || n.Down != "" && upgrade.Selects(svc, r.To.Target)
	})
	switch {
	case r.Status == model.PartReverting && m.Holds(c.State.Primary.Node):
		p.wait("major-undo", c.State.Primary.Node, "the rollback will be complete when the reserve has become the primary")
	case r.Status == model.PartReverting:
		setPartStatus(p, r, model.PartReverted, r.Reason)
	case m.IsReserve(m.Reserve) && r.To.Major() == m.From.Major():
		p.add(wait("major-undo", "", "version %s cannot read the converted data", r.To.Target.Version).
			With(remedy.Run(model.RequestUndoMajor).To("return to it"), publishVersion(r.From.Target.Version)))
	case !c.State.Converted(r.PartProgress):
		p.add(wait("major-undo", "", "version %s cannot read the cluster's data, and only a backup leads back to it", r.To.Target.Version).
			With(publishVersion(r.From.Target.Version)))
	case !m.Analyzed:
		p.wait("major-upgrade", "", "the rollout will be complete when all tables have statistics again")
	case late != nil:
		p.add(wait("major-upgrade", late.ID(), "the rollout will be complete when %s is healthy on version %s",
			late.Name(), m.To.Target.Version).With(late.Recovery()))
	default:
		setPartStatus(p, r, model.PartComplete, "")
	}
}

// beginMajor begins the rehearsal, unless it has begun.
func beginMajor(c *facts.Cluster, p *proposal) {
	m, r := c.State.Major, c.Rollout(model.PartDatabase)
	switch gate := upgrade.Paused(c.State, r.PartProgress); {
	case m.Undecided(), c.State.Stale():
	case m != nil && m.IsReserve(m.Reserve):
		p.add(wait("major-upgrade", m.Reserve, "the major upgrade to %s cannot begin while %s is the reserve of the "+
			"previous one", r.To.Target.Version, c.Name(m.Reserve)).With(remedy.Run(model.RequestReleaseReserve)))
	case m.Open() || m != nil && len(m.Nodes) > 0:
		p.add(wait("major-upgrade", "", "the major upgrade to %s will begin once the previous one has ended on all nodes",
			r.To.Target.Version).
			With(remedy.Publish("database.version", "first publish another release of its major version").
				If("version " + r.From.Target.Version + " does not work")))
	case !gate.Open():
		p.add(gate.Wait(""))
	case m != nil && !m.Fenced.IsZero() && !facts.PrimaryHealthy(c): // hooks need m to see the downtime end
		p.wait("major-upgrade", c.State.Primary.Node, "the major upgrade to %s will begin once the primary accepts "+
			"writes", r.To.Target.Version)
	case !c.Rollout(model.PartAgents).Status.Done(): // none could be updated during the upgrade
		p.wait("major-upgrade", "", "the major upgrade to %s will begin once the agents are updated", r.To.Target.Version)
	case awaitHosts(c) != nil:
		p.add(awaitHosts(c))
	case len(c.Updates()) == 0:
		p.transition(model.Transition{Kind: model.TransitionBeginMajor})
	}
}

// runMajor advances the major upgrade. After its end, it updates the nodes that were left behind.
func runMajor(c *facts.Cluster, p *proposal) {
	m := major{c.State.Major, c}
	if m.MajorUpgrade == nil {
		return
	}
	switch m.Phase {
	case model.MajorRehearsing:
		m.rehearse(p)
	case model.MajorRehearsed:
		m.awaitApproval(p)
	case model.MajorPreparing:
		m.prepare(p)
	case model.MajorConverting:
		m.convert(p)
	case model.MajorFinishing:
		m.finish(p)
	case model.MajorChecking:
		m.checkUndo(p)
	case model.MajorUndoing:
		m.undo(p)
	case model.MajorUndone:
		m.awaitReturn(p)
	}
	if len(p.transitions) > 0 {
		p.steps = nil // the next pass plans them for the new phase
		return
	}
	if !m.BlocksWrites() && !m.In(model.MajorPreparing) {
		for _, n := range m.enlisted() {
			m.advanceNode(p, n)
		}
		m.resumeInFreeze(p)
		m.adviseOnStuckPrimary(p)
	}
	if m.IsReserve(m.Reserve) {
		m.watchReserve(p)
	}
}

// enlisted returns the nodes that have a stage, sorted by name.
func (m major) enlisted() []upgrade.Node {
	return slices.DeleteFunc(slices.Clone(m.c.Nodes), func(n upgrade.Node) bool { return m.Nodes[n.ID()] == "" })
}

// step returns a step of the upgrade, with the arguments of goal.
func (m major) step(op model.Op, node model.NodeID, goal model.Goal) model.Step {
	primary := m.c.State.Primary
	st := onService(m.c, op, node, m.slotOf(node), goal.Target)
	if st.Args.Epoch = primary.Epoch; goal.Release.Digest() != "" {
		st.Args.Release = &goal.Release
	}
	if op == model.OpMajorRehearse || op == model.OpMajorPrepare {
		st.Args.Packages = goal.Packages
	}
	st.Args.Major = &model.MajorArgs{Upgrade: m.ID, Version: m.To.Major(), Service: st.Service,
		Primary: node == primary.Node, Reserve: m.Reserve != ""}
	if st.Args.Standby = m.c.State.Standby != nil; op.RunsBesideService() {
		st.Service = ""
	}
	return st
}

// attempts returns the attempts of st in the current phase.
func (m major) attempts(st model.Step) steplog.Attempts {
	return m.c.Steps.AttemptsOf(st, m.FirstStep)
}

// failure describes the last failure of st if it has failed limit times in this phase, or returns
// "".
func (m major) failure(st model.Step, limit int) string {
	failed := slices.DeleteFunc(m.attempts(st), func(st model.Step) bool { return !steplog.Failed(&st) })
	if len(failed) < limit {
		return ""
	}
	return fmt.Sprintf("operation %s on %s failed: %s", st.Op, m.c.Name(st.Node), failed.LastReason())
}

func (m major) enter(p *proposal, phase model.MajorPhase, reason string) {
	p.transition(model.Transition{Kind: model.TransitionMajor, Phase: phase, Node: m.Reserve, Reason: reason})
}

// staging returns the step that downloads goal's release to n.
func (m major) staging(n upgrade.Node, goal model.Goal) model.Step {
	st := withRelease(m.c, model.Step{Op: model.OpStage, Node: n.ID(), Args: targetArgs(m.c, goal.Target)}, goal, "")
	st.Args.Keep = 0 // the old version is needed for as long as there is a way back
	return st
}

// advanceNode proposes what a node needs outside the downtime.
func (m major) advanceNode(p *proposal, n upgrade.Node) {
	c, stage := m.c, m.Nodes[n.ID()]
	complete := c.State.Complete[model.PartDatabase]
	attempt := func(op model.Op, goal model.Goal) { p.attempt(c, m.step(op, n.ID(), goal), m.FirstStep) }
	switch {
	case m.IsReserve(n.ID()):
		m.keepReserve(p, n)
	case n.Suffrage == "" || n.Member.Lost:
	case !n.View.Reachable:
		if stage != model.StageUpgraded {
			p.add(wait("major-upgrade", n.ID(), "the major upgrade has yet to deal with the data on %s, which is "+
				"unreachable", n.Name()).With(n.Recovery()))
		}
	case stage == model.StageReverting && !m.Holds(n.ID()) && facts.RoleChange(c) != "": // it would occupy the lane
	case stage == model.StageReverting:
		attempt(model.OpMajorRevert, m.To)
	case stage == model.StageConverted:
		attempt(model.OpMajorActivate, m.To)
	case stage == model.StageReturning:
		attempt(model.OpReservePromote, m.From)
	case stage == model.StagePrepared || stage == model.StageHalted:
		p.attempt(c, m.replicaStep(n), m.FirstStep)
	// Replacing this node's data is not urgent, and they may still be needed. The exception is a
	// restore that is about to replace all data.
	case m.whyNotReplaced(n) != "" && (stage != model.StageObsolete || !c.State.Restore.Open() || c.State.Frozen != nil):
		if stage == model.StageObsolete {
			p.wait("major-upgrade", n.ID(), "%s will be cloned once %s", n.Name(), m.whyNotReplaced(n))
		}
	case stage == model.StageObsolete && isUnstaged(n, complete.Release):
		p.attempt(c, m.staging(n, complete), m.FirstStep)
	case stage == model.StageObsolete:
		st := m.step(model.OpMajorReset, n.ID(), complete)
		if c.State.Format >= model.FormatInPlace && m.In(model.MajorUndone) && !m.Undo.Alone && n.ID() != m.Source {
			st.Args.Major.Kept = m.Checkpoint
		}
		p.attempt(c, st, m.FirstStep)
	case stage == model.StageUpgraded && (n.ID() != m.Source || !m.isAnyReplicaLate()):
		attempt(model.OpMajorClean, m.To)
	}
}

// resumeInFreeze starts and connects, once, the databases that the upgrade has stopped. A freeze
// that began in the downtime would otherwise leave them down, and synchronous commits blocked.
func (m major) resumeInFreeze(p *proposal) {
	c := m.c
	if c.State.Frozen == nil || m.Fenced.IsZero() || facts.RoleChange(c) != "" {
		return
	}
	for _, n := range c.Serving {
		svc := c.ServiceOn(n)
		released := c.Steps.MajorReleases(n.ID(), m.ID).Last()
		if released == nil || !released.Outcome.Done() || !n.View.Reachable || c.State.IsSuperseded(n.ID()) {
			continue
		}
		var repair proposal
		repairService(c, &repair, n, svc)
		for _, st := range repair.steps {
			if (st.Op == model.OpStart || st.Op == model.OpFollow) &&
				!c.Steps.Attempts(st.Node, st.Service, st.Op, released.ID).AnyDone() {
				p.step(st)
			}
		}
	}
}

// adviseOnStuckPrimary names the remedy if the primary's data cannot be made startable, and no
// automatic failover will replace it.
func (m major) adviseOnStuckPrimary(p *proposal) {
	c, primary := m.c, m.c.State.Primary.Node
	if m.Holds(primary) && !majorMayRestorePrimary(c) && !c.LeaseEnforced() && len(proof.Holders(c.State)) > 0 &&
		!c.PrimaryService().LastKnown().Writable && c.State.Failover == nil {
		p.add(wait("primary-down", primary, "the primary %s cannot be started after the major upgrade, and failover is "+
			"manual", c.PrimaryName()).With(remedy.Repair(c.PrimaryName(), "fix it"), remedy.ForceFailover("")))
	}
}

// isAnyReplicaLate reports whether a replica may still ask for the primary's converted files.
func (m major) isAnyReplicaLate() bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(m.Nodes)), func(id model.NodeID) bool {
		return id != m.Reserve && (m.Nodes[id] == model.StagePrepared || m.Nodes[id] == model.StageHalted)
	})
}

// majorMayRestorePrimary reports whether the primary is down for a major upgrade, and the repair
// rule is about to be allowed to start it again.
func majorMayRestorePrimary(c *facts.Cluster) bool {
	m, primary := c.State.Major, c.State.Primary
	if m == nil || m.Fenced.IsZero() {
		return false
	}
	switch last := c.Steps.MajorReleases(primary.Node, m.ID).LastClosed(); {
	case last == nil:
	case last.Outcome.Done() && c.Elapsed(last.Outcome.Ended) < facts.ReportGrace:
		return true
	case !last.Outcome.Done() && last.Attempt >= facts.MaxAttempts:
		return false
	}
	return m.Holds(primary.Node)
}
