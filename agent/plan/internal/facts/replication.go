package facts

import (
	"fmt"
	"slices"

	"ferryman/agent/state/ancestry"
	"ferryman/agent/state/proof"
	"ferryman/model"
	"ferryman/upgrade"
)

// SyncSetting returns the setting that makes an instance wait for the given number of replicas. It
// returns nil if that is left to the database's parameters. Leaving nodes other than StandIns are
// excluded, so that no write ends up on their disk alone.
func SyncSetting(c *Cluster, replicas int) *model.Sync {
	if !c.SinglePrimary || c.Durability == "" {
		return nil
	}
	setting := &model.Sync{Replicas: replicas, Default: c.State.HasDefaultDurability()}
	for _, n := range slices.Concat(c.Serving, StandIns(c)) {
		for _, svc := range n.Member.Services {
			if svc.Slot == c.State.Primary.Slot && (n.Primary || n.Settings.Synchronous()) {
				setting.Of = append(setting.Of, svc.Address)
			}
		}
	}
	slices.Sort(setting.Of)
	return setting
}

// GuaranteedReplicas returns the number of replicas that confirm each write even when some are
// down.
func GuaranteedReplicas(c *Cluster) int {
	if c.Durability != model.DurabilityRequired {
		return 0
	}
	return c.Confirms
}

// StandIns returns the leaving replicas that go on confirming writes, because commits would block
// without them. WhyCopyNeeded keeps them in the cluster until staying replicas have those writes.
func StandIns(c *Cluster) []upgrade.Node {
	return Filter(c.Nodes, func(n *upgrade.Node) bool { return n.Member.Want == model.WantLeaving && standsIn(c, *n) })
}

func standsIn(c *Cluster, n upgrade.Node) bool {
	// Nothing can keep a host that is being terminated.
	kept := n.Member.KeptForCommits
	if n.Primary || n.Member.LeaveOnTerminate && !kept || !n.Settings.Synchronous() || c.IsDeparting(n) || c.State.Accepted == nil {
		return false
	}
	_, live := c.LiveInstance(n)
	needed := GuaranteedReplicas(c)
	if kept {
		needed = RequiredReplicas(c)
	}
	// It is started again only if a failure, rather than a switchover, keeps the others away.
	working := Tally(c.Serving, func(o upgrade.Node) bool {
		return !o.Primary && isSynchronous(c, o) && (c.IsReportLate(o) || o.View.Reachable && !c.IsFailing(o.ID()))
	})
	canReturn := working < needed && c.ServiceOn(n).Current().Initialised
	if !live && !c.IsReportLate(n) && !IsConnected(c, n) && !canReturn || !kept && stayingSynchronous(c, n) < needed {
		return false
	}
	// Lag only keeps it in the set. If lag also brought it back, the set would flap.
	confirms := slices.Contains(c.PrimaryService().LastKnown().SyncOf, c.ServiceOn(n).Address)
	return CaughtUpReplicas(c) < needed && (confirms || ConfirmingReplicas(c) < needed)
}

// LacksSuccessor reports whether n is a stand-in that no staying replica could relieve.
func LacksSuccessor(c *Cluster, n upgrade.Node) bool {
	return n.Member.KeptForCommits && standsIn(c, n) && stayingSynchronous(c, n) < RequiredReplicas(c)
}

// stayingSynchronous counts the staying synchronous replicas other than n, connected or not.
func stayingSynchronous(c *Cluster, n upgrade.Node) int {
	return Tally(c.Serving, func(o upgrade.Node) bool { return o.ID() != n.ID() && !o.Primary && isSynchronous(c, o) })
}

// UnchangedSyncSetting returns the setting that a configure step on a service must carry so that
// new parameters do not change how many replicas the primary waits for.
func UnchangedSyncSetting(c *Cluster, node model.NodeID, service string) *model.Sync {
	setting := SyncSetting(c, GuaranteedReplicas(c))
	if setting == nil || node != c.State.Primary.Node || service != c.State.Primary.Slot {
		return setting
	}
	primary := c.PrimaryService()
	if !primary.Traits.Can(model.OpSync) {
		return nil
	}
	if primary.LastKnown().Unobservable == "" {
		setting.Replicas = primary.LastKnown().SyncReplicas
	}
	return setting
}

