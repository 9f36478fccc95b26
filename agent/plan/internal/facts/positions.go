package facts

import (
	"slices"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// This file compares how much data the instances have. A "history" is a PostgreSQL timeline or a
// Redis replication ID; a "position" is an LSN or a replication offset.

// ReportGrace is how long a restarted primary waits for the positions of members that are expected
// back shortly. It is also the pause after a failed switchover before the next automatic one.
const ReportGrace = 5 * time.Second

// SurveyPatience is how long a promotion waits for a replica that has stopped responding.
const SurveyPatience = 2 * time.Second

// instanceAt returns an instance that has data up to the place in a step's result, for comparisons.
func instanceAt(r ferryman.Result) ferryman.Instance {
	return ferryman.Instance{Initialised: true, History: r.History, Position: r.Position}
}

// IsAhead reports whether a has more than b of what this cluster's primaries wrote.
//
// Positions compare within one history, and of two histories the newer one is ahead. A history that
// the cluster has not recorded is never ahead, because anyone could have started it. If b is on
// such a history, it may have started it a moment ago, so the positions decide.
func (c *Cluster) IsAhead(a, b ferryman.Instance) bool {
	if !a.Initialised || !b.Initialised {
		return a.Initialised && !b.Initialised
	}
	historyA := c.Steps.EffectiveHistory(a.History, a.Position)
	historyB := c.Steps.EffectiveHistory(b.History, b.Position)
	orderA, orderB := c.State.Order(historyA), c.State.Order(historyB)
	if historyA == historyB || orderA > 0 && orderB == 0 {
		return a.Position > b.Position
	}
	return orderA > orderB
}

// LiveInstance returns the last reported instance of the replicated service on n. live is true if
// the report is current: n is reachable, and the instance is running and has loaded its data.
func (c *Cluster) LiveInstance(n upgrade.Node) (in ferryman.Instance, live bool) {
	svc, ok := n.View.Status.Service(c.State.Primary.Slot)
	return svc.Instance, ok && n.View.Reachable && svc.Instance.Running && !IsLoading(svc.Instance)
}

// PrimaryInstance returns the primary's instance with the highest position that it is known to have
// reached. Unproven data count, so that a primary does not yield to a replica that lacks them.
func (c *Cluster) PrimaryInstance() ferryman.Instance {
	in := c.PrimaryService().Instance
	in.Position += uint64(in.Unproven)
	in.Position = c.Steps.ProvenPosition(c.State.Primary.Node, in)
	return in
}

// IsAheadOfPrimary reports whether n has more data than a primary that is not writable. Such a node
// may replace the primary although it does not replicate from it.
func (c *Cluster) IsAheadOfPrimary(n upgrade.Node) bool {
	primary := c.PrimaryInstance()
	in, live := c.LiveInstance(n)
	// A fence may have stopped the primary; some engines then read the position from disk.
	known := primary.Running || c.PrimaryService().Traits.TellsDown && primary.History != ""
	return live && known && !primary.Writable && c.IsAhead(in, primary)
}

// MostAdvancedReplica returns the most advanced member, if it is ahead of the primary. That is a
// member which is never promoted only if its data cannot be done without.
func (c *Cluster) MostAdvancedReplica() (best upgrade.Node, found bool) {
	most := c.PrimaryInstance()
	// The failover that chose the primary has already judged the nodes that it passed over.
	judged := c.State.Primary.History == "" && !c.Steps.PrimaryRestartedInEpoch()
	for _, promotable := range []bool{true, false} {
		for _, n := range c.Nodes {
			in, live := c.LiveInstance(n)
			tied := found && promotable && in.Place() == most.Place()
			switch {
			case !live || n.Primary || n.Member.Witness || n.Member.Lost:
			case n.Settings.Promotable() != promotable:
			case judged && (!promotable || c.Steps.LastPromotionFailed(n.ID())), c.mayPassOver(n, most):
			case c.IsAhead(in, most), tied && isPreferred(n, best):
				best, most, found = n, in, true
			}
		}
	}
	return best, found
}

// isPreferred reports whether a is a better primary than the equally advanced b.
func isPreferred(a, b upgrade.Node) bool {
	score := func(n upgrade.Node) []int {
		unfit := slices.ContainsFunc(n.View.Status.Services, func(svc ferryman.ServiceStatus) bool {
			return svc.Instance.Refuses != "" || svc.Unit.Unfit != ""
		})
		return []int{rank(n.Member.Want == ferryman.WantActive), rank(!unfit),
			n.Settings.FailoverPriority, rank(!n.Leader)}
	}
	return slices.Compare(score(a), score(b)) > 0
}

// rank orders true before false in a score.
func rank(b bool) int {
	if b {
		return 1
	}
	return 0
}

// mayPassOver reports whether next may become writable although n, which is never promoted, is
// ahead.
func (c *Cluster) mayPassOver(n upgrade.Node, next ferryman.Instance) bool {
	in, _ := c.LiveInstance(n)
	switch {
	case n.Settings.Promotable() || !next.Initialised:
		return false
	case c.State.Primary.SyncReplicas > 0:
		return !slices.Contains(c.State.Holders(), n.ID())
	}
	return in.Position <= next.Position+uint64(c.maxLag())
}

// maxLag returns how much an automatic failover may lose while commits are not known to be
// synchronous. With required durability that is nothing, even if an operator has overridden it.
func (c *Cluster) maxLag() ferryman.Bytes {
	if c.requiresDurability() {
		return 0
	}
	return c.State.Accepted.Document.WithDefaults().Database.Failover.MaxLagBytes
}

// requiresDurability reports whether durability is required and the engine can provide it. Any node
// can tell, because a new leader may never have heard from the primary.
func (c *Cluster) requiresDurability() bool {
	return c.State.Accepted.Document.Database.Guarantees() > 0 &&
		slices.ContainsFunc(c.Nodes, func(n upgrade.Node) bool {
			svc, _ := n.View.Status.Service(c.State.Primary.Slot)
			return svc.Traits.Can(ferryman.OpSync)
		})
}

// ExpectedReplica returns the name of a member that has not reported its position and is likely to
// do so shortly, or "". Its host may be booting with the others, or its database may be starting.
func (c *Cluster) ExpectedReplica() string {
	for _, n := range c.Nodes {
		_, live := c.LiveInstance(n)
		if live || n.Primary || n.Member.Witness || n.Member.Lost || len(n.Member.Services) == 0 ||
			c.State.IsSuperseded(n.ID()) {
			continue
		}
		away := c.UnreachableFor(n)
		if n.View.Reachable {
			away = c.Elapsed(Later(outSince(n), n.Member.Joined))
		}
		if away < ReportGrace {
			return n.Name()
		}
	}
	return ""
}

// AbsentReplicaAhead returns a member that is known to be ahead of the primary and is expected to
// respond again.
func (c *Cluster) AbsentReplicaAhead() (upgrade.Node, bool) {
	for _, n := range c.Serving {
		in, live := c.LiveInstance(n)
		if live || n.Primary || !n.Settings.Promotable() {
			continue
		}
		if at, ok := c.Steps.FencedAt(n.ID(), c.State.Primary.Slot); ok && in.History == "" && n.View.Reachable {
			in.History, in.Position = at.History, at.Position
		}
		justSilent := !n.View.Reachable && in.Running && in.Role == ferryman.RoleReplica &&
			c.UnreachableFor(n) < SurveyPatience
		if (justSilent || c.startsBesideRestartedPrimary(n)) && in.History != "" && c.IsAhead(in, c.PrimaryInstance()) {
			return n, true
		}
	}
	return upgrade.Node{}, false
}

// startsBesideRestartedPrimary reports whether the primary has restarted, and n is starting too
// and knows its position from disk.
func (c *Cluster) startsBesideRestartedPrimary(n upgrade.Node) bool {
	svc, _ := n.View.Status.Service(c.State.Primary.Slot)
	return c.Steps.PrimaryRestartedInEpoch() && n.View.Reachable && svc.Traits.TellsDown &&
		(c.IsUpdateRunning(n) || c.Elapsed(Later(outSince(n), n.View.Moved)) < StallAfter)
}

// IsUpdateRunning reports whether a rollout is updating n's database and will start it. That can
// take minutes.
func (c *Cluster) IsUpdateRunning(n upgrade.Node) bool {
	return c.Updates()[n.ID()].Part == ferryman.PartDatabase && !c.Rollout(ferryman.PartDatabase).HoldsUpdates()
}

// outSince returns since when n's database has been unable to report its position. A replica is
// unhealthy for as long as it has no primary, which can be long before it stops.
func outSince(n upgrade.Node) time.Time { return Later(n.View.DownSince, n.View.StoppedAt) }

// PrimaryOnForeignHistory reports whether the primary's data are on a history that no promotion by
// this cluster can have started. An engine that does not read its history from disk may invent one
// at every start, so it is not judged.
func (c *Cluster) PrimaryOnForeignHistory() bool {
	svc := c.PrimaryService()
	history := svc.Instance.History
	if !svc.Traits.TellsDown || c.State.Primary.History == "" || history == "" || c.State.Order(history) > 0 {
		return false
	}
	if end, ok := c.Steps.RestoredTo(c.State.Primary.Node); ok && end == svc.Instance.Place() {
		return false // a crash has undone the promotion of the restored copy
	}
	return !c.Steps.PromotionMayExplain(history)
}
