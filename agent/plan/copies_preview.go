package plan

import (
	"cmp"
	"slices"

	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
)

// CopyPreview says how each operation would copy the database. The Method is empty if that cannot
// be known, as without a backup.
type CopyPreview struct {
	Verification, Restore model.CopyPlan
	// NewNode is known only if a new node restores a backup.
	NewNode model.CopyPlan
	// Clones has an entry for each replica.
	Clones map[model.NodeID]model.CopyPlan
}

// PreviewCopies describes the copies of the newest backup in the first repository.
func PreviewCopies(r model.Report) (preview CopyPreview) {
	b := r.State.BackupSet(false)
	if b == nil || b.Catalog.Newest() == nil || r.State.Accepted == nil {
		return preview
	}
	if !r.State.Restore.Open() {
		r.State.Restore = &model.Restore{Phase: model.RestorePreparing}
	}
	c, size := facts.New(r.State, r.View, r.Time), b.Catalog.Newest().Size
	restore := newRestore(c)
	if workers := restore.workers(); len(workers) > 0 {
		at, noRoom := restore.place(workers)
		preview.Restore = at.plan(b, size)
		if noRoom != nil {
			preview.Restore = copyPlan(b, model.CopyImpossible, size, facts.RoomOf(workers[0].Service))
		}
	}
	if c.HasDelta(c.PrimaryService()) {
		preview.NewNode = copyPlan(b, model.CopyBeside, size, nil)
	}
	var able []model.ServiceStatus
	preview.Clones = map[model.NodeID]model.CopyPlan{}
	for _, n := range c.Serving {
		svc := c.ServiceOn(n)
		able = append(able, slices.DeleteFunc(slices.Clone(n.View.Status.Services), func(s model.ServiceStatus) bool { return s.Backups == nil })...)
		method := model.CopyBeside
		if !facts.FitsInPlace(svc, size) {
			method = model.CopyImpossible
		} else if c.LacksRoomForClone(n) {
			method = model.CopyInPlace
		} else if !facts.Fits(svc, size) && svc.LastKnown().Initialised {
			method = model.CopyImpossible
		}
		if !n.Primary && c.State.Topology == nil && svc.Slot != "" {
			room := facts.RoomOf(svc)
			if !svc.LastKnown().Initialised { // a partial copy is reused or removed
				room = nil
			}
			preview.Clones[n.ID()] = copyPlan(b, method, size, room)
		}
	}
	if len(able) > 0 {
		preview.Verification = planVerification(c, b, able)
	}
	return preview
}

// planVerification describes a verification on the service that has the most room.
func planVerification(c *facts.Cluster, b *model.BackupSet, able []model.ServiceStatus) model.CopyPlan {
	size := b.Catalog.Newest().Size
	roomOf := func(svc model.ServiceStatus) model.Bytes {
		room := cmp.Or(facts.RoomOf(svc), &model.CopyRoom{Beside: size})
		return max(room.Beside, room.Scratch)
	}
	best := slices.MaxFunc(able, func(a, b model.ServiceStatus) int { return cmp.Compare(roomOf(a), roomOf(b)) })
	p := copyPlan(b, model.CopyBeside, size, nil)
	if facts.RoomOf(best) != nil {
		p.Room = new(roomOf(best))
	}
	if !facts.FitsVerification(best, size) {
		p.Method = model.CopyImpossible
		if c.State.Format >= model.FormatInPlace && best.Backups.Delta {
			p.Method = model.CopyCheckOnly
		}
		if s := (backupSchedule{BackupSet: b, c: c}); s.lacksRoom() && (temporaryHost(c) != nil || s.canCreateHost()) {
			p.Method = model.CopyOnTemporaryHost
		}
	}
	return p
}

func (at placement) plan(b *model.BackupSet, size model.Bytes) model.CopyPlan {
	method := model.CopyBeside
	if at.inPlace {
		method = model.CopyInPlace
	} else if !facts.Fits(at.Service, size) {
		method = model.CopyImpossible
	}
	return copyPlan(b, method, size, facts.RoomOf(at.Service))
}

func copyPlan(b *model.BackupSet, method model.CopyMethod, size model.Bytes, room *model.CopyRoom) model.CopyPlan {
	p := model.CopyPlan{Method: method, Size: size, Takes: b.CopyTime(size)}
	if room != nil {
		p.Room = &room.Beside
	}
	return p
}
