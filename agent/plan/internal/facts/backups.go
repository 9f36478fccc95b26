package facts

import (
	"slices"

	"ferryman/agent/plan/internal/layout"
	"ferryman/model"
	"ferryman/upgrade"
)

// BackupWorker is a service that can run backup and restore steps.
type BackupWorker struct {
	upgrade.Node // as if it ran only Service
	Service      model.ServiceStatus
}

// BackupTraits returns the engine's backup traits, or nil if no service has reported any.
func (c *Cluster) BackupTraits() *model.BackupTraits {
	for _, svc := range Services(c.Serving) {
		if svc.Backups != nil {
			return svc.Backups
		}
	}
	return nil
}

// BackupWorkers returns the workers on active, reachable nodes, best first. Copying a database
// loads the disk, so the primary comes last and the Raft leader, which renews its lease, next to
// last.
func (c *Cluster) BackupWorkers() (workers []BackupWorker) {
	for n, svc := range Services(c.Serving) {
		ready := n.View.Reachable && n.Suffrage != "" && n.Member.Want == model.WantActive && !n.Carried
		if ready && svc.Backups != nil && !svc.Spare {
			workers = append(workers, BackupWorker{c.Unit(*n, svc.Slot), *svc})
		}
	}
	load := func(w BackupWorker) []int { return []int{layout.Number(w.Primary), layout.Number(w.Leader)} }
	slices.SortStableFunc(workers, func(a, b BackupWorker) int { return slices.Compare(load(a), load(b)) })
	return workers
}

// BackupStepOn returns the open step in a node's backup lane, or nil.
func (c *Cluster) BackupStepOn(node model.NodeID) *model.Step {
	for st := range c.Steps.Open() {
		if st.Node == node && st.Op.InBackupLane() {
			return st
		}
	}
	return nil
}

// RunsMixedVersions reports whether the services that are backed up differ in their versions, or
// may be about to because a database is being updated. A rollback that is stuck counts only with
// the version that it would start.
func (c *Cluster) RunsMixedVersions() bool {
	for id, update := range c.Updates() {
		if update.Part == model.PartDatabase && !c.isRollbackStuck(id) {
			return true
		}
	}
	versions := map[string]bool{}
	for n, svc := range Services(c.Serving) {
		if svc.Backups != nil && c.IsUpdatingService(n.ID(), svc.Slot) {
			versions[c.Updates()[n.ID()].Goal.Target.For(svc.Tier).Version] = true
		}
		if svc.Backups != nil && svc.Up() {
			versions[svc.Launched.Version] = true
		}
	}
	return len(versions) > 1
}

// isRollbackStuck reports whether a node is being rolled back, and stays down or makes no progress.
func (c *Cluster) isRollbackStuck(id model.NodeID) bool {
	r := c.Rollout(model.PartDatabase)
	return r.Status == model.PartReverting && (c.IsFailing(id) || r.IdleFor(c.Updates()[id].Began) >= StallAfter)
}

// RestoredDatabaseIsStuck reports whether a restored database has failed to start for so long that
// the restore must stop holding up other work. A rollout of other parameters may be the remedy.
func (c *Cluster) RestoredDatabaseIsStuck() bool {
	r := c.State.Restore
	return r.In(model.RestoreStarting) &&
		c.Elapsed(Later(r.Since, c.View.Nodes[r.Node].Moved)) >= c.Policy.SwitchoverTimeout.Std()
}
