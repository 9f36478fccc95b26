package facts

import (
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/internal/steplog"
	"ferryman/agent/state/ancestry"
	"ferryman/model"
	"ferryman/upgrade"
)

// A copy of the database is made beside a node's data if it fits, and otherwise in their place.

// RoomOf returns the space that svc has for a second copy, or nil if that is unknown.
func RoomOf(svc model.ServiceStatus) *model.CopyRoom {
	if room := svc.LastKnown().Room; room != nil || svc.Disk == nil || svc.Backups == nil || svc.Backups.WALDirectory != "" {
		return room
	}
	return &model.CopyRoom{Beside: svc.Disk.Free}
}

// Fits reports whether a copy of the given size may fit beside the data of svc.
func Fits(svc model.ServiceStatus, size model.Bytes) bool {
	room := RoomOf(svc)
	return room == nil || size <= room.Beside
}

// FitsInPlace is like Fits for a copy that replaces the data of svc.
func FitsInPlace(svc model.ServiceStatus, size model.Bytes) bool {
	room := RoomOf(svc)
	return room == nil || room.InPlace == 0 || size <= room.InPlace
}

// FitsVerification is like Fits for a verification, which can also use a scratch directory.
func FitsVerification(svc model.ServiceStatus, size model.Bytes) bool {
	return Fits(svc, size) || size <= RoomOf(svc).Scratch
}

// HasDelta reports whether svc can copy in place, and check a backup without restoring it.
func (c *Cluster) HasDelta(svc model.ServiceStatus) bool {
	return c.State.Format >= model.FormatInPlace && c.State.Standby == nil && svc.Backups != nil && svc.Backups.Delta
}

// ClonesFromBackup reports whether a clone of n may read the first repository. One that fails its
// checks would only delay a clone that can do without it.
func (c *Cluster) ClonesFromBackup(n upgrade.Node) bool {
	return c.hasBackupFor(n) && (c.readsRepository(n) && !c.keepsFailingFromBackup(n) || !c.cloneFits(n) && !c.abandonsCopy(n))
}

// abandonsCopy reports whether a base backup should replace the partial copy on n. That is once its
// continuation has been failing for as long as a new copy would take, and at least a minute.
func (c *Cluster) abandonsCopy(n upgrade.Node) bool {
	svc, b := c.ServiceOn(n), c.State.Backups
	size, failing := b.Catalog.Newest().Size, c.failuresFromBackup(n)
	return !svc.LastKnown().Initialised && FitsInPlace(svc, size) && len(failing) >= MaxAttempts &&
		failing.Last().Outcome.Ended.Sub(failing[0].Outcome.Ended) >= max(time.Minute, b.CopyTime(size))
}

// LacksRoomForClone reports whether a clone of n would have to overwrite its data.
func (c *Cluster) LacksRoomForClone(n upgrade.Node) bool {
	return !n.Primary && c.hasBackupFor(n) && c.ServiceOn(n).LastKnown().Initialised && !c.cloneFits(n)
}

// FollowsRestoreInPlace reports whether n can get restored data of the given size without room for
// a second copy.
func (c *Cluster) FollowsRestoreInPlace(n upgrade.Node, size model.Bytes) bool {
	r := c.State.Restore
	return r.Open() && c.hasBackupFor(n) && c.readsRepository(n) && FitsInPlace(c.ServiceOn(n), size) &&
		(UnloggedRows(c.ServiceOn(n)) == "" || r.Consent.Covers(model.CostUnreplicatedData))
}

// UnloggedRows names the rows on a primary that no backup has, or returns "".
func UnloggedRows(svc model.ServiceStatus) string {
	for _, what := range svc.LastKnown().Unreplicated {
		if strings.HasPrefix(what, model.UnloggedRows) {
			return what
		}
	}
	return ""
}

func (c *Cluster) readsRepository(n upgrade.Node) bool {
	return c.State.Backups.Prepare.Error == "" && n.View.Status.RepositoryError == ""
}

func (c *Cluster) hasBackupFor(n upgrade.Node) bool {
	return c.HasDelta(c.ServiceOn(n)) && c.State.Backups != nil && c.State.Backups.Catalog.Newest() != nil
}

func (c *Cluster) keepsFailingFromBackup(n upgrade.Node) bool {
	return len(c.failuresFromBackup(n)) >= MaxAttempts
}

// failuresFromBackup returns the clones of n from a backup that have failed in a row.
func (c *Cluster) failuresFromBackup(n upgrade.Node) steplog.Attempts {
	clones := c.Steps.Attempts(n.ID(), c.State.Primary.Slot, model.OpClone, 0).WithoutResumed()
	first := len(clones)
	for first > 0 && clones[first-1].Args.Copy != nil && steplog.Failed(&clones[first-1]) {
		first--
	}
	return clones[first:]
}

func (c *Cluster) cloneFits(n upgrade.Node) bool {
	svc := c.ServiceOn(n)
	return Fits(svc, c.State.Backups.Catalog.Newest().Size) && !FoundNoRoom(c.Steps.LastClosed(n.ID(), svc.Slot, model.OpClone, 0))
}

