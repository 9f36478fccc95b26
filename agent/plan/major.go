package plan

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/upgrade"
)

// A major upgrade has a stored phase, and a stage for each node that needs something. This file has
// what all phases share, major_rehearse.go the phases before the downtime, major_convert.go the
// downtime and what follows it, and major_undo.go the way back. Starting and promoting the databases
// is left to the ordinary rules.

const (
	// Checks read the whole schema, and statistics a sample of every table.
	rehearsalDeadline = ferryman.Duration(2 * time.Hour)
	analyzeDeadline   = ferryman.Duration(48 * time.Hour)
)

// major is the current or latest major upgrade.
type major struct {
	*ferryman.MajorUpgrade
	c *facts.Cluster
}

// needsMajor reports whether a part's goal can be reached only by a major upgrade. In all other
// cases of another major version, the engine's preflight says what to do.
func needsMajor(c *facts.Cluster, r facts.Rollout) bool {
	return r.Part == ferryman.PartDatabase && r.Status == ferryman.PartOpen && r.RaisesMajor() &&
		!c.State.Converted(r.PartProgress) && c.State.Standby == nil &&
		slices.ContainsFunc(c.Serving, func(n upgrade.Node) bool { return c.ServiceOn(n).Traits.MajorUpgrades })
}

// beginMajor begins the rehearsal, unless it has begun.
func beginMajor(c *facts.Cluster, p *proposal) {
	m, r := c.State.Major, c.Rollout(ferryman.PartDatabase)
	switch gate := upgrade.Paused(c.State, r.PartProgress); {
	case m.Undecided(), c.State.Stale():
	case c.State.Format < ferryman.FormatOperations:
		movePart(p, r, ferryman.PartHalted, "a major upgrade is not supported by an older agent in this cluster; "+
			"upgrade all agents in a rollout of their own first")
	case m != nil && m.IsReserve(m.Reserve):
		p.wait("major-upgrade", m.Reserve, "the major upgrade to %s cannot begin while %s is the reserve of the "+
			"previous one; run `ferryman rollout release-reserve`", r.To.Target.Version, c.Name(m.Reserve))
	case m.Open() || m != nil && len(m.Nodes) > 0:
		p.wait("major-upgrade", "", "the major upgrade to %s will begin once the previous one has ended on all nodes",
			r.To.Target.Version)
	case !gate.Open():
		p.wait(gate.Code, "", "%s", gate.Reason)
	case len(c.Updates()) == 0:
		p.move(ferryman.Transition{Kind: ferryman.MoveBeginMajor})
	}
}

