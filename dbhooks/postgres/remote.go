package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"ferryman"
	"ferryman/dbhooks"
)

// The operations of a standby cluster, whose nodes follow a remote cluster: see
// dbhooks.StandbySource. They use no replication slots there, so that a standby cluster can never
// fill its source's disks.

// followsRemote reports whether this node follows a remote cluster. A promotion or an ordinary
// follow ends that by raising the epoch.
func (st state) followsRemote() bool { return st.RemoteEpoch > 0 && st.RemoteEpoch == st.Epoch }

// joinRemote returns st as the state of a node that follows a remote cluster.
func (st state) joinRemote(epoch uint64) (next state, err error) {
	next = st
	next.Marker, err = st.Follow(epoch, "")
	next.RemoteEpoch, next.RemoteAddress, next.Rewound = epoch, "", ""
	return next, err
}

// doRemote runs an operation that has Args.Standby.
func (e *Engine) doRemote(ctx context.Context, op ferryman.Op, args ferryman.Args) (ferryman.Result, error) {
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	if err != nil {
		return ferryman.Result{}, err
	}
	if cluster.Standby == nil {
		return ferryman.Result{}, errors.New("the PostgreSQL engine has not received the desired " +
			"state's standby block from the agent yet")
	}
	st, err := e.load()
	if err != nil {
		return ferryman.Result{}, err
	}
	data, err := e.data(ctx)
	if err != nil {
		return ferryman.Result{}, err
	}
	switch op {
	case ferryman.OpClone:
		return e.cloneRemote(ctx, st, data, *cluster.Standby, args)
	case ferryman.OpFollow:
		return ferryman.Result{}, e.followRemote(ctx, st, data, *cluster.Standby, args.Epoch)
	case ferryman.OpPreflight:
		return e.preflightRemote(ctx, st, data, *cluster.Standby, args)
	}
	return ferryman.Result{}, fmt.Errorf("in a standby cluster: %w", ferryman.ErrUnsupported)
}

// followRemote makes existing data follow the remote cluster. Tend then connects them to it.
func (e *Engine) followRemote(ctx context.Context, st state, data string, remote dbhooks.StandbySource, epoch uint64) error {
	next, err := st.joinRemote(epoch)
	if err != nil {
		return err
	}
	if next.System = e.system(st); next.System == "" || st.Torn {
		return cmp.Or(checkControlVersion(data), errNoData)
	}
	p, err := server(data)
	switch {
	case err != nil:
	case st.Epoch == 0:
		err = e.checkAdoptedStandby(ctx, p, data, remote)
	case p != nil && p.isPrimary():
		err = errors.Join(errors.New("the server was stopped, because it was accepting writes in a standby cluster"),
			e.forbidWrites(data), end(ctx, data))
	case st.Primary && remote.Repository != nil:
		err = e.archiveLastWAL(ctx, *remote.Repository, data)
	}
	if err != nil {
		return err
	}
	// The marker comes last, so that an interrupted operation is repeated.
	if g := e.findGate(data); g != nil {
		defer e.allowFetch()
		if err = cmp.Or(e.refuseRestoredData(ctx, g), e.writeConfig(ctx, next, data)); err == nil {
			p, err = e.releaseAsStandby(ctx, g)
		}
	}
	if err = cmp.Or(err, removeFiles(e.cfg.Dir, archiveMarkName)); err != nil {
		return err
	}
	if err := cmp.Or(e.replace(&st, next), e.writeConfig(ctx, next, data)); err != nil {
		return err
	}
	e.setDiverged("")
	e.remote.reset()
	switch {
	case p == nil:
		return nil
	case e.readsGenerated(p):
		return e.signalReload(st, p)
	}
	note(ctx, "stopped the server to restart it with Ferryman's configuration")
	return errors.Join(e.forbidWrites(data), end(ctx, data))
}

