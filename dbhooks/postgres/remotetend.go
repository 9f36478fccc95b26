package postgres

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
)

const (
	// remoteEvery is how often a standby cluster's node surveys its source while it is not
	// streaming from the primary, and settledEvery while it is.
	remoteEvery  = 3 * time.Second
	settledEvery = 10 * time.Second
	// catalogEvery is how often a node whose replay has been stalled for stuckAfter lists the
	// archive. It does so every stuckAfter if there is a history file that it cannot explain.
	catalogEvery   = 5 * time.Minute
	catalogTimeout = time.Minute
)

// remoteState is what a node of a standby cluster remembers between surveys.
type remoteState struct {
	mu sync.Mutex
	remoteProgress
	repository string // the repository from which archived was read
	archived   remoteLine
}

type remoteProgress struct {
	resets           int // how often an operation has changed the data or their role
	surveyed, listed time.Time
	settled          bool   // the chosen source is the primary
	trouble          string // why the node can get no WAL, if it is not streaming
	unstreamed       string // why it is not streaming, if it has sources
	archiveProblem   string // why it cannot use the repository, if it has one
	gap              string // why the archive does not continue after at
	at               lsn
	moved            time.Time // when at last changed
}

func (r *remoteState) reset() { r.setProgress(remoteProgress{resets: r.progress().resets + 1}) }

func (r *remoteState) progress() remoteProgress {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.remoteProgress
}

func (r *remoteState) setProgress(p remoteProgress) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.remoteProgress = p
}

func (r *remoteState) problem() string {
	if p := r.progress(); !p.surveyed.IsZero() {
		return p.trouble
	}
	return "the source cluster has not been contacted yet"
}

func (r *remoteState) archivedLine(repository dbhooks.Repository) remoteLine {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.repository != repository.Repository.String() {
		return remoteLine{}
	}
	return r.archived
}

func (r *remoteState) setArchivedLine(repository dbhooks.Repository, line remoteLine) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.repository, r.archived = repository.Repository.String(), line
}

// dropOwnSlots removes the slots from the cluster's time with a primary. No member uses them, and
// they would retain WAL and, with hot_standby_feedback, hold back vacuum on the source.
const dropOwnSlots = `select pg_drop_replication_slot(slot_name) from pg_replication_slots
	where slot_name ~ '` + ownSlotPattern + `' and not active and slot_type = 'physical'`

// tendRemote keeps a node of a standby cluster on the timeline and the primary of its source, and
// finds out when only a clone can help. refreshFiles then applies a new address.
func (e *Engine) tendRemote(ctx context.Context, st state, data string) error {
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	if err != nil || cluster.Standby == nil || !st.followsRemote() || st.Fenced || st.Torn || e.system(st) == "" {
		return err
	}
	progress := e.remote.progress()
	own, in, err := e.ownForRemote(ctx, data)
	every := remoteEvery
	if progress.settled && in.follows(st.RemoteAddress) {
		every = settledEvery
	}
	if err != nil || time.Since(progress.surveyed) < every {
		return err
	}
	if in.system != "" && slices.ContainsFunc(entries(filepath.Join(data, "pg_replslot")), ownSlot.MatchString) {
		e.dropMemberSlots(ctx)
	}
	if own.at != progress.at || progress.moved.IsZero() || in.streams() {
		progress.at, progress.moved, progress.gap = own.at, time.Now(), ""
	}
	found := e.surveyRemote(ctx, *cluster.Standby, own)
	progress.surveyed, progress.settled = time.Now(), found.address != "" && found.address == found.primary
	diverged := e.judgeRemote(ctx, *cluster.Standby, own, found, &progress)
	e.explainRemote(*cluster.Standby, own, found, &progress)

	if !e.operating.TryLock() { // an operation may be replacing the data
		return nil
	}
	defer e.operating.Unlock()
	if dbhooks.CheckMarker(e.cfg.Dir, st) != nil || e.remote.progress().resets != progress.resets {
		return nil // the survey was about other data
	}
	e.remote.setProgress(progress)
	next := st
	if diverged != "" {
		e.setDiverged(diverged)
		next.RemoteAddress = ""
		return e.replace(&st, next)
	}
	if found.running == "" && !found.hasArchive {
		e.setDiverged("") // nothing can replace these data, so they must be promotable
	}
	// A server that did not answer this time may still be streaming.
	if found.address != "" || !in.follows(st.RemoteAddress) || len(cluster.Standby.Addresses) == 0 {
		next.RemoteAddress = found.address
	}
	return cmp.Or(found.line.install(data, own.timeline), e.replace(&st, next))
}

