package facts

import (
	"slices"

	"ferryman/agent/state/ancestry"
	"ferryman/model"
	"ferryman/upgrade"
)

// Under preferred durability the primary waits only for replicas that are there.

// PromotionSetting returns the setting with which the primary is made writable, so that it is
// synchronous from its first commit.
func PromotionSetting(c *Cluster) *model.Sync {
	if c.Durability != model.DurabilityPreferred || !c.State.ManagesSync {
		return SyncSetting(c, GuaranteedReplicas(c))
	}
	return SyncSetting(c, min(c.Confirms, Tally(c.Serving, func(n upgrade.Node) bool { return canFollow(c, n) })))
}

// canFollow reports whether the replica n could confirm the primary's commits as soon as it has
// connected. A replica that a major upgrade has converted starts together with the primary.
func canFollow(c *Cluster, n upgrade.Node) bool {
	if n.Primary || !n.Settings.Synchronous() {
		return false
	}
	in, live := c.LiveInstance(n)
	if m := c.State.Major; m != nil && !m.Committed.IsZero() && !live && n.View.Reachable {
		return m.Nodes[n.ID()] == model.StageConverted || m.Nodes[n.ID()] == model.StageUpgraded
	}
	return live && in.Initialised && in.Role != model.RolePrimary &&
		!in.Diverged && !c.State.IsSuperseded(n.ID()) && !isStopping(c, n) &&
		ancestry.Lead(c.PrimaryService().LastKnown().Place(), in.Place()) <= FollowableLag
}

func isStopping(c *Cluster, n upgrade.Node) bool {
	return c.Steps.AnyOpen(func(st *model.Step) bool {
		return st.Node == n.ID() && st.Service == c.State.Primary.Slot && st.Op == model.OpStop
	})
}

// PreferredCount returns how many replicas the writable primary should wait for now. After a
// promotion, the replicas have a few seconds to connect.
//
// A replica's report that it has lost the primary does not lower the count. That is also the first
// sign of a failed primary, and a lower count would keep the failover from choosing a replica.
func PreferredCount(c *Cluster) int {
	primary := c.PrimaryService().LastKnown()
	promotion := c.Steps.ByID(c.Copies.Last().Step)
	justPromoted := promotion != nil && promotion.Outcome.Done() && c.Now.Sub(promotion.Outcome.Ended) < ReportGrace
	available := Tally(c.Serving, func(n upgrade.Node) bool {
		present := IsConnected(c, n) && c.UnreachableFor(n) < c.LeaseTTL().Std() || justPromoted && n.View.Reachable
		return present && !n.Primary && n.Settings.Synchronous() && !isStopping(c, n)
	})
	if primary.CommitsStalled && !hasUntriedReplica(c) {
		return min(c.Confirms, available, max(0, primary.SyncReplicas-1))
	}
	return min(c.Confirms, available, max(primary.SyncReplicas, CaughtUpReplicas(c)))
}

// hasUntriedReplica reports whether a replica that the primary does not count yet, or has only just
// begun to count, may end a stall of its commits.
func hasUntriedReplica(c *Cluster) bool {
	primary := c.State.Primary
	counted := c.PrimaryService().LastKnown().SyncOf
	if _, fellBack := c.zoneFallbacks(); c.Now.Sub(fellBack) < SurveyPatience {
		return true
	}
	return counted != nil && !c.Steps.LastAttemptFailed(primary.Node, primary.Slot, model.OpSync) &&
		slices.ContainsFunc(c.Serving, func(n upgrade.Node) bool {
			return !n.Primary && n.Settings.Synchronous() && IsConnected(c, n) && !hasAddressIn(n.Member, counted)
		})
}
