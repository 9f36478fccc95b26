package postgres

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"ferryman/dbhooks"
)

// remoteTimeout limits the questions to a remote cluster's servers, any of which may be dead.
const remoteTimeout = 5 * time.Second

// remoteLine is the timeline of a remote cluster's primary.
type remoteLine struct {
	past
	text string // its history file
	// recorded is the last timeline in the repository's owner record when the line was read.
	recorded uint32
}

// forksFrom reports whether own has WAL that can never become part of the line. Being further along
// the same line is no fork: the line may be known from a server that is behind.
func (own past) forksFrom(line past) bool {
	for i := range min(len(own.before), len(line.before)) {
		if own.before[i] != line.before[i] {
			return true
		}
	}
	line.at = ^lsn(0)
	if end, ok := line.end(own.history()); ok {
		return own.at > end
	}
	_, behind := own.end(line.history())
	return !behind
}

// install gives a standby on timeline own the history files that lead it onto the line.
func (l remoteLine) install(data string, own uint32) error {
	for n := l.timeline; n > own; n-- { // newest first: the server then finds all at once
		text := l.text
		if n < l.timeline {
			text = cmp.Or(ancestorHistory(l.text, n), placeholderHistory)
		}
		if err := keepFile(historyPath(data, n), []byte(text)); err != nil {
			return err
		}
	}
	return nil
}

// ancestorHistory returns the history file of an ancestor, which the file of its descendant begins
// with, or "" if the timeline is no ancestor.
func ancestorHistory(text string, timeline uint32) string {
	var head string
	for line := range strings.Lines(text) {
		if b := parseBranches(line); len(b) == 1 && b[0].timeline == timeline {
			return strings.TrimSpace(head) + "\n"
		}
		head += line
	}
	return ""
}

// remoteSurvey is what the remote cluster's servers and repository say.
type remoteSurvey struct {
	// line is the newest timeline that a primary or the repository vouches for. Its system is empty
	// if there is none.
	line remoteLine
	// address is the best server to stream from, and end its position.
	address string
	end     place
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
	return cmp.Or(strings.Join(s.problems, "; "), "the standby block of the desired state lists no source servers")
}

// remoteServer is the answer of one server.
type remoteServer struct {
	remoteLine
	address        string
	standby, sends bool
	err            error
}

