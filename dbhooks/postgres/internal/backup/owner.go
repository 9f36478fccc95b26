package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/backupstore"
	"ferryman/internal/wait"
	"ferryman/model"
)

// Owner is the record in a repository that names the only cluster that may write to a stanza.
// pgBackRest cannot tell a cluster from its copies, because they share the system identifier.
type Owner struct {
	backupstore.Owner
	// Timelines are those on which the cluster and its predecessors had a primary, oldest first.
	Timelines []OwnedTimeline `json:"timelines,omitempty"`
}

// OwnedTimeline is a timeline on which the repository's owner had a primary.
type OwnedTimeline struct {
	System   string    `json:"system"`
	Timeline uint32    `json:"timeline"`
	Since    time.Time `json:"since,omitzero"` // the promotion
	// Origin is the parent timeline and the LSN of the promotion. Any copy that is promoted to the
	// same number overwrites the history file in the archive.
	Origin string `json:"origin,omitempty"`
	// Followed reports that the owner was a standby cluster, and the primary was its source's.
	// Since is then when the owner learned of the promotion.
	Followed bool `json:"followed,omitempty"`
}

// originOf returns the last entry of a history file, or "".
func originOf(ancestors []wal.Branch) string {
	if len(ancestors) == 0 {
		return ""
	}
	parent := ancestors[len(ancestors)-1]
	return fmt.Sprintf("%d %s", parent.Timeline, parent.End)
}

// storeOpener returns a repository's storage and a function that closes it.
type storeOpener = func(dbhooks.Repository) (backupstore.Store, func(), error)

// UseStores gives the engine access to the owner record, for which pgBackRest has no supported
// command. It must be called before any method of dbhooks.BackupEngine. The caller supplies the
// access so that this package does not link an S3 client.
func (m *Manager) UseStores(open storeOpener) { m.openStore = open }

// OwnerFolder returns the folder of the owner record.
func (m *Manager) OwnerFolder(r dbhooks.Repository) string {
	return path.Dir(pgbackrest.OwnerPath(r.Name))
}

func (m *Manager) withStore(r dbhooks.Repository, f func(backupstore.Store) error) error {
	if m.openStore == nil {
		return fmt.Errorf("backups are %w when this engine is embedded in a program other than ferryman",
			model.ErrUnsupported)
	}
	store, closeStore, err := m.openStore(r)
	if err != nil {
		return err
	}
	defer closeStore()
	return f(store)
}

// ReadOwner returns the owner record, or the zero value if there is none.
func (m *Manager) ReadOwner(ctx context.Context, r dbhooks.Repository) (o Owner, err error) {
	err = m.withStore(r, func(store backupstore.Store) (err error) {
		o, err = backupstore.ReadOwner[Owner](ctx, store, m.OwnerFolder(r))
		return err
	})
	if errors.Is(err, backupstore.ErrDamaged) {
		err = fmt.Errorf("%w; delete it, and the cluster will write a new one", err)
	}
	if err != nil {
		return Owner{}, fmt.Errorf("cannot read repository %s: %w", r.Repository, err)
	}
	return o, nil
}

// withoutSuccessors returns o without the timelines that later owners have recorded: those after
// the last entry that is the given timeline of the server in data, or an ancestor of it.
func (o Owner) withoutSuccessors(system string, timeline uint32, data string) Owner {
	ancestors := wal.ReadBranches(data, timeline)
	origins := map[uint32]string{timeline: originOf(ancestors)}
	for i, b := range ancestors {
		origins[b.Timeline] = originOf(ancestors[:i])
	}
	for i, t := range slices.Backward(o.Timelines) {
		if origin, own := origins[t.Timeline]; t.System != system || own && (t.Origin == "" || t.Origin == origin) {
			o.Timelines = o.Timelines[:i+1]
			return o
		}
	}
	o.Timelines = nil
	return o
}

// newestFollowed returns the last timeline on which the owner has followed a source, or 0.
func (o Owner) newestFollowed(system string) (newest uint32) {
	for _, t := range o.Timelines {
		if t.Followed && t.System == system {
			newest = max(newest, t.Timeline)
		}
	}
	return newest
}

// withoutAbandoned returns o without the timelines that a standby cluster began, as by a mistaken
// promotion, before it followed its source again. They would otherwise count as the newest.
func (o Owner) withoutAbandoned(system string, timeline uint32, data string) Owner {
	o.Timelines = slices.DeleteFunc(slices.Clone(o.Timelines), func(t OwnedTimeline) bool {
		return t.System == system && t.Timeline > timeline && !t.Followed &&
			originOf(wal.ReadBranches(data, t.Timeline)) != t.Origin
	})
	return o
}

