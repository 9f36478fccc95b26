package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"ferryman/agent/plan/assess"
	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state/proof"
	"ferryman/model"
)

// RestorePreview describes what a restore would do.
type RestorePreview struct {
	// Target is the requested one or, for an engine without point-in-time recovery, its backup.
	Target model.RestoreTarget
	// Backup is where the restore would start. It is zero if the catalog omits that backup, or
	// if the target has yet to be found.
	Backup model.Backup
	// Node would restore the copy.
	Node model.NodeID
	// Copy is how that node would make the copy.
	Copy model.CopyPlan
	// Rewinds reports that the other nodes could be rewound instead of cloned.
	Rewinds bool
	// Ranges are the times that can be restored once the primary has archived its WAL.
	Ranges []model.RestoreRange
	// NeedsEmpty is copied from model.BackupTraits.
	NeedsEmpty bool
	// Obstacle is why the copy could not replace the cluster's data now, or "".
	Obstacle string
	// SpaceWarning names the nodes whose disks may be too small for the restored data, or is "".
	SpaceWarning string
	// Found describes where in the archive the target lies, if the target NeedsSearch. It is filled
	// in by a caller that can read the repository.
	Found string
}

// PreviewRestore describes the restore that r.State has just begun. It returns an error if the
// catalog or the nodes show that the restore cannot succeed.
func PreviewRestore(r model.Report) (RestorePreview, error) {
	c := facts.New(r.State, r.View, r.Time)
	restore, traits := newRestore(c), backupTraits(c)
	preview := RestorePreview{Target: restore.Target}
	workers, b := restore.workers(), r.State.BackupSet(restore.Second)
	primary, _ := c.Node(c.State.Primary.Node)
	switch {
	case len(workers) == 0:
		return preview, refusal("no suitable node can restore backups now; see `ferryman status`")
	case (b.Listed.IsZero() || len(b.Catalog.Backups) == 0) && c.State.Primary.Epoch > 0 &&
		(runsWithoutDatabase(primary) || !primary.View.Reachable):
		// The catalog is not read without a database, as when a bootstrap has lost its data, and
		// may lack a first backup whose outcome was lost.
		return RestorePreview{Target: restore.Target, Node: workers[0].ID()}, nil
	case b.Listed.IsZero():
		return preview, refusal("the cluster has not been able to read its backup repository yet; see `ferryman status`")
	}
	at, noRoom := restore.place(workers)
	if noRoom != nil {
		return preview, refusal(noRoom.Reason)
	}
	preview.Node, preview.NeedsEmpty = at.ID(), traits.NeedsEmpty
	preview.Copy, preview.Rewinds = at.plan(b, restore.size()), c.ClonesFromBackup(at.Node)
	catalog := b.Catalog
	if traits.PointInTime {
		catalog.Ranges = reachableRanges(c, r, b)
		preview.Ranges = catalog.Ranges
	}
	var err error
	preview.Backup, err = catalog.Base(preview.Target, traits.PointInTime)
	placed := *restore.Restore
	placed.Node, restore.Restore, restore.node = preview.Node, &placed, at.Node
	verdict := disruption.Preview(c, disruption.Action{Kind: disruption.Replace, Node: preview.Node, Size: preview.Backup.Size})
	if w := cmp.Or(restore.whyNotFenced(), verdict.Prefixed("%s is waiting: ", disruption.Replace).Wait("")); w != nil && c.State.Primary.Epoch > 0 && !proof.FencedForRestore(c.State) {
		preview.Obstacle = w.Reason
	}
	for _, svc := range facts.Services(c.Serving) {
		if d := svc.Current().Detail; traits.NeedsEmpty && d != nil && d.Node != nil && d.Node.Table != "" {
			preview.Obstacle = "the restore will fail, because the cluster has tables, such as " + d.Node.Table + "; drop them first"
		}
	}
	preview.SpaceWarning = disruption.DescribeSmallDisks(c, preview.Node, preview.Backup.Size)
	t := preview.Target
	switch unlisted := t.FromBackup != "" && catalog.Index(t.FromBackup) < 0; {
	case t.Check(traits.PointInTime) != nil:
	case err != nil && catalog.Omitted > 0 && (unlisted || t.Time.IsZero() || t.Time.Before(catalog.Backups[0].Ended)):
		return preview, nil // the node decides, by the whole catalog
	case err != nil && catalog.EndsBefore(t) && (assess.BackupsOf(r, b.Second).EndUnknown || b.FullFrom > 0 && !t.Time.After(r.Time)):
		// The archive may extend beyond the listed range, so let the node check the target. After a
		// restore the range grows only with a new backup, although an older one can reach the
		// target.
		preview.Backup, err = catalog.Base(model.RestoreTarget{FromBackup: t.FromBackup}, true)
	case err == nil && !traits.PointInTime && t.Backup == "":
		preview.Target, err = model.RestoreTarget{Backup: preview.Backup.ID}, catalog.CheckSound(preview.Backup.ID, b.Damaged)
	}
	if err == nil {
		err = preview.CheckVersion(r)
	}
	return preview, model.AdviseFor(b.Second, err)
}

// CheckVersion fails if p.Backup is known to be of another major version than the node's data.
func (p RestorePreview) CheckVersion(r model.Report) error {
	svc, _ := r.View.Nodes[p.Node].Status.Service(r.State.Primary.Slot)
	major := 0
	if d := svc.LastKnown().Detail; d != nil && d.Release > 0 {
		major = d.Release / 10000
	} else if r.State.Major != nil { // otherwise, the name of a version need not be its number
		major = r.State.Complete[model.PartDatabase].Major()
	}
	if !svc.Traits.MajorUpgrades || major == 0 || p.Backup.Version == "" || p.Backup.Version == strconv.Itoa(major) {
		return nil
	}
	return fmt.Errorf("%w: backup %s is of major version %s, but the cluster runs version %d; restore it "+
		"with --into, or into a new cluster of that version", model.ErrInvalid, p.Backup.ID, p.Backup.Version, major)
}

// reachableRanges returns the catalog's ranges as they will be when a healthy primary has archived
// everything.
func reachableRanges(c *facts.Cluster, r model.Report, b *model.BackupSet) []model.RestoreRange {
	// Ignore known damage: it may lie after the target, so an operator is allowed to try.
	undamaged := *b.BackupState
	undamaged.Damaged, r.State.Backups, r.State.SecondBackups = nil, &undamaged, &undamaged
	status := assess.BackupsOf(r, b.Second)
	if !status.PointInTime {
		return nil
	}
	ranges, a := slices.Clone(status.Ranges), status.Archive
	if a != nil && a.Error == "" && facts.PrimaryHealthy(c) && b.ContinuedBy(a, c.State.Primary.Epoch) {
		ranges[len(ranges)-1].Extend(r.Time, c.PrimaryService().LastKnown().Place())
	}
	return ranges
}
