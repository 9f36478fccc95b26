package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/backup"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

// remoteTimeout limits the queries to a remote cluster's servers, any of which may be dead.
const remoteTimeout = 5 * time.Second

// remoteLine is the timeline of a remote cluster's primary.
type remoteLine struct {
	wal.Lineage
	text string // its history file
	// recorded is the last timeline in the repository's owner record when the line was read.
	recorded uint32
}

// install writes the history files that a standby on timeline own needs to reach timeline l.
func (l remoteLine) install(data string, own uint32) error {
	for n := l.Timeline; n > own; n-- { // newest first: the server then finds all at once
		text := l.text
		if n < l.Timeline {
			text = cmp.Or(wal.AncestorHistory(l.text, n), wal.PlaceholderHistory)
		}
		if err := fsutil.EnsureFile(wal.HistoryPath(data, n), []byte(text)); err != nil {
			return err
		}
	}
	return nil
}

// remoteSurvey summarizes the answers of the remote cluster's servers and repository.
type remoteSurvey struct {
	// line is the newest timeline that a primary or the repository confirms. Its System is empty if
	// there is none.
	line remoteLine
	// address is the best server to stream from, and end its position.
	address string
	end     wal.Position
	major   int // the version of that server
	// primary is a server that accepts writes, and running one that has answered in any way.
	primary, running string
	// refusal is the error of a running server whose role is unknown, because it gave no session.
	refusal error
	// outrun reports that a primary no longer has the WAL that is needed next.
	outrun bool

	// hasArchive reports that the repository archives this database, and archiveProblem why not.
	hasArchive     bool
	archiveProblem string
	// ownsArchive reports that this cluster was the last to write to the repository.
	ownsArchive bool
	// newHistory reports that a repository without an owner has the history file of a later
	// timeline. Only the catalog can tell whether that is the source's.
	newHistory bool
	problems   []string
}

func (s remoteSurvey) describeProblems() string {
	return cmp.Or(strings.Join(slices.Compact(slices.Clone(s.problems)), "; "), "the standby block of the desired state lists no source servers")
}

// remoteServer is the answer of one server.
type remoteServer struct {
	remoteLine
	address        string
	standby, sends bool
	major          int
	// upgraded reports that the server answered, but has data of another major version.
	upgraded bool
	err      error
}

// survey finds where a standby at position own can get more WAL. own is zero without data.
func (m *Manager) survey(ctx context.Context, remote dbhooks.StandbySource, own wal.Lineage) (found remoteSurvey) {
	servers := make([]remoteServer, len(remote.Addresses))
	var asked sync.WaitGroup
	for i, address := range remote.Addresses {
		asked.Go(func() { servers[i] = m.askRemote(ctx, address, own) })
	}
	if remote.Repository != nil && own.System != "" {
		err := m.surveyArchive(ctx, *remote.Repository, own, &found)
		if found.hasArchive = err == nil; err != nil {
			found.archiveProblem = strings.Join(strings.Fields(err.Error()), " ")
			found.problems = append(found.problems, found.archiveProblem)
		}
	}
	asked.Wait()
	found.chooseServer(servers, own)
	return found
}