// checkOwner fails if another cluster owns the job's repository. For a second repository the error
// does not advise a demotion, because its owner need not be the cluster that accepts writes.
func checkOwner(job dbhooks.BackupJob, o Owner) error {
	claim := backupstore.Claim{Cluster: job.Repository.Cluster, CanDemote: !job.Second}
	if err := claim.Check(o.Owner); err != nil {
		return fmt.Errorf("%w: %s: %w", model.ErrInvalid, job.Repository.Repository, err)
	}
	return nil
}

// requireOwnership fails unless this cluster owns the stanza.
func (j *Job) requireOwnership(ctx context.Context) error {
	o, err := j.manager.ReadOwner(ctx, j.Repository)
	if err == nil && o.Cluster == "" {
		err = fmt.Errorf("%s: %w", j.Repository.Repository, backupstore.ErrNoOwner)
	}
	return cmp.Or(err, checkOwner(j.BackupJob, o))
}

// with returns o with the given timeline added.
func (o Owner) with(t OwnedTimeline) Owner {
	o.Timelines = slices.Clone(o.Timelines)
	i := slices.IndexFunc(o.Timelines, func(known OwnedTimeline) bool {
		return known.System == t.System && known.Timeline == t.Timeline
	})
	if i < 0 {
		o.Timelines = append(o.Timelines, t)
	} else if t.Origin != "" && t.Origin != o.Timelines[i].Origin { // as after a manual restore
		o.Timelines[i] = t
	}
	return o
}

// successorPatience is how long a restored primary may take to record its timeline.
const successorPatience = 30 * time.Second

// recordUndoneTimeline makes sure that the owner record has the timeline of own, which a restore
// has left. A primary that was promoted during the restore has not recorded it, and the catalog
// would then ignore its WAL. It first waits for the restored primary's entry, because the record
// has no lock.
func (j *Job) recordUndoneTimeline(ctx context.Context, own wal.Lineage, readOnly bool) error {
	for deadline := time.Now().Add(successorPatience); ; {
		o, err := j.manager.ReadOwner(ctx, j.Repository)
		if err != nil {
			return err
		}
		next := slices.IndexFunc(o.Timelines, func(t OwnedTimeline) bool { return t.System == own.System && t.Timeline >= own.Timeline })
		switch {
		case slices.ContainsFunc(o.Timelines, func(t OwnedTimeline) bool { return t.System == own.System && t.Timeline == own.Timeline }):
			return nil
		case next >= 0 && readOnly: // the catalog has it only as an ancestor, which is enough
			return nil
		case next >= 0:
			promoted, _ := fsutil.ModTime(wal.HistoryPath(j.data, own.Timeline)) // without it, only times are less exact
			undone := OwnedTimeline{System: own.System, Timeline: own.Timeline, Since: promoted.UTC(), Origin: originOf(own.Ancestors)}
			if err := checkOwner(j.BackupJob, o); err != nil {
				return err
			}
			return j.manager.claim(ctx, j.Repository, o, false, slices.Insert(slices.Clone(o.Timelines), next, undone))
		case time.Now().After(deadline) || !wait.Sleep(ctx, time.Second/4):
			return cmp.Or(context.Cause(ctx), fmt.Errorf("the repository has no record of timeline %d or a later one yet", own.Timeline))
		}
	}
}

// claim replaces the record o with one that has this cluster as the owner, and the given timelines.
// promoted means that this cluster was a standby cluster until now.
func (m *Manager) claim(ctx context.Context, r dbhooks.Repository, o Owner, promoted bool, timelines []OwnedTimeline) error {
	next := Owner{backupstore.Owner{Cluster: r.Cluster}, timelines}
	if o.Cluster == r.Cluster {
		next.Replaced = o.Replaced
	} else if promoted {
		next.Replaced = o.Cluster
	}
	if next.Cluster == o.Cluster && slices.Equal(next.Timelines, o.Timelines) {
		return nil
	}
	err := m.withStore(r, func(store backupstore.Store) error {
		return backupstore.WriteOwner(ctx, store, m.OwnerFolder(r), next, o.Cluster == "")
	})
	if err != nil {
		return fmt.Errorf("cannot record this cluster as the owner of backup repository %s: %w", r.Repository, err)
	}
	return nil
}