// ConfirmingReplicas counts the replicas that can confirm the primary's writes. A replica whose
// agent alone is unreachable still can; if its host is down, the primary soon stops listing it.
func ConfirmingReplicas(c *Cluster) int {
	primary := c.PrimaryService().LastKnown()
	return Tally(c.Serving, func(n upgrade.Node) bool {
		svc := c.ServiceOn(n)
		streaming := svc.LastKnown().Streaming || !n.View.Reachable || svc.LastKnown().Unobservable != ""
		connected := IsConnected(c, n) || primary.Unobservable != "" && svc.LastKnown().Healthy
		return !n.Primary && n.Settings.Synchronous() && connected && streaming &&
			c.UnreachableFor(n) < c.LeaseTTL().Std()
	})
}

// CaughtUpReplicas counts the staying synchronous replicas that have everything that the primary
// wrote before its replicas or synchronous settings last changed, and that keep up with it.
func CaughtUpReplicas(c *Cluster) int { return caughtUpExcept(c, "") }

func caughtUpExcept(c *Cluster, except model.NodeID) int {
	return Tally(c.Serving, func(n upgrade.Node) bool {
		return n.ID() != except && IsCaughtUp(c, n) && isSynchronous(c, n)
	})
}

// IsCaughtUp reports whether n is a replica that keeps up with the primary.
func IsCaughtUp(c *Cluster, n upgrade.Node) bool {
	primary := c.PrimaryService().LastKnown()
	if primary.History != c.State.Primary.History || primary.Unobservable != "" {
		return false // the primary's position is only a lower bound
	}
	needed := primary.Place()
	if w := c.View.Written; primary.Writable && w.Place() == needed && w.Previous > 0 {
		needed.Position = w.Previous
	}
	in := c.ServiceOn(n).Current()
	return !n.Primary && in.Streaming && ancestry.Reaches(in.Place(), needed)
}

// isSynchronous reports whether a replica's copy of a write counts toward durability: the replica
// is in the committed synchronous set, and is not about to leave it.
func isSynchronous(c *Cluster, n upgrade.Node) bool {
	s := &c.State
	if s.Primary.SyncReplicas > 0 && slices.Contains(s.Asynchronous, n.ID()) {
		return false
	}
	return n.Settings.Synchronous() || c.Durability == ""
}

// WhyAllCopiesNeeded returns why no replica may be removed now, or "". While the primary is
// unavailable, any replica may have the last copy of an acknowledged write.
func WhyAllCopiesNeeded(c *Cluster) string {
	primary := c.PrimaryService().LastKnown()
	switch {
	case c.State.Primary.Epoch == 0:
	case !c.PrimaryReachable() || !primary.Initialised:
		return "the primary " + c.PrimaryName() + " is unreachable or has no data, so this node may " +
			"have the only copy of the data"
	case c.State.Primary.SyncReplicas > 0 && !(primary.Running && primary.Writable):
		return "the primary " + c.PrimaryName() +
			" is not accepting writes, so this node may have the only copy of acknowledged writes"
	}
	return ""
}

// WhyLastReplica returns why the database of the leaving node n must keep running, or "": commits
// need it, or other replicas exist, but none of them replicates from the primary yet.
func WhyLastReplica(c *Cluster, n upgrade.Node) (why string) {
	if !c.SinglePrimary || c.State.Primary.Epoch == 0 || n.Primary {
		return ""
	}
	if n.Member.Want == model.WantLeaving && standsIn(c, n) {
		return "commits depend on it until enough other replicas have caught up; repair a replica or add a node"
	}
	if !AllRunning(n) && !c.MayOnlyBeSlow(n) {
		return ""
	}
	for _, other := range c.Serving {
		svc, ok := other.View.Status.Service(c.State.Primary.Slot)
		switch {
		case other.Primary:
		case ok && svc.Current().Streaming &&
			upgrade.Follows(svc, c.PrimaryService(), c.State.Primary):
			return ""
		case why == "":
			why = fmt.Sprintf("no other replica is replicating from the primary %s yet (%s%s)",
				c.PrimaryName(), other.Name(), upgrade.Detail(other.Down))
		}
	}
	return why
}