// FoundNoRoom reports whether a closed step, which may be nil, has failed for lack of space. The
// database may have grown since its backup, or have most of its data on one of several disks.
func FoundNoRoom(st *model.Step) bool { return st != nil && st.Outcome.Result.NoRoom }

// overwrittenBefore returns another replica whose overwriting precedes that of n, or "".
func (c *Cluster) overwrittenBefore(n upgrade.Node) model.NodeID {
	for st := range c.Steps.Open() {
		if st.Overwrites() && st.Node != n.ID() {
			return st.Node
		}
	}
	if r := c.State.Restore; r != nil && r.Overwritten != n.ID() && r.IsOverwriting(r.Overwritten) {
		return r.Overwritten
	}
	return ""
}

// excludeOverwritten takes the replicas whose data are to be overwritten out of the synchronous
// set, so that the others come to have every write that these have confirmed.
func (c *Cluster) excludeOverwritten() {
	for i := range c.Nodes {
		n := &c.Nodes[i]
		if n.Primary || c.State.IsSuperseded(n.ID()) || !c.HasDelta(c.ServiceOn(*n)) {
			continue
		}
		diverged := c.ServiceOn(*n).LastKnown().Diverged
		reinit := c.State.NodeRequests[n.ID()].Kind == model.RequestReinit
		cloned := (diverged || reinit) && c.LacksRoomForClone(*n) || reinit && slices.Contains(c.State.Asynchronous, n.ID())
		wanted := (cloned || c.State.Restore.IsOverwriting(n.ID())) && (diverged || c.overwrittenBefore(*n) == "")
		dispensable := c.Durability != model.DurabilityRequired || diverged || c.canConfirmWithout(n.ID())
		begun := c.Steps.AnyOpen(func(st *model.Step) bool { return st.Node == n.ID() && st.Overwrites() })
		n.Settings.NeverSynchronous = n.Settings.NeverSynchronous || wanted && dispensable || begun
	}
}

// WhyNotOverwritten returns why the data of the replica n may not be overwritten yet, or "".
func (c *Cluster) WhyNotOverwritten(n upgrade.Node) string {
	s, primary := &c.State, c.PrimaryService().LastKnown()
	streams := func(o upgrade.Node) bool {
		return o.ID() != n.ID() && !o.Primary && o.Settings.Synchronous() && IsConnected(c, o)
	}
	switch {
	case n.Primary:
		return "it is the primary"
	case s.IsSuperseded(n.ID()) || s.OverwriteConsent(n.ID()).Covers(model.CostLostWrites):
	case s.MayOverwrite(n.ID()) && !c.ServiceOn(n).LastKnown().Initialised: // an earlier attempt has begun
	case !c.ServiceOn(n).LastKnown().Diverged && c.overwrittenBefore(n) != "":
		return "the data on " + c.Name(c.overwrittenBefore(n)) + " are being overwritten"
	case !PrimaryHealthy(c):
		return "the primary is not accepting writes, so a failover may need them"
	case !s.MayOverwrite(n.ID()) || primary.SyncReplicas > 0 && !slices.Contains(s.Asynchronous, n.ID()):
		return "it may be the only replica that has confirmed a commit, until it has left the synchronous set and " +
			"enough others have caught up"
	case primary.SyncReplicas == 0 && slices.ContainsFunc(c.Serving, streams) && caughtUpExcept(c, n.ID()) == 0:
		return "no other replica has caught up"
	}
	return ""
}

// IsOnlyConfirmer reports whether required durability keeps n in the synchronous set, because the
// cluster has too few other replicas.
func (c *Cluster) IsOnlyConfirmer(n upgrade.Node) bool {
	others := Tally(c.Serving, func(o upgrade.Node) bool { return o.ID() != n.ID() && !o.Primary && o.Settings.Synchronous() })
	return c.Durability == model.DurabilityRequired && others < c.Confirms && !slices.Contains(c.State.Asynchronous, n.ID())
}

// MayHaveOwnWrites reports whether the replica n cannot follow the primary, and is not known to be
// merely too far behind.
func (c *Cluster) MayHaveOwnWrites(n upgrade.Node) bool {
	in, primary := c.ServiceOn(n).LastKnown(), c.PrimaryService()
	return in.Diverged && (in.History == "" || !c.Copies.Compare(ancestry.Of(primary.LastKnown(), primary.Traits), ancestry.At(in.Place())).Contains())
}

// MayBlockCommitsFor reports whether an operator has accepted that commits wait while the only
// replica n is overwritten.
func (c *Cluster) MayBlockCommitsFor(n upgrade.Node) bool {
	var consent model.Consent
	if r := c.State.Restore; r.In(model.RestorePreparing) || r.IsOverwriting(n.ID()) {
		consent = r.Consent
	} else if c.LacksRoomForClone(n) {
		consent = c.State.OverwriteConsent(n.ID())
	}
	return !n.Primary && c.IsOnlyConfirmer(n) && consent.Covers(model.CostBlockedCommits)
}