// checkAdoptedStandby fails unless a server that Ferryman did not set up is a standby of the remote
// cluster.
func (e *Engine) checkAdoptedStandby(ctx context.Context, p *process, data string, remote dbhooks.StandbySource) error {
	if p == nil || p.isPrimary() {
		return fmt.Errorf("%w: only a running standby can join a standby cluster", ferryman.ErrConflict)
	}
	own, err := e.held(ctx)
	if err != nil {
		return err
	}
	if found := e.surveyRemote(ctx, remote, own); found.address == "" && !found.hasArchive {
		return fmt.Errorf("cannot confirm that data directory %s is a copy of the source cluster's "+
			"database: %s", data, found.describeProblems())
	}
	return nil
}

// archiveLastWAL archives all the WAL of a demoted primary. PostgreSQL never archives the segment
// with its shutdown checkpoint, without which a cluster that only reads the archive would not reach
// the final position. No server will add to that segment: a promotion begins a new timeline.
func (e *Engine) archiveLastWAL(ctx context.Context, r dbhooks.Repository, data string) error {
	err := e.runJob(ctx, dbhooks.BackupJob{Repository: r}, func(ctx context.Context, j *backupJob) error {
		if o, err := e.readOwner(ctx, r); err != nil || o.Cluster != r.Cluster {
			return err // nil if another cluster has taken over, and needs nothing from here
		}
		last, err := e.held(ctx)
		if err != nil {
			return err
		}
		l, err := openWAL(filepath.Join(data, walDir))
		if err != nil {
			return err
		}
		defer l.Close()
		queue := filepath.Join(l.dir, "archive_status")
		for _, name := range entries(queue) {
			if file, ready := strings.CutSuffix(name, ".ready"); ready && hasAny(l.dir, file) {
				if err := j.tool.Push(ctx, filepath.Join(l.dir, file)); err != nil {
					return err
				}
				if err := os.Rename(filepath.Join(queue, name), filepath.Join(queue, file+".done")); err != nil {
					return err
				}
			}
		}
		return j.tool.Push(ctx, filepath.Join(l.dir, segmentName(last.timeline, last.at-1, l.segment)))
	})
	if err != nil {
		return fmt.Errorf("cannot archive the last WAL of the former primary: %w", err)
	}
	return nil
}

// preflightRemote returns why the standby cluster must not be promoted on this node now.
func (e *Engine) preflightRemote(
	ctx context.Context, st state, data string, remote dbhooks.StandbySource, args ferryman.Args,
) (ferryman.Result, error) {
	own, in, err := e.lookAtOwn(ctx, data)
	if err != nil {
		return ferryman.Result{}, err
	}
	result := ferryman.Result{History: own.history(), Position: uint64(own.at)}
	block := func(format string, args ...any) {
		result.Blockers = append(result.Blockers, fmt.Sprintf(format, args...))
	}
	if _, err := st.Promote(args.Epoch); err != nil {
		block("%v", err)
	}
	if err := promotable(st, in); err != nil {
		block("%v", err)
	}
	if args.History != "" && (!same(args.History, own.history()) || args.Position != result.Position) {
		block("the server's WAL ends at %s, not at the demoted cluster's final position %s", result.History+"@"+own.at.String(), args.Place().Token())
	}
	var archived *span
	if remote.Repository != nil {
		// Without an answer from the repository, the end of the WAL is unknown.
		switch archived, err = e.readRemoteCatalog(ctx, *remote.Repository, own); {
		case err != nil:
			block("%v; to promote without the WAL that may still be in the archive, remove the backups "+
				"block from the desired state", err)
		case archived != nil && archived.lastRecord >= own.at:
			block("the WAL archive extends to LSN %s, but the server has replayed only up to %s", archived.lastRecord, own.at)
		}
	}
	source := e.surveyRemote(ctx, remote, own)
	result.LiveSource = cmp.Or(source.primary, source.running)
	if why := source.whyNotPromoted(own, in.Received, args.History != ""); why != "" {
		block("%s", why)
	}
	if archived == nil || len(result.Blockers) > 0 {
		return result, nil
	}
	// The promoted server then archives the segments that it has streamed, but the source has not.
	return result, saveRecord(e.cfg.Dir, archiveMarkName,
		archiveMark{System: own.system, Timeline: own.timeline, Unarchived: uint64(archived.end())})
}