// RequiredReplicas returns how many replicas must confirm a commit. Unless Ferryman manages that,
// it is what the primary's own configuration says.
func RequiredReplicas(c *Cluster) int {
	if c.State.Accepted != nil && c.Durability == "" {
		return c.PrimaryService().LastKnown().SyncReplicas
	}
	return GuaranteedReplicas(c)
}

// Confirmations returns how many replicas must confirm a commit of primary, and how many are
// configured to do so without n. Both are zero if n takes no part in commits.
func Confirmations(c *Cluster, primary model.NodeID, n upgrade.Node) (need, left int) {
	confirms := func(o upgrade.Node) bool {
		return o.Primary || o.ID() == primary || c.SettingsUnder(primary, o.ID()).Synchronous()
	}
	if c.State.Primary.Epoch == 0 || c.State.Standby != nil || len(n.Member.Services) == 0 || !confirms(n) {
		return 0, 0
	}
	return RequiredReplicas(c), max(0, Tally(c.Serving, confirms)-2) // n itself, and the primary
}

// IsNeededForCommits reports whether commits work with n, and would block once it and all leaving
// nodes have left. Until then, those may be what commits work with, and those that are kept for
// commits make up for a node that is not connected.
func IsNeededForCommits(c *Cluster, n upgrade.Node) bool {
	// Until the primary has reported, assume that n is connected.
	need, left := Confirmations(c, c.State.Primary.Node, n)
	standIns := StandIns(c)
	kept := Tally(standIns, func(o upgrade.Node) bool { return o.Member.KeptForCommits })
	if !n.Primary && !n.View.Reachable && kept >= need { // the primary lists a dead host for a while
		return false
	}
	connected := n.Primary || IsConnected(c, n) || !c.View.Nodes[c.State.Primary.Node].Known ||
		need > 0 && ConfirmingReplicas(c)+len(standIns)-kept >= need
	return n.Member.Want != model.WantLeaving && connected && len(c.Serving) > 1 && left == need-1
}

// WhyCopyNeeded returns why n, whose database is down, may not be removed yet, or "". It may have
// acknowledged writes that too few staying replicas have, until enough of them have caught up with
// the primary after n disconnected.
func WhyCopyNeeded(c *Cluster, n upgrade.Node) string {
	needed := min(c.State.Primary.SyncReplicas, stayingSynchronous(c, n))
	if needed == 0 {
		return ""
	}
	if IsConnected(c, n) {
		return "the node's database is still replicating from the primary"
	}
	if caughtUp := caughtUpExcept(c, n.ID()); caughtUp < needed {
		return fmt.Sprintf("the node may have acknowledged writes that too few other nodes have (other "+
			"replicas that have caught up: %d, required: %d)", caughtUp, needed)
	}
	return ""
}

// MayHaveOnlyReplicaOfWrite reports whether a failover to another replica could lose writes that n
// has confirmed, if it did not ask n.
func MayHaveOnlyReplicaOfWrite(c *Cluster, n upgrade.Node) bool {
	confirming := c.State.Primary.SyncReplicas
	return confirming > 0 && slices.Contains(proof.Holders(c.State), n.ID()) &&
		(!c.PrimaryService().Current().Writable || !c.PrimaryReachable() ||
			caughtUpExcept(c, n.ID()) < min(confirming, stayingSynchronous(c, n)))
}

// IsConnected reports whether the primary last listed a service of n among its replicas.
func IsConnected(c *Cluster, n upgrade.Node) bool {
	replicas := c.PrimaryService().LastKnown().Replicas
	return slices.ContainsFunc(n.Member.Services, func(svc model.Service) bool {
		return slices.Contains(replicas, svc.Address)
	})
}