// chooseServer completes the survey from the servers' answers. A standby's timeline proves nothing,
// and nor does that of one primary among several: either may have been promoted by hand.
func (s *remoteSurvey) chooseServer(all []remoteServer, own wal.Lineage) {
	var servers, primaries []remoteServer
	for _, server := range all {
		switch {
		case server.err == nil:
			s.running, servers = server.address, append(servers, server)
			if !server.standby {
				s.primary, primaries = server.address, append(primaries, server)
			}
			continue
		case server.upgraded, session.IsStartingOrStopping(server.err):
			s.running = server.address
		case session.ServerError(server.err) != nil, session.IsUnverifiable(server.err):
			s.running, s.refusal = server.address, fmt.Errorf("source server %s: %w", server.address, server.err)
		}
		s.problems = append(s.problems, server.err.Error())
	}
	if len(primaries) == 1 && (primaries[0].Timeline >= s.line.Timeline || s.ownsArchive) {
		s.line = primaries[0].remoteLine
	}
	known := s.line.System != ""
	if len(primaries) > 1 && !known {
		s.problems = append(s.problems, fmt.Sprintf("both %s and %s accept writes", primaries[0].address, s.primary))
		return
	}
	slices.SortStableFunc(servers, func(a, b remoteServer) int { // the best one comes last
		timeline, rank := cmp.Compare(a.Timeline, b.Timeline), map[bool]int{false: 1}
		if !known {
			timeline = -timeline
		}
		return cmp.Or(timeline, cmp.Compare(rank[a.standby], rank[b.standby]), cmp.Compare(a.LSN, b.LSN))
	})
	for _, server := range servers {
		switch {
		case own.System != "" && (own.ForksFrom(server.Lineage) || server.Timeline < own.Timeline),
			known && (server.ForksFrom(s.line.Lineage) || server.Timeline > max(s.line.Timeline, own.Timeline)):
			s.problems = append(s.problems, fmt.Sprintf("source server %s is on a different timeline "+
				"(at %s)", server.address, server.Position))
		case !server.sends:
			s.outrun = s.outrun || !server.standby
			s.problems = append(s.problems, fmt.Sprintf("source server %s has removed the WAL needed "+
				"from LSN %s onwards", server.address, own.LSN))
		default:
			s.address, s.end, s.major = server.address, server.Position, server.major
		}
	}
}

func (m *Manager) askRemote(ctx context.Context, address string, own wal.Lineage) remoteServer {
	ctx, cancel := context.WithTimeout(ctx, remoteTimeout)
	defer cancel()
	s, err := m.dialer.OpenSource(ctx, address)
	if err != nil {
		return remoteServer{address: address, err: err}
	}
	defer s.Close()
	if own.System != "" && s.Lineage.System != own.System {
		if why := m.describeOtherVersion(s.Major); why != "" {
			return remoteServer{address: address, upgraded: true, err: errors.New(why)}
		}
		return remoteServer{err: fmt.Errorf("source server %s has a different database (system "+
			"identifier %s instead of %s)",
			address, s.Lineage.System, own.System)}
	}
	answer := remoteServer{Lineage: s.Lineage, address: address, standby: s.Standby,
		sends: true, major: s.Major}
	if own.LSN > 0 {
		answer.sends, err = s.HasWALFrom(ctx, own.LSN)
	}
	if s.Lineage.Timeline > 1 && err == nil {
		var row []string
		if row, err = s.ReplicationCommand(ctx, fmt.Sprintf("TIMELINE_HISTORY %d", s.Lineage.Timeline)); err == nil {
			answer.text = row[1]
		}
	}
	if err != nil {
		answer.err = fmt.Errorf("cannot query the replication source %s: %w", address, err)
	}
	return answer
}

