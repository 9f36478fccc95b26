package standby

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/monitor"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

const (
	// remoteEvery is how often a standby cluster's node surveys its source while it is not
	// streaming from the primary, and settledEvery while it is.
	remoteEvery  = 3 * time.Second
	settledEvery = 10 * time.Second
	// catalogEvery is how often a node whose replay has been stalled for monitor.StuckAfter lists
	// the archive. It does so every monitor.StuckAfter if there is a history file that it cannot
	// explain.
	catalogEvery   = 5 * time.Minute
	catalogTimeout = time.Minute
)

// remoteState is what a node of a standby cluster remembers between surveys.
type remoteState struct {
	progress locked.Value[remoteProgress]
	archived locked.Value[repositoryLine]
}

type repositoryLine struct {
	repository string // the repository from which line was read
	line       remoteLine
}

type remoteProgress struct {
	resets           int // how often an operation has changed the data or their role
	surveyed, listed time.Time
	settled          bool   // the chosen source is the primary
	trouble          string // why the node can get no WAL, if it is not streaming
	unstreamed       string // why it is not streaming, if it has sources
	archiveProblem   string // why it cannot use the repository, if it has one
	refusal          error  // of a running source server
	gap              string // why the archive does not continue after at
	at               wal.LSN
	moved            time.Time // when at last changed
}

func (r *remoteState) reset() { r.progress.Store(remoteProgress{resets: r.progress.Load().resets + 1}) }

func (r *remoteState) problem() string {
	if p := r.progress.Load(); !p.surveyed.IsZero() {
		return p.trouble
	}
	return "the source cluster has not been contacted yet"
}

func (r *remoteState) archivedLine(repository dbhooks.Repository) remoteLine {
	if a := r.archived.Load(); a.repository == repository.Repository.String() {
		return a.line
	}
	return remoteLine{}
}

func (r *remoteState) setArchivedLine(repository dbhooks.Repository, line remoteLine) {
	r.archived.Store(repositoryLine{repository.Repository.String(), line})
}

// dropOwnSlots removes the slots from the cluster's time with a primary. No member uses them, and
// they would retain WAL and, with hot_standby_feedback, hold back vacuum on the source.
const dropOwnSlots = `select pg_drop_replication_slot(slot_name) from pg_replication_slots
	where slot_name ~ '` + replslot.OwnPattern + `' and not active and slot_type = 'physical'`

// Tend keeps a node of a standby cluster on the timeline and the primary of its source, and
// finds out when only a clone can help. RefreshFiles then applies a new address.
func (m *Manager) Tend(ctx context.Context, st datadir.State, data string) error {
	cluster, err := dbhooks.ReadClusterInfo(m.cfg.Dir)
	if err != nil || cluster.Standby == nil || !st.FollowsRemote() || st.Fenced || st.Torn || m.data.SystemID(st) == "" {
		return err
	}
	progress := m.remote.progress.Load()
	own, in, err := m.localPosition(ctx, data)
	every := remoteEvery
	if progress.settled && in.StreamsFrom(st.RemoteAddress) {
		every = settledEvery
	}
	if err != nil || time.Since(progress.surveyed) < every {
		return err
	}
	if in.System != "" && slices.ContainsFunc(fsutil.Entries(filepath.Join(data, "pg_replslot")),
		replslot.OwnName.MatchString) {
		m.dropMemberSlots(ctx)
	}
	if own.LSN != progress.at || progress.moved.IsZero() || in.IsStreaming() {
		progress.at, progress.moved, progress.gap = own.LSN, time.Now(), ""
	}
	found := m.survey(ctx, *cluster.Standby, own)
	progress.surveyed, progress.settled = time.Now(), found.address != "" && found.address == found.primary
	diverged := m.describeDivergence(ctx, *cluster.Standby, own, found, &progress)
	m.explainRemote(*cluster.Standby, own, found, &progress)
	if found.address != "" && in.StreamsFrom(st.RemoteAddress) && slices.Contains(cluster.Standby.Addresses, st.RemoteAddress) {
		if err := m.dialer.StreamingRefusal(ctx, found.address); err != nil { // keep the stream that works
			progress.refusal, found.address = err, st.RemoteAddress
		}
	}

	if !m.data.Operations.TryLock() { // an operation may be replacing the data
		return nil
	}
	defer m.data.Operations.Unlock()
	if dbhooks.CheckMarker(m.cfg.Dir, st) != nil || m.remote.progress.Load().resets != progress.resets {
		return nil // the survey was about other data
	}
	m.remote.progress.Store(progress)
	next := st
	if diverged != "" {
		m.condition.SetDiverged(diverged)
		next.RemoteAddress = ""
		return m.data.ReplaceState(&st, next)
	}
	if found.running == "" && !found.hasArchive {
		m.condition.SetDiverged("") // nothing can replace these data, so they must be promotable
	}
	// A server that did not answer this time may still be streaming.
	if found.address != "" || !in.StreamsFrom(st.RemoteAddress) || len(cluster.Standby.Addresses) == 0 {
		next.RemoteAddress = found.address
	}
	return cmp.Or(found.line.install(data, own.Timeline), m.data.ReplaceState(&st, next))
}

