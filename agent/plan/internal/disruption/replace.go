package disruption

import (
	"fmt"
	"path"
	"strings"

	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// ofRestore returns the replacement of all data by the restored copy.
func ofRestore(c *facts.Cluster) Action {
	r := c.State.Restore
	a := Action{Kind: Replace, Node: r.Node}
	if r.Restored == nil {
		return a
	}
	a.Size, a.Needs = r.Restored.Size, r.Restored.Needs
	if b := c.State.BackupSet(r.Second); a.Size == 0 && b != nil { // a restore prepared before 0.6.0
		if i := b.Catalog.Index(r.Restored.Backup); i >= 0 {
			a.Size = b.Catalog.Backups[i].Size
		}
	}
	return a
}

// OfUndo returns the replacement of all data by those of the reserve of a major upgrade.
func OfUndo(m *model.MajorUpgrade) Action {
	a := Action{Kind: Replace, Node: m.Reserve}
	for _, f := range m.Findings {
		a.Size = max(a.Size, f.Size)
	}
	return a
}

// checkReplacement returns whether enough synchronous replicas could clone the new data. A cluster
// that accepts no writes anyway is not kept waiting.
func checkReplacement(c *facts.Cluster, a Action) upgrade.Gate {
	lack := describeLackOfClones(c, a)
	if lack == "" || !c.PrimaryService().LastKnown().Writable {
		return upgrade.Gate{}
	}
	remedies := []model.Remedy{remedy.Other("free disk space"), remedy.MoreReplicas()}
	if c.State.Restore.Open() {
		remedies = append(remedies, remedy.Run(model.RequestCancelRestore))
	}
	return upgrade.Closed("restore", "commits would then lack %s", lack).With(remedies...)
}

// describeLackOfClones returns how many synchronous replicas would be missing, and why, if all
// nodes had to clone the data of a Replace. It returns "" if there would be enough.
func describeLackOfClones(c *facts.Cluster, a Action) string {
	source, size, needs := a.Node, a.Size, a.Needs
	missing, causes := c.State.Accepted.Document.Database.Guarantees(), ""
	undoes := c.State.Major.IsReserve(source) && !c.State.Restore.Open() // which may delete the data of replicas
	for _, n := range c.Serving {
		in := c.ServiceOn(n).LastKnown()
		switch d := in.Detail; {
		case n.ID() == source || !n.Settings.Synchronous():
		case !n.View.Reachable:
			causes += "; " + n.Name() + " is unreachable"
		case in.CannotClone != "":
			causes += "; " + n.Name() + " cannot be re-cloned (" + in.CannotClone + ")"
		case needs != "" && in.CheckedNeeds != needs:
			causes += "; " + n.Name() + " has not yet checked that it can hold the restored data" + upgrade.Detail(in.Reason)
		case !facts.FitsInPlace(c.ServiceOn(n), size):
			causes += fmt.Sprintf("; %s needs %s, but has space for %s even without its old data", n.Name(), size.Human(), in.Room.InPlace.Human())
		case c.FollowsRestoreInPlace(n, size), undoes && !n.Primary && in.Streaming && c.HasDelta(c.ServiceOn(n)):
			missing--
		case in.Room != nil && in.Room.Beside < size:
			causes += fmt.Sprintf("; %s needs %s beside its old data, but has space for %s",
				n.Name(), size.Human(), in.Room.Beside.Human())
		// Without Room, the one known volume may hold only the WAL or a part of the data.
		case d != nil && in.Room == nil && d.Disk != nil && d.Disk.Free < size && d.Disk.Size >= size &&
			!holdsOnlyWAL(c, d.Disk):
			causes += fmt.Sprintf("; %s needs %s beside its old data, but has space for %s",
				n.Name(), size.Human(), d.Disk.Free.Human())
		default:
			missing--
		}
	}
	if missing <= 0 {
		return ""
	}
	return facts.Count(missing, "synchronous replica") + causes
}

// holdsOnlyWAL reports whether a disk holds none of the data.
func holdsOnlyWAL(c *facts.Cluster, d *model.Disk) bool {
	for _, svc := range facts.Services(c.Serving) {
		if svc.Backups != nil && svc.Backups.WALDirectory == path.Base(d.Path) {
			return true
		}
	}
	return false
}

// DescribeSmallDisks returns a warning about the nodes that cannot hold data of the given size, or
// else about the synchronous replicas that describeLackOfClones counts although their disk is
// smaller, or "". Such a disk may compress, or be one of several.
func DescribeSmallDisks(c *facts.Cluster, source model.NodeID, size model.Bytes) string {
	var disks, tooSmall []string
	for _, n := range c.Serving {
		in := c.ServiceOn(n).LastKnown()
		if n.ID() != source && !facts.FitsInPlace(c.ServiceOn(n), size) {
			tooSmall = append(tooSmall, n.Name()+" has space for "+in.Room.InPlace.Human())
		}
		if d := in.Detail; n.ID() != source && n.Settings.Synchronous() && d != nil && in.Room == nil && d.Disk != nil &&
			d.Disk.Size < size && !holdsOnlyWAL(c, d.Disk) {
			disks = append(disks, n.Name()+" has "+d.Disk.Size.Human())
		}
	}
	if len(tooSmall) > 0 {
		return fmt.Sprintf("the restored data of %s do not fit on every node even in place of its old data (%s); such a node "+
			"is no replica until you free disk space", size.Human(), strings.Join(tooSmall, ", "))
	}
	if len(disks) == 0 || c.State.Accepted == nil || c.State.Accepted.Document.Database.Guarantees() == 0 {
		return ""
	}
	return fmt.Sprintf("a clone of %s fits on some replicas only if their disk compresses it or they have other "+
		"volumes (%s); commits will block if too few can be cloned", size.Human(), strings.Join(disks, ", "))
}