// surveyArchive finds the newest timeline on which the repository's owner had a primary. History
// files prove nothing, because any promoted copy can archive one.
func (m *Manager) surveyArchive(ctx context.Context, r dbhooks.Repository, own wal.Lineage, found *remoteSurvey) error {
	ctx, cancel := context.WithTimeout(ctx, 4*remoteTimeout)
	defer cancel()
	o, err := m.backups.ReadOwner(ctx, r)
	if err != nil {
		return err
	}
	found.ownsArchive = o.Cluster == r.Cluster
	var recorded uint32
	for _, t := range o.Timelines {
		if recorded = 0; t.System == own.System { // a major upgrade of the source ends its timelines
			recorded = t.Timeline
		}
	}
	if line := m.remote.archivedLine(r); line.System == own.System && line.recorded == recorded {
		if found.line = line; recorded > 0 {
			return nil
		}
	}
	return m.backups.RunJob(ctx, dbhooks.BackupJob{Repository: r}, func(ctx context.Context, j *backup.Job) error {
		stanza, err := j.Tool.Info(ctx)
		if err != nil {
			return err
		}
		database := backup.CurrentDatabase(stanza)
		if why := m.describeOtherVersion(database.Major()); why != "" && database.Major() > 0 {
			return errors.New(why)
		}
		if database.System() != own.System {
			return fmt.Errorf("repository %s has no WAL archive for this database (system identifier %s)",
				r.Repository, own.System)
		}
		_ = m.backups.RememberSource(r) // a full disk must not keep the standby from following
		archive := j.Tool.Archive(database)
		if recorded == 0 {
			all, err := archive.Histories(ctx)
			found.newHistory = slices.Max(append(all, 1)) > own.Timeline
			return err
		}
		var text string
		if recorded > 1 {
			if text, err = archive.History(ctx, recorded); err != nil {
				return err
			}
		}
		found.line = newRemoteLine(own.System, recorded, text)
		found.line.recorded = recorded
		m.remote.setArchivedLine(r, found.line)
		return nil
	})
}

func newRemoteLine(system string, timeline uint32, text string) remoteLine {
	return remoteLine{System: system, Timeline: timeline,
		Ancestors: wal.ParseBranches(text), text: text}
}

// readRemoteCatalog returns the archive's newest unbroken WAL, or nil if position own is not on its
// history. It also remembers a newest timeline that is missing from the owner record.
func (m *Manager) readRemoteCatalog(
	ctx context.Context, r dbhooks.Repository, own wal.Lineage,
) (last *backup.Span, err error) {
	err = m.backups.RunJob(ctx, dbhooks.BackupJob{Repository: r}, func(ctx context.Context, j *backup.Job) error {
		catalog, err := j.ReadCatalogAfter(ctx, own)
		if err != nil {
			return err
		}
		if len(catalog.Spans) == 0 {
			return j.CheckNotEmptied(ctx)
		}
		s := catalog.Spans[len(catalog.Spans)-1]
		line, known := lineOf(s), m.remote.archivedLine(r)
		if line.System != own.System {
			return nil
		}
		if line.recorded = known.recorded; catalog.Current && line.Timeline > known.recorded {
			m.remote.setArchivedLine(r, line)
		}
		if !own.ForksFrom(line.Lineage) && line.Timeline >= own.Timeline {
			last = &s
		}
		return nil
	})
	return last, err
}

func lineOf(s backup.Span) remoteLine {
	tip := s.Line[len(s.Line)-1].Timeline
	return newRemoteLine(s.Database.System(), tip, s.Histories[tip])
}

// describeOtherVersion says what a standby cluster needs once its source has the given major
// version, or returns "" if the local data have that version too.
func (m *Manager) describeOtherVersion(major int) string {
	if own := m.data.Major(); own == "" || own == strconv.Itoa(major) {
		return ""
	}
	return fmt.Sprintf("the source cluster now runs PostgreSQL %d; to follow it, set database.version to a release "+
		"of that major version", major)
}

// SourceMajor returns the major version of the data that a clone would copy now.
func (m *Manager) SourceMajor(ctx context.Context, remote dbhooks.StandbySource) (major int, err error) {
	found := m.survey(ctx, dbhooks.StandbySource{Addresses: remote.Addresses}, wal.Lineage{})
	if found.major > 0 {
		return found.major, nil
	}
	if remote.Repository == nil {
		return 0, errors.New(found.describeProblems())
	}
	err = m.backups.RunJob(ctx, dbhooks.BackupJob{Repository: *remote.Repository}, func(ctx context.Context, j *backup.Job) error {
		catalog, err := j.ReadCatalog(ctx)
		if err != nil || !catalog.Current {
			return cmp.Or(err, fmt.Errorf("repository %s has no backup of the source cluster's current timeline yet",
				j.Repository.Repository))
		}
		major = catalog.Spans[len(catalog.Spans)-1].Database.Major()
		return nil
	})
	return major, err
}