// surveyRemote asks the remote cluster where own can continue. own is zero on a node without data.
func (e *Engine) surveyRemote(ctx context.Context, remote dbhooks.StandbySource, own past) (found remoteSurvey) {
	servers := make([]remoteServer, len(remote.Addresses))
	var asked sync.WaitGroup
	for i, address := range remote.Addresses {
		asked.Go(func() { servers[i] = e.askRemote(ctx, address, own) })
	}
	if remote.Repository != nil && own.system != "" {
		err := e.surveyArchive(ctx, *remote.Repository, own, &found)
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
func (s *remoteSurvey) chooseServer(all []remoteServer, own past) {
	var servers, primaries []remoteServer
	for _, server := range all {
		switch {
		case server.err == nil:
			s.running, servers = server.address, append(servers, server)
			if !server.standby {
				s.primary, primaries = server.address, append(primaries, server)
			}
			continue
		case isStartingOrStopping(server.err):
			s.running = server.address
		case serverError(server.err) != nil:
			s.running, s.refusal = server.address, server.err
		}
		s.problems = append(s.problems, server.err.Error())
	}
	if len(primaries) == 1 && (primaries[0].timeline >= s.line.timeline || s.ownsArchive) {
		s.line = primaries[0].remoteLine
	}
	known := s.line.system != ""
	if len(primaries) > 1 && !known {
		s.problems = append(s.problems, fmt.Sprintf("both %s and %s accept writes", primaries[0].address, s.primary))
		return
	}
	slices.SortStableFunc(servers, func(a, b remoteServer) int { // the best one comes last
		timeline, rank := cmp.Compare(a.timeline, b.timeline), map[bool]int{false: 1}
		if !known {
			timeline = -timeline
		}
		return cmp.Or(timeline, cmp.Compare(rank[a.standby], rank[b.standby]), cmp.Compare(a.at, b.at))
	})
	for _, server := range servers {
		switch {
		case own.system != "" && (own.forksFrom(server.past) || server.timeline < own.timeline),
			known && (server.forksFrom(s.line.past) || server.timeline > max(s.line.timeline, own.timeline)):
			s.problems = append(s.problems, fmt.Sprintf("source server %s is on a different timeline "+
				"(at %s)", server.address, server.place))
		case !server.sends:
			s.outrun = s.outrun || !server.standby
			s.problems = append(s.problems, fmt.Sprintf("source server %s has removed the WAL needed "+
				"from LSN %s onwards", server.address, own.at))
		default:
			s.address, s.end = server.address, server.place
		}
	}
}

func (e *Engine) askRemote(ctx context.Context, address string, own past) remoteServer {
	ctx, cancel := context.WithTimeout(ctx, remoteTimeout)
	defer cancel()
	s, err := e.source(ctx, address)
	if err != nil {
		return remoteServer{address: address, err: err}
	}
	defer s.Close()
	if own.system != "" && s.past.system != own.system {
		return remoteServer{err: fmt.Errorf("source server %s has a different database (system "+
			"identifier %s instead of %s)",
			address, s.past.system, own.system)}
	}
	answer := remoteServer{remoteLine: remoteLine{past: s.past}, address: address, standby: s.standby, sends: true}
	if own.at > 0 {
		answer.sends, err = s.sends(ctx, own.at)
	}
	if s.past.timeline > 1 && err == nil {
		var row []string
		if row, err = s.row(ctx, fmt.Sprintf("TIMELINE_HISTORY %d", s.past.timeline)); err == nil {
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
func (e *Engine) surveyArchive(ctx context.Context, r dbhooks.Repository, own past, found *remoteSurvey) error {
	ctx, cancel := context.WithTimeout(ctx, 4*remoteTimeout)
	defer cancel()
	o, err := e.readOwner(ctx, r)
	if err != nil {
		return err
	}
	found.ownsArchive = o.Cluster == r.Cluster
	var recorded uint32
	for _, t := range o.Timelines {
		if t.System == own.system {
			recorded = t.Timeline
		}
	}
	if line := e.remote.archivedLine(r); line.system == own.system && line.recorded == recorded {
		if found.line = line; recorded > 0 {
			return nil
		}
	}
	return e.runJob(ctx, dbhooks.BackupJob{Repository: r}, func(ctx context.Context, j *backupJob) error {
		stanza, err := j.tool.Info(ctx)
		if err != nil {
			return err
		}
		database := currentDatabase(stanza)
		if database.System() != own.system {
			return fmt.Errorf("repository %s has no WAL archive for this database (system identifier %s)",
				r.Repository, own.system)
		}
		archive := j.tool.Archive(database)
		if recorded == 0 {
			all, err := archive.Histories(ctx)
			found.newHistory = slices.Max(append(all, 1)) > own.timeline
			return err
		}
		var text string
		if recorded > 1 {
			if text, err = archive.History(ctx, recorded); err != nil {
				return err
			}
		}
		found.line = newRemoteLine(own.system, recorded, text)
		found.line.recorded = recorded
		e.remote.setArchivedLine(r, found.line)
		return nil
	})
}

func newRemoteLine(system string, timeline uint32, text string) remoteLine {
	return remoteLine{past: past{place{system: system, timeline: timeline}, parseBranches(text)}, text: text}
}

// readRemoteCatalog returns the newest unbroken WAL in the archive, or nil if own cannot lead
// there. It also finds a last timeline that no owner has recorded.
func (e *Engine) readRemoteCatalog(ctx context.Context, r dbhooks.Repository, own past) (last *span, err error) {
	err = e.runJob(ctx, dbhooks.BackupJob{Repository: r}, func(ctx context.Context, j *backupJob) error {
		catalog, err := j.readCatalog(ctx)
		if err != nil || len(catalog.spans) == 0 {
			return err
		}
		s := catalog.spans[len(catalog.spans)-1]
		line, known := s.remoteLine(), e.remote.archivedLine(r)
		if line.system != own.system {
			return nil
		}
		if line.recorded = known.recorded; catalog.current && line.timeline > known.recorded {
			e.remote.setArchivedLine(r, line)
		}
		if !own.forksFrom(line.past) && line.timeline >= own.timeline {
			last = &s
		}
		return nil
	})
	return last, err
}

func (s span) remoteLine() remoteLine {
	tip := s.line[len(s.line)-1].timeline
	return newRemoteLine(s.database.System(), tip, s.histories[tip])
}
