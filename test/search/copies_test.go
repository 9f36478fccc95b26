package search

import (
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/model"
)

// In a tight setup the cluster has backups, and no disk has room for a second copy. A copy in place
// takes two transitions, so that every event can happen while the node has no data.

// repository is the cluster's backups.
type repository struct {
	backups  []model.Backup
	archived data
}

var tightTraits = model.BackupTraits{Delta: true}

func (c *cluster) describeRoom(s *server, status *model.ServiceStatus) {
	status.Backups, status.Instance.Room = &tightTraits, &model.CopyRoom{}
	if !s.initialised {
		status.Instance.Room.Beside = 1
	}
}

// beginOverwrite destroys the data that st overwrites, and reports whether there were any.
func (c *cluster) beginOverwrite(st *model.Step) bool {
	s := c.server(st.Node, "db")
	if !st.Overwrites() || !s.initialised || c.hosts[s.node].failing == st.Op {
		return false
	}
	consent := c.state.OverwriteConsent(st.Node).Covers(model.CostLostWrites)
	if st.Op == model.OpClone && !c.servers[slices.Index(addresses, st.Args.From)-1].running {
		return false
	}
	if p := c.primary(); !c.state.IsSuperseded(st.Node) && !consent && (!p.running || !strings.HasPrefix(p.writes, s.writes)) {
		return false // the engine cannot prove that the data have no writes of their own
	}
	c.checkOverwrite(s, consent)
	c.log(minor, s.name()+" gives up its data")
	s.stop()
	s.data, s.diverged = data{}, false
	return true
}

// checkOverwrite checks that every write which s has confirmed stays on another replica.
func (c *cluster) checkOverwrite(s *server, consent bool) {
	if s == c.primary() {
		c.fail("the primary is overwritten", "on %s", s.name())
	}
	if consent || c.state.IsSuperseded(names[s.node]) {
		return
	}
	for other := range c.all {
		if !other.initialised && !c.state.IsSuperseded(names[other.node]) {
			c.fail("two replicas are overwritten at once", "%s and %s", s.name(), other.name())
		}
	}
	// Once the state says that commits are asynchronous, no failover relies on a confirmation.
	if c.state.Primary.SyncReplicas > 0 && !slices.ContainsFunc(c.servers[:], func(o server) bool {
		return o.node != 0 && o.node != s.node && o.node != c.primary().node && c.missing(&o) <= c.missing(s)
	}) {
		c.fail("the only replica of a commit is overwritten", "on %s", s.name())
	}
}

func (c *cluster) runBackupStep(st *model.Step, r *model.Result) error {
	s, out := c.server(st.Node, "db"), &model.BackupResult{}
	r.Backup = out
	switch st.Op {
	case model.OpBackupCreate:
		if !s.serves() {
			return errStopped
		}
		out.Backup, c.archived = "b"+c.now.Format(time.TimeOnly+".000"), s.data
		c.backups = append(slices.Clip(c.backups), model.Backup{ID: out.Backup, Began: st.Since, Ended: c.now, Size: 1})
	case model.OpBackupVerify:
		if out.Backup, out.Checked = c.backups[len(c.backups)-1].ID, st.Args.Backup.MayOnlyCheck; !out.Checked {
			out.Restored = &model.RestorePoint{Backup: out.Backup}
		}
	case model.OpRestoreCopy:
		if s.initialised {
			return errData
		}
		s.restored = c.archived
		out.Restored = &model.RestorePoint{Backup: c.backups[len(c.backups)-1].ID, Size: 1,
			End: model.Place{History: s.restored.history, Position: s.restored.position()}}
		return nil
	case model.OpRestoreActivate:
		s.stop()
		s.data, s.author, s.diverged, s.fenced, c.acked = s.restored, 0, false, false, s.restored.writes
		return nil
	case model.OpRestoreDiscard:
		s.restored = data{}
		return nil
	}
	out.Catalog = &model.Catalog{Backups: c.backups}
	return nil
}

func (c *cluster) hashCopies(h *hasher) {
	if r := c.state.Restore; r.Open() {
		h.text(string(r.Phase), string(r.Node), string(r.Overwritten))
		h.small(min(r.Failures, 3))
	}
	for s := range c.all {
		h.flags(s.restored.initialised, slices.Contains(c.state.Asynchronous, names[s.node]), slices.Contains(s.sync.Of, addresses[s.node]))
	}
}

func TestSearchFindsAPrematureOverwrite(t *testing.T) {
	hasty := engines["tight"]
	hasty.bug = func(c *cluster, _ *state.Command) {
		if s := c.server("n2", "db"); s.initialised && c.state.NodeRequests["n2"].Kind == model.RequestReinit {
			c.checkOverwrite(s, false)
		}
	}
	requireFailure(t, "the only replica of a commit is overwritten", hasty, laggingReplicas, commands("reinit n2"))
}

func (s setup) oldestFormat() uint32 {
	if s.tight {
		return model.FormatInPlace
	}
	return model.OldestFormat
}
