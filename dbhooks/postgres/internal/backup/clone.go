package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/repair"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// This file implements repair.Repository.

// RunForRepair runs a job on the first repository, or on that of a standby cluster's source, and
// shows its progress as the server's.
func (m *Manager) RunForRepair(ctx context.Context, damaged []string, f func(context.Context, *Job) error) error {
	cluster, err := dbhooks.ReadClusterInfo(m.cfg.Dir)
	if cluster.Standby != nil {
		cluster.Backups = cluster.Standby.Repository
	}
	if err != nil || cluster.Backups == nil {
		return cmp.Or(err, fmt.Errorf("%w: the cluster has no backups", repair.ErrNoBackup))
	}
	defer m.condition.SetWork(nil)
	job := dbhooks.BackupJob{Repository: *cluster.Backups, Damaged: damaged, Progress: func(w model.Work) { m.condition.SetWork(&w) }}
	return m.RunJob(ctx, job, f)
}

// RestoreClone implements repair.Repository.
func (m *Manager) RestoreClone(ctx context.Context, c *repair.Clone, to datadir.Volumes, admit func(repair.Backup) error) error {
	return m.RunForRepair(ctx, c.Args.Damaged, func(ctx context.Context, j *Job) error {
		listed, err := j.ReadCatalog(ctx)
		if err != nil {
			return err
		}
		s, err := listed.spanTo(ctx, c.Primary)
		if err != nil {
			return err
		}
		err = errors.New("all of them are suspect")
		for _, base := range slices.Backward(s.Backups) {
			if base.Standby != nil || listed.doubt(base.Label, j.Damaged) > 1 {
				continue
			}
			replay := model.Bytes(max(c.Primary.Lineage.LSN, base.Start) - base.Start)
			err = j.downloadClone(ctx, s.PlanEnd(base), to, func() error {
				return admit(repair.Backup{Label: base.Label, Size: base.Info.Size, Replay: replay, Check: j.CheckFiles(base.Label)})
			})
			if !errors.Is(err, dbhooks.ErrDamagedBackup) {
				return err
			}
			report.Note(ctx, "backup %s could not be restored: %v", base.Label, err)
		}
		return fmt.Errorf("%w: %w", repair.ErrNoBackup, err)
	})
}

// spanTo returns the span whose backups are in the primary's history, and whose WAL reaches that
// which the primary still has.
func (c Catalog) spanTo(ctx context.Context, primary *session.Source) (Span, error) {
	own := primary.Lineage
	i := slices.IndexFunc(c.Spans, func(s Span) bool { return s.Database.System() == own.System })
	if i < 0 {
		return Span{}, fmt.Errorf("%w: the repository has none of this database", repair.ErrNoBackup)
	}
	all := c.Spans[i].spansAlong(append(slices.Clone(own.Ancestors), wal.Branch{Timeline: own.Timeline, End: ^wal.LSN(0)}))
	if all = slices.DeleteFunc(all, func(s Span) bool { return s.Alone }); len(all) == 0 {
		return Span{}, fmt.Errorf("%w: none is in the timeline history of %s", repair.ErrNoBackup, primary.Addr)
	}
	s := all[len(all)-1]
	s.Backups = slices.DeleteFunc(s.Backups, func(b BaseBackup) bool { return slices.Contains(c.strays, b.Label) })
	sends, err := primary.HasWALFrom(ctx, s.End())
	if err == nil && !sends {
		err = fmt.Errorf("%w: WAL segment %s is neither in the archive nor on %s", repair.ErrNoBackup, s.name(s.last+1), primary.Addr)
	}
	return s, err
}

// downloadClone restores the plan's backup into to, once admit has made room for it.
func (j *Job) downloadClone(ctx context.Context, plan RecoveryPlan, to datadir.Volumes, admit func() error) error {
	c, err := j.NewCopy(ctx, plan)
	if err != nil {
		return fmt.Errorf("%w: %w", repair.ErrNoBackup, err)
	}
	// The replay of CREATE or DROP TABLESPACE would use other directories than the copy's.
	wanted := slices.DeleteFunc(slices.Clone(to), func(v datadir.Volume) bool { return v.OID() == "" })
	differ := len(wanted) != len(c.Base.Tablespaces)
	for _, t := range c.Base.Tablespaces {
		differ = differ || to.DirOf(filepath.Join(datadir.TablespaceLinks, t.OID.String())) == ""
	}
	if differ {
		return fmt.Errorf("%w: the tablespaces have changed since backup %s", repair.ErrNoBackup, c.Base.Label)
	}
	if err := admit(); err != nil {
		return err
	}
	return c.DownloadClone(ctx, to)
}

