package archiving

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

const (
	// archiverGrace is how long a former primary may go on archiving although commits wait for it.
	archiverGrace = 3 * time.Second
	// standbyGrace is how long commits may wait for another standby that could confirm them. Every
	// standby needs a moment to connect to a new primary.
	standbyGrace = 10 * time.Second
)

// AbandonBacklog stops a former primary that is still archiving, if commits are blocked until it
// returns as a standby. The new primary should archive the queued segments that it also has. This
// node preserves the others, and reports a possible gap until it finds the segments in the archive.
func (m *Manager) AbandonBacklog(ctx context.Context, p *postmaster.Process) error {
	c, err := control.Read(p.Data)
	if err != nil || c.State != control.ShutDown || time.Since(c.Modified) < archiverGrace || !p.HasChild("archiver") {
		return err
	}
	cluster, err := dbhooks.ReadClusterInfo(m.cfg.Dir)
	if err != nil {
		return err
	}
	backlog := slices.DeleteFunc(queue{server: p}.queuedBefore(c.Timeline+1),
		pgbackrest.ReadMarks(m.settings.ArchiveDir()).Has)
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	inherited, hasAlternative := m.findWaitingPrimary(ctx, cluster, c.System)
	if inherited == nil {
		m.awaitedSince = time.Time{}
		return nil
	}
	if m.awaitedSince.Before(c.Modified) {
		m.awaitedSince = time.Now()
	}
	if hasAlternative && time.Since(m.awaitedSince) < standbyGrace {
		return nil
	}
	onlyHere := slices.DeleteFunc(slices.Clone(backlog), func(s string) bool {
		return slices.Contains(inherited, s)
	})
	if err := m.preserveSegments(p, unarchivedDir, onlyHere...); err != nil {
		return fmt.Errorf("commits are waiting for this node, which has the only copy of %d unarchived "+
			"WAL segments and cannot save them: %w; free some space, or accept a gap in the WAL archive "+
			"with `kill -QUIT %d`", len(onlyHere), err, p.Pid)
	}
	return errors.Join(m.addGap(backlog), p.Quit())
}

// findWaitingPrimary returns the WAL files of a primary whose commits wait for this node, or nil.
// hasAlternative reports that a running standby which it lacks could confirm them too.
func (m *Manager) findWaitingPrimary(
	ctx context.Context, cluster dbhooks.ClusterInfo, system string,
) (segments []string, hasAlternative bool) {
	var mu sync.Mutex
	var primary session.Info
	var standbys []string
	m.dialer.AnyMember(ctx, cluster, false, func(member *session.Source) bool {
		in, err := member.QueryInfo(ctx)
		if err != nil || in.System != system {
			return false
		}
		var has []string
		waits := !in.Replica && in.CommitsAwait(m.cfg.Address) &&
			member.Query(ctx, "select json_agg(name) from pg_ls_waldir()", &has) == nil
		mu.Lock()
		defer mu.Unlock()
		if waits {
			primary, segments = in, has
		} else if in.Replica {
			standbys = append(standbys, member.Addr)
		}
		return waits
	})
	return segments, slices.ContainsFunc(standbys, func(addr string) bool {
		return primary.CommitsAwait(addr) && !primary.IsConfirmedBy(addr)
	})
}

// preserveSegments copies segments out of pg_wal, unless that would fill the disk.
func (m *Manager) preserveSegments(p *postmaster.Process, dir string, segments ...string) error {
	if len(segments) == 0 {
		return nil
	}
	need := files.SizeOf(filepath.Join(p.Data, wal.DirName, segments[0])) * model.Bytes(len(segments))
	if d := datadir.DiskUsage(m.cfg.Dir); d != nil && d.Free-need < m.data.Reserve(d.Size) {
		return fmt.Errorf("%s has too little free space", m.cfg.Dir)
	}
	for _, segment := range segments {
		if err := wal.Preserve(p.Data, segment, filepath.Join(m.cfg.Dir, dir)); err != nil {
			return err
		}
	}
	return nil
}