// runMajor advances the major upgrade, and brings up to date the nodes that an ended one has left
// behind.
func runMajor(c *facts.Cluster, p *proposal) {
	m := major{c.State.Major, c}
	if m.MajorUpgrade == nil {
		return
	}
	switch m.Phase {
	case ferryman.MajorRehearsing:
		m.rehearse(p)
	case ferryman.MajorRehearsed:
		m.awaitApproval(p)
	case ferryman.MajorPreparing:
		m.prepare(p)
	case ferryman.MajorConverting:
		m.convert(p)
	case ferryman.MajorFinishing:
		m.finish(p)
	case ferryman.MajorChecking:
		m.checkUndo(p)
	case ferryman.MajorUndoing:
		m.undo(p)
	}
	if len(p.moves) > 0 {
		p.steps = nil // the next pass plans them for the new phase
		return
	}
	if !m.BlocksWrites() && !m.In(ferryman.MajorPreparing) {
		for _, n := range m.enlisted() {
			m.advanceNode(p, n)
		}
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
func (m major) step(op ferryman.Op, node ferryman.NodeID, goal ferryman.Goal) ferryman.Step {
	primary := m.c.State.Primary
	st := onService(m.c, op, node, primary.Slot, goal.Target)
	if st.Args.Epoch = primary.Epoch; goal.Release.Digest() != "" {
		st.Args.Release = &goal.Release
	}
	st.Args.Major = &ferryman.MajorArgs{Upgrade: m.ID, Version: m.To.Major(), Service: primary.Slot,
		Primary: node == primary.Node, Reserve: m.Reserve != ""}
	if op.RunsBesideService() {
		st.Service = ""
	}
	return st
}

// attempts returns the attempts of st in the current phase.
func (m major) attempts(st ferryman.Step) steplog.Attempts {
	return m.c.Steps.AttemptsOf(st, m.FirstStep)
}

// failure describes the last failure of st if it has failed limit times in this phase, or returns "".
func (m major) failure(st ferryman.Step, limit int) string {
	failed := slices.DeleteFunc(m.attempts(st), func(st ferryman.Step) bool { return !steplog.Failed(&st) })
	if len(failed) < limit {
		return ""
	}
	return fmt.Sprintf("operation %s on %s failed: %s", st.Op, m.c.Name(st.Node), failed.LastReason())
}

func (m major) enter(p *proposal, phase ferryman.MajorPhase, reason string) {
	p.move(ferryman.Transition{Kind: ferryman.MoveMajor, Phase: phase, Node: m.Reserve, Reason: reason})
}

// staging returns the step that downloads goal's release to n.
func (m major) staging(n upgrade.Node, goal ferryman.Goal) ferryman.Step {
	st := withRelease(m.c, ferryman.Step{Op: ferryman.OpStage, Node: n.ID(), Args: targetArgs(m.c, goal.Target)}, goal, "")
	st.Args.Keep = 0 // the old version is needed for as long as there is a way back
	return st
}

// advanceNode proposes what a node needs outside the downtime.
func (m major) advanceNode(p *proposal, n upgrade.Node) {
	c, stage := m.c, m.Nodes[n.ID()]
	complete := c.State.Complete[ferryman.PartDatabase]
	attempt := func(op ferryman.Op, goal ferryman.Goal) { p.attempt(c, m.step(op, n.ID(), goal), m.FirstStep) }
	switch {
	case m.IsReserve(n.ID()):
		m.keepReserve(p, n)
	case n.Suffrage == "" || n.Member.Lost:
	case !n.View.Reachable:
		if stage != ferryman.StageUpgraded {
			p.wait("major-upgrade", n.ID(), "the major upgrade has yet to deal with the data on %s, which is "+
				"unreachable%s", n.Name(), n.Remedy())
		}
	case stage == ferryman.StageReverting:
		attempt(ferryman.OpMajorRevert, m.To)
	case stage == ferryman.StageConverted:
		attempt(ferryman.OpMajorActivate, m.To)
	case stage == ferryman.StageReturning:
		attempt(ferryman.OpReservePromote, m.From)
	case stage == ferryman.StagePrepared || stage == ferryman.StageHalted:
		p.attempt(c, m.replicaStep(n), m.FirstStep)
	case !c.PrimaryHealthy() || c.State.Frozen != nil: // the rest can wait, and old data may be needed yet
		if stage == ferryman.StageObsolete {
			p.wait("major-upgrade", n.ID(), "%s will be cloned once the primary accepts writes and the cluster "+
				"is not frozen", n.Name())
		}
	case stage == ferryman.StageObsolete && isUnstaged(n, complete.Release):
		p.attempt(c, m.staging(n, complete), m.FirstStep)
	case stage == ferryman.StageObsolete:
		attempt(ferryman.OpMajorReset, complete)
	case stage == ferryman.StageUpgraded && (n.ID() != m.Source || !m.isAnyReplicaLate()):
		attempt(ferryman.OpMajorClean, m.To)
	}
}

// isAnyReplicaLate reports whether a replica may still ask for the primary's converted files.
func (m major) isAnyReplicaLate() bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(m.Nodes)), func(id ferryman.NodeID) bool {
		return id != m.Reserve && (m.Nodes[id] == ferryman.StagePrepared || m.Nodes[id] == ferryman.StageHalted)
	})
}

// majorMayRestorePrimary reports whether the primary is down because of a major upgrade that is
// about to hand it to repair.
func majorMayRestorePrimary(c *facts.Cluster) bool {
	m, primary := c.State.Major, c.State.Primary
	if m == nil {
		return false
	}
	for _, op := range []ferryman.Op{ferryman.OpMajorActivate, ferryman.OpMajorRevert, ferryman.OpReservePromote} {
		attempts := c.Steps.Attempts(primary.Node, primary.Slot, op, 0)
		attempts = slices.DeleteFunc(attempts, func(st ferryman.Step) bool { return st.Args.Major.Upgrade != m.ID })
		switch last := attempts.LastClosed(); {
		case last == nil:
		case last.Outcome.Done() && c.Elapsed(last.Outcome.Ended) < facts.ReportGrace:
			return true
		case !last.Outcome.Done() && last.Attempt >= facts.MaxAttempts:
			return false
		}
	}
	return m.Holds(primary.Node)
}

// whyMajorUnfinished returns why the rollout of a committed upgrade is not complete, or nil.
func whyMajorUnfinished(c *facts.Cluster) *ferryman.Wait {
	m := major{c.State.Major, c}
	if !m.Analyzed {
		return wait("major-upgrade", "", "the rollout will be complete when all tables have statistics again")
	}
	n := firstNode(m.enlisted(), func(n upgrade.Node) bool {
		return m.Holds(n.ID()) && n.Member.Want != ferryman.WantLeaving && !m.IsReserve(n.ID())
	})
	if n != nil {
		return wait("major-upgrade", n.ID(), "the rollout will be complete when %s has the data of version %s",
			n.Name(), m.To.Target.Version)
	}
	return nil
}