// dropMemberSlots is best effort: the next survey tries again.
func (m *Manager) dropMemberSlots(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, session.UpkeepTimeout)
	defer cancel()
	if c, err := m.dialer.DialLocal(ctx); err == nil {
		defer c.Close()
		_ = c.Query(ctx, dropOwnSlots, nil)
	}
}

// localPosition returns the local position. It has no LSN while the server accepts no sessions,
// which may need WAL from the source.
func (m *Manager) localPosition(ctx context.Context, data string) (wal.Lineage, session.Info, error) {
	if p, err := postmaster.Find(data); err == nil && p != nil {
		if c, in, err := m.monitor.Watch(ctx, p); err == nil {
			m.monitor.Release(c)
			m.monitor.AlignToRecord(data, &in) // part of a record beyond a fork is no divergence
			return wal.Lineage{Position: in.Position(), Ancestors: wal.ReadBranches(data, in.Timeline)}, in, nil
		}
	}
	c, err := control.Read(data)
	return wal.Lineage{System: c.System, Timeline: c.Timeline,
		Ancestors: wal.ReadBranches(data, c.Timeline)}, session.Info{}, err
}

func (p remoteProgress) isStalled() bool { return p.at > 0 && time.Since(p.moved) > monitor.StuckAfter }

// explainRemote sets progress.unstreamed and trouble: why the node does not stream, or gets no WAL.
func (m *Manager) explainRemote(
	remote dbhooks.StandbySource, own wal.Lineage, found remoteSurvey, progress *remoteProgress,
) {
	progress.archiveProblem, progress.refusal = found.archiveProblem, found.refusal
	switch progress.unstreamed = ""; {
	case found.address != "":
		progress.unstreamed = "the standby is not streaming from " + found.address + "; if this lasts, " +
			"check that pg_hba.conf there allows replication connections from this host"
	case len(remote.Addresses) > 0:
		progress.unstreamed = found.describeProblems()
	}
	switch progress.trouble = ""; {
	case !found.hasArchive:
		progress.trouble = cmp.Or(progress.unstreamed, found.describeProblems())
	case !progress.isStalled():
	case progress.gap != "":
		progress.trouble = progress.gap
	case pgbackrest.FetchIsFailing(m.settings.ArchiveDir()):
		progress.trouble = "fetching WAL from the archive fails; see the server log"
	case found.line.System != "" && own.Timeline > found.line.Timeline:
		progress.trouble = fmt.Sprintf("the standby is on timeline %d, but the source cluster is on timeline %d",
			own.Timeline, found.line.Timeline)
	}
}

// describeDivergence returns why the node needs a clone, or "". It lists the archive when that is
// due.
func (m *Manager) describeDivergence(
	ctx context.Context, remote dbhooks.StandbySource, own wal.Lineage, found remoteSurvey, progress *remoteProgress,
) (diverged string) {
	if found.line.System != "" && own.ForksFrom(found.line.Lineage) {
		return fmt.Sprintf("local WAL ends at %s and contains changes that the source cluster (timeline "+
			"%d) lacks; a new base backup is required", own.Position, found.line.Timeline)
	}
	if !progress.isStalled() || found.address != "" {
		return ""
	}
	if remote.Repository == nil {
		if found.outrun {
			return fmt.Sprintf("the source cluster has removed the WAL needed from LSN %s onwards; a "+
				"new base backup is required", own.LSN)
		}
		return ""
	}
	if age := time.Since(progress.listed); age < monitor.StuckAfter || age < catalogEvery && !found.newHistory {
		return ""
	}
	progress.listed = time.Now()
	ctx, cancel := context.WithTimeout(ctx, catalogTimeout)
	defer cancel()
	switch last, err := m.readRemoteCatalog(ctx, *remote.Repository, own); {
	case err != nil:
		progress.gap = "cannot tell whether the archive has the WAL that the standby needs: " +
			strings.Join(strings.Fields(err.Error()), " ")
	case last == nil:
	case last.Backups[0].Start > own.LSN && !last.HasSegmentsFrom(own.LSN):
		return fmt.Sprintf("the archive lacks the WAL needed from LSN %s onwards; a new base backup is "+
			"required", own.LSN)
	case own.LSN > last.LastRecord:
		progress.gap = last.Gap
	default:
		progress.gap = ""
	}
	return ""
}