// whyNotPromoted returns why the source forbids a promotion at own, or "". planned reports that own
// is where the source was demoted. Without that proof, a source that has only standbys may be in
// the middle of a switchover or failover.
func (s remoteSurvey) whyNotPromoted(own past, received lsn, planned bool) string {
	const otherwise = ", or remove it from standby.sources"
	switch {
	case s.primary != "":
		return fmt.Sprintf("the source server %s is still accepting writes; demote its cluster first", s.primary) + otherwise
	case s.refusal != nil:
		return fmt.Sprintf("a server of the source cluster may still be accepting writes: %v; fix that "+
			"error", s.refusal) + otherwise
	case planned && s.line.timeline > own.timeline:
		return fmt.Sprintf("the source cluster has had a new primary (timeline %d) since it was demoted", s.line.timeline)
	case s.end.timeline > own.timeline || s.end.at > max(own.at, received):
		return fmt.Sprintf("the source server %s has WAL that this server has not received yet", s.address)
	case !planned && s.running != "":
		return fmt.Sprintf("the source server %s is still running, and its cluster may promote it; "+
			"demote that cluster and use standby.promote.at, stop that server", s.running) + otherwise
	}
	return ""
}

// fenceIfPromotedByHand records a promotion that a restart would hide: the data then start as a
// standby, on a timeline that the source does not have.
func (e *Engine) fenceIfPromotedByHand(st *state, data string) error {
	if !st.followsRemote() || e.system(*st) == "" || !ranAsPrimary(data) {
		return nil
	}
	next := *st
	next.Fenced = true
	return e.replace(st, next)
}

// lookAtOwn returns the position and the ancestor timelines of the running local server.
func (e *Engine) lookAtOwn(ctx context.Context, data string) (past, info, error) {
	c, in, err := e.trySession(ctx, connectTime)
	if err != nil {
		return past{}, in, err
	}
	c.Close()
	return past{in.place(), branches(data, in.timeline)}, in, nil
}

// describeRemoteStandby completes the status of a node of a standby cluster, which is healthy even
// if it only reads the archive.
func (e *Engine) describeRemoteStandby(st state, in info, out *ferryman.Instance) {
	e.mu.Lock()
	diverged := e.diverged
	e.mu.Unlock()
	out.Role, out.Streaming, out.Following = ferryman.RoleReplica, in.streams(), st.RemoteAddress
	if in.streams() {
		out.Lag = ferryman.Bytes(max(in.Receiver.Latest, in.at) - in.Replayed)
	}
	switch problem := e.remote.problem(); {
	case diverged != "":
		out.Diverged, out.Reason = true, diverged
	case st.Fenced:
		out.Reason = "the server was fenced, because it had been promoted by hand"
	case in.Paused:
		out.Reason = "WAL replay is paused; if the source cluster has raised a limit such as " +
			"max_connections, raise it in database.parameters, and otherwise run pg_wal_replay_resume()"
	case in.streams():
		out.Healthy = true
		if why := e.remote.progress().archiveProblem; why != "" {
			out.Warnings = append(out.Warnings, "the standby gets WAL only by streaming; check that "+
				"backups.repository is the source cluster's, including its name: "+why)
		}
	case problem == "":
		out.Healthy = true
		if why := e.remote.progress().unstreamed; why != "" {
			out.Warnings = append(out.Warnings, "the standby gets WAL only from the archive: "+why)
		}
	default:
		out.Reason = "the standby cannot get WAL from the source cluster: " + problem
	}
	if in.replays() { // the final position is not known yet
		out.History, out.Position = "", 0
		out.Work = cmp.Or(out.Work, &ferryman.Work{What: "is replaying WAL", Done: ferryman.Bytes(in.Replayed)})
	}
}