// dropMemberSlots is best effort: the next survey tries again.
func (e *Engine) dropMemberSlots(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, slotsTime)
	defer cancel()
	if c, err := e.dial(ctx); err == nil {
		defer c.Close()
		_ = c.ask(ctx, dropOwnSlots, nil)
	}
}

// ownForRemote returns the local position. It has no LSN while the server accepts no sessions,
// which may need WAL from the source.
func (e *Engine) ownForRemote(ctx context.Context, data string) (past, info, error) {
	if p, err := server(data); err == nil && p != nil {
		if c, in, err := e.watch(ctx, p); err == nil {
			e.keep(c)
			e.alignToRecord(data, &in) // part of a record beyond a fork is no divergence
			return past{in.place(), branches(data, in.timeline)}, in, nil
		}
	}
	c, err := readControl(data)
	return past{place{system: c.system, timeline: c.timeline}, branches(data, c.timeline)}, info{}, err
}

func (p remoteProgress) isStalled() bool { return p.at > 0 && time.Since(p.moved) > stuckAfter }

// explainRemote records in progress why the node gets no WAL by streaming, or none at all.
func (e *Engine) explainRemote(remote dbhooks.StandbySource, own past, found remoteSurvey, progress *remoteProgress) {
	progress.archiveProblem = found.archiveProblem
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
	case pgbackrest.FetchIsFailing(e.archiveDir()):
		progress.trouble = "fetching WAL from the archive fails; see the server log"
	case found.line.system != "" && own.timeline > found.line.timeline:
		progress.trouble = fmt.Sprintf("the standby is on timeline %d, but the source cluster is on timeline %d",
			own.timeline, found.line.timeline)
	}
}

// judgeRemote returns why the node needs a clone, or "". It lists the archive when that is due.
func (e *Engine) judgeRemote(
	ctx context.Context, remote dbhooks.StandbySource, own past, found remoteSurvey, progress *remoteProgress,
) (diverged string) {
	if found.line.system != "" && own.forksFrom(found.line.past) {
		return fmt.Sprintf("local WAL ends at %s and contains changes that the source cluster (timeline "+
			"%d) lacks; a new base backup is required", own.place, found.line.timeline)
	}
	if !progress.isStalled() || found.address != "" {
		return ""
	}
	if remote.Repository == nil {
		if found.outrun {
			return fmt.Sprintf("the source cluster has removed the WAL needed from LSN %s onwards; a "+
				"new base backup is required", own.at)
		}
		return ""
	}
	if age := time.Since(progress.listed); age < stuckAfter || age < catalogEvery && !found.newHistory {
		return ""
	}
	progress.listed = time.Now()
	ctx, cancel := context.WithTimeout(ctx, catalogTimeout)
	defer cancel()
	switch last, _ := e.readRemoteCatalog(ctx, *remote.Repository, own); { // the survey reports errors
	case last == nil:
	case last.backups[0].start > own.at && !last.hasSegmentsFrom(own.at):
		return fmt.Sprintf("the archive lacks the WAL needed from LSN %s onwards; a new base backup is "+
			"required", own.at)
	case own.at > last.lastRecord:
		progress.gap = last.gap
	}
	return ""
}

// hasSegmentsFrom reports whether the archive has all the WAL from an earlier LSN up to the span.
func (s span) hasSegmentsFrom(at lsn) bool {
	for n := s.number(at); n < s.number(s.backups[0].start); n++ {
		if _, found := slices.BinarySearch(s.segments[s.timelineOf(s.line, n)], n); !found {
			return false
		}
	}
	return true
}