// DownloadClone restores the backup over the contents of to, as the data of a standby. The caller
// must have made room.
func (c *RestoredCopy) DownloadClone(ctx context.Context, to datadir.Volumes) error {
	if err := c.download(ctx, to); err != nil {
		return err
	}
	return fsutil.Ignore(atomicfile.Rename(filepath.Join(to.Data(), SavedAutoName), filepath.Join(to.Data(), conf.AutoName)), fs.ErrNotExist)
}

// KeepWAL implements repair.Repository. It archives the segments that the repository lacks. Only
// the server that has written the timeline archives its incomplete last one, because a replica's
// may be shorter, and would then hide the rest.
func (m *Manager) KeepWAL(ctx context.Context, own wal.Lineage, damaged []string) error {
	return m.RunForRepair(ctx, damaged, func(ctx context.Context, j *Job) error {
		st, err := m.data.LoadState()
		if err == nil {
			err = j.recordUndoneTimeline(ctx, own, st.FollowsRemote())
		}
		if err != nil {
			return err
		}
		walDir := filepath.Join(j.data, wal.DirName)
		s, reaches, err := j.spanOf(ctx, own, walDir)
		if err != nil || reaches {
			return err
		}
		if st.FollowsRemote() { // it only reads the repository
			return fmt.Errorf("their WAL ends at %s, but that in the repository at LSN %s", own.Position, s.LastRecord)
		}
		if err := j.requireOwnership(ctx); err != nil {
			return err
		}
		held, err := control.Read(j.data)
		if err != nil {
			return err
		}
		end := s.number(own.LSN)
		if held.State == control.ShutDown || held.State == control.InProduction {
			end = s.number(own.LSN-1) + 1
		}
		for n := s.last + 1; n < end; n++ {
			j.begin("is archiving WAL segment "+s.name(n), 0)
			if err := j.Tool.Push(ctx, filepath.Join(walDir, s.name(n))); err != nil {
				return err
			}
		}
		if s, reaches, err = j.spanOf(ctx, own, walDir); err == nil && !reaches {
			err = fmt.Errorf("their WAL ends at %s, but that in the repository at LSN %s", own.Position, s.LastRecord)
		}
		return err
	})
}

// spanOf returns the last span on the timeline of own that has a sound backup, and whether it has
// the last record in walDir.
func (j *Job) spanOf(ctx context.Context, own wal.Lineage, walDir string) (_ Span, reaches bool, _ error) {
	listed, err := j.ReadCatalog(ctx)
	if err != nil {
		return Span{}, false, err
	}
	for _, s := range slices.Backward(listed.Spans) {
		usable := func(b BaseBackup) bool { return b.stop <= own.LSN && listed.doubt(b.Label, j.Damaged) < 2 }
		if s.Alone || s.Database.System() != own.System || s.Line.timelineAt(own.LSN-1) != own.Timeline ||
			!slices.ContainsFunc(s.Backups, usable) {
			continue
		}
		last := s.number(own.LSN - 1)
		begin := wal.LSN(last * s.segmentSize)
		local, err := wal.SummarizeSegment(walDir, own.Timeline, begin)
		// A clean shutdown archives everything, and then writes its checkpoint into a new segment.
		const checkpointSize = 136
		first := begin + wal.LongHeaderSize
		onlyCheckpoint := local.LastRecord >= begin && local.LastRecord <= first && own.LSN <= first+checkpointSize && local.LastCommit.IsZero()
		return s, s.LastRecord >= cmp.Or(local.LastRecord, own.LSN) || onlyCheckpoint && s.last+1 == last, err
	}
	return Span{}, false, fmt.Errorf("the repository has no sound backup that leads to %s", own.Position)
}

// CheckFiles returns a repair.Backup.Check for a backup.
func (j *Job) CheckFiles(label string) func(context.Context, bool) error {
	return func(ctx context.Context, withWAL bool) error {
		j.begin("is checking the files of backup "+label, 0)
		err := j.Tool.Verify(ctx, label)
		if withWAL {
			return err
		}
		return fsutil.Ignore(err, pgbackrest.ErrBadWAL)
	}
}
