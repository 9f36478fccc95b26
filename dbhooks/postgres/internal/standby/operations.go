package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"syscall"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/archiving"
	"ferryman/dbhooks/postgres/internal/backup"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/server"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// Do runs an operation that has Args.Standby.
func (m *Manager) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	cluster, err := dbhooks.ReadClusterInfo(m.cfg.Dir)
	if err != nil {
		return model.Result{}, err
	}
	if cluster.Standby == nil {
		return model.Result{}, errors.New("the PostgreSQL engine has not received the desired " +
			"state's standby block from the agent yet")
	}
	st, data, err := m.data.Load()
	if err != nil {
		return model.Result{}, err
	}
	switch op {
	case model.OpClone:
		return m.clone(ctx, st, data, *cluster.Standby, args)
	case model.OpFollow:
		return model.Result{}, m.follow(ctx, st, data, *cluster.Standby, args.Epoch)
	case model.OpPreflight:
		return m.preflight(ctx, st, data, *cluster.Standby, args)
	}
	return model.Result{}, fmt.Errorf("in a standby cluster: %w", model.ErrUnsupported)
}

// follow makes existing data follow the remote cluster. Tend then connects them to it.
func (m *Manager) follow(
	ctx context.Context, st datadir.State, data string, remote dbhooks.StandbySource, epoch uint64,
) error {
	next, err := st.JoinRemote(epoch)
	if err != nil {
		return err
	}
	if next.System = m.data.SystemID(st); next.System == "" || st.Torn {
		return cmp.Or(control.CheckVersion(data), datadir.ErrNoData)
	}
	p, err := postmaster.Find(data)
	switch {
	case err != nil:
	case st.Epoch == 0:
		err = m.checkAdoptedStandby(ctx, p, data, remote)
	case p != nil && p.IsPrimary():
		err = errors.Join(errors.New("the server was stopped, because it was accepting writes in a standby cluster"),
			control.ForbidWrites(data), postmaster.FastShutdown(ctx, data))
	case st.Primary && remote.Repository != nil:
		err = m.backups.ArchiveLastWAL(ctx, *remote.Repository, data)
	}
	if err != nil {
		return err
	}
	// The marker comes last, so that an interrupted operation is repeated.
	if g := m.server.FindGate(data); g != nil {
		defer m.settings.AllowFetch()
		if err = cmp.Or(m.server.RefuseRestoredData(ctx, g), m.settings.WriteConfig(ctx, next, data)); err == nil {
			p, err = m.server.ReleaseAsStandby(ctx, g)
		}
	}
	if err = cmp.Or(err, fsutil.RemoveFiles(m.cfg.Dir, archiving.MarkName)); err != nil {
		return err
	}
	if err := cmp.Or(m.data.ReplaceState(&st, next), m.settings.WriteConfig(ctx, next, data)); err != nil {
		return err
	}
	m.condition.SetDiverged("")
	m.remote.reset()
	switch {
	case p == nil:
		return nil
	case m.settings.ReadsGenerated(p):
		return m.settings.SignalReload(st, p)
	}
	report.Note(ctx, "stopped the server to restart it with Ferryman's configuration")
	return errors.Join(control.ForbidWrites(data), postmaster.FastShutdown(ctx, data))
}

// checkAdoptedStandby fails unless a server that Ferryman did not set up is a standby of the remote
// cluster.
func (m *Manager) checkAdoptedStandby(
	ctx context.Context, p *postmaster.Process, data string, remote dbhooks.StandbySource,
) error {
	if p == nil || p.IsPrimary() {
		return fmt.Errorf("%w: only a running standby can join a standby cluster", model.ErrConflict)
	}
	own, err := m.data.EndOfWAL()
	if err != nil {
		return err
	}
	if found := m.survey(ctx, remote, own); found.address == "" && !found.hasArchive {
		return fmt.Errorf("cannot confirm that data directory %s is a copy of the source cluster's "+
			"database: %s", data, found.describeProblems())
	}
	return nil
}

// preflight returns why the standby cluster must not be promoted on this node now.
func (m *Manager) preflight(
	ctx context.Context, st datadir.State, data string, remote dbhooks.StandbySource, args model.Args,
) (model.Result, error) {
	own, in, err := m.queryPosition(ctx, data)
	if err != nil {
		return model.Result{}, err
	}
	result := model.Result{History: own.History(), Position: uint64(own.LSN)}
	block := func(format string, args ...any) {
		result.Blockers = append(result.Blockers, fmt.Sprintf(format, args...))
	}
	if _, err := st.Promote(args.Epoch); err != nil {
		block("%v", err)
	}
	if err := server.CheckPromotable(st, in); err != nil {
		block("%v", err)
	}
	if args.History != "" && (!wal.SameHistory(args.History, own.History()) || args.Position != result.Position) {
		block("the server's WAL ends at %s, not at the demoted cluster's final position %s",
			result.History+"@"+own.LSN.String(), args.Place().Token())
	}
	var archived *backup.Span
	if remote.Repository != nil {
		// Without a final position or an answer from the repository, the end of the WAL is unknown.
		switch archived, err = m.readRemoteCatalog(ctx, *remote.Repository, own); {
		case err != nil && args.History == "":
			block("%v; to promote without the WAL that may still be in the archive, remove the backups "+
				"block from the desired state", err)
		case archived != nil && archived.LastRecord >= own.LSN:
			block("the WAL archive extends to LSN %s, but the server has replayed only up to %s", archived.LastRecord, own.LSN)
		}
	}
	source := m.survey(ctx, remote, own)
	result.LiveSource = cmp.Or(source.primary, source.running)
	if why := source.whyNotPromoted(own, in.Received, args.History != ""); why != "" {
		block("%s", why)
	}
	if archived != nil && archived.LastRecord >= max(own.LSN, in.Received) && result.LiveSource == "" && !args.DryRun {
		result.Notes = append(result.Notes, dropSilentConnection(data, in)...)
	}
	if archived == nil || len(result.Blockers) > 0 {
		return result, nil
	}
	// Record the archive's end, so that the promoted server archives the later, streamed segments.
	return result, fsutil.SaveRecord(m.cfg.Dir, archiving.MarkName,
		archiving.Mark{System: own.System, Timeline: own.Timeline, Unarchived: uint64(archived.End())})
}

// dropSilentConnection terminates a WAL receiver that waits for a lost source. PostgreSQL would
// read the rest of the archive only after wal_receiver_timeout.
func dropSilentConnection(data string, in session.Info) (notes []string) {
	p, _ := postmaster.Find(data)
	if p == nil || in.IsStreaming() && in.Receiver.Silence < remoteTimeout.Seconds() {
		return nil
	}
	p.SignalChildren("walreceiver", syscall.SIGTERM)
	if !in.IsStreaming() { // it was still connecting, which it retries anyway
		return nil
	}
	return []string{fmt.Sprintf("closed the connection to the source server %s, which had been silent for %.0f s, "+
		"in order to read the rest of the WAL archive", in.Receiver.Address(), in.Receiver.Silence)}
}

// whyNotPromoted returns why the source cluster's state forbids a promotion at position own, or "".
// planned means that the source was demoted at own. Otherwise a source that has only standbys may
// be in the middle of a switchover or failover.
func (s remoteSurvey) whyNotPromoted(own wal.Lineage, received wal.LSN, planned bool) string {
	const otherwise = ", or remove it from standby.sources"
	switch {
	case s.primary != "":
		return fmt.Sprintf("the source server %s is still accepting writes; demote its cluster first", s.primary) + otherwise
	case s.refusal != nil:
		return fmt.Sprintf("a server of the source cluster may still be accepting writes: %v; fix that "+
			"error", s.refusal) + otherwise
	case planned && s.line.Timeline > own.Timeline:
		return fmt.Sprintf("the source cluster has had a new primary (timeline %d) since it was demoted", s.line.Timeline)
	case s.end.Timeline > own.Timeline || s.end.LSN > max(own.LSN, received):
		return fmt.Sprintf("the source server %s has WAL that this server has not received yet", s.address)
	case !planned && s.running != "":
		return fmt.Sprintf("the source server %s is still running, and its cluster may promote it; "+
			"demote that cluster and use standby.promote.at, stop that server", s.running) + otherwise
	}
	return ""
}

// queryPosition returns the position and the ancestor timelines of the running local server.
func (m *Manager) queryPosition(ctx context.Context, data string) (wal.Lineage, session.Info, error) {
	c, in, err := m.monitor.TrySession(ctx, session.ConnectTimeout)
	if err != nil {
		return wal.Lineage{}, in, err
	}
	c.Close()
	return wal.Lineage{Position: in.Position(), Ancestors: wal.ReadBranches(data, in.Timeline)}, in, nil
}

// Describe completes the status of a node of a standby cluster, which is healthy even
// if it only reads the archive.
func (m *Manager) Describe(st datadir.State, in session.Info, out *model.Instance) {
	diverged := m.condition.Divergence()
	out.Role, out.Streaming, out.Following = model.RoleReplica, in.IsStreaming(), st.RemoteAddress
	if in.IsStreaming() {
		out.Lag = model.Bytes(max(in.Receiver.Latest, in.LSN) - in.Replayed)
	}
	switch problem := m.remote.problem(); {
	case diverged != "":
		out.Diverged, out.Reason = true, diverged
	case st.Fenced:
		out.Reason = "the server was fenced, because it had been promoted by hand"
	case in.Paused:
		out.Reason = "WAL replay is paused; if the source cluster has raised a limit such as " +
			"max_connections, raise it in database.parameters, and otherwise run pg_wal_replay_resume()"
	case in.IsStreaming():
		out.Healthy = true
		if why := m.remote.progress.Load().archiveProblem; why != "" {
			out.Warnings = append(out.Warnings, "the standby gets WAL only by streaming; check that "+
				"backups.repository is the source cluster's, including its name, and is mounted on this host "+
				"if it is a directory: "+why)
		}
		// An open connection outlives a new CA, password or access rule of the source.
		if err := m.remote.progress.Load().refusal; err != nil {
			out.Warnings = append(out.Warnings, "the standby is streaming, but may be unable to reconnect: "+
				session.DescribeFailure(err)+"; check standby.sourceCA, the password, and the source's "+
				"access rules and max_wal_senders")
		}
	case problem == "":
		out.Healthy = true
		if why := m.remote.progress.Load().unstreamed; why != "" {
			out.WarnAbout("standby.sources", "the standby gets WAL only from the archive: "+why)
		}
	default:
		out.Reason = "the standby cannot get WAL from the source cluster: " + problem
	}
	if in.IsReplaying() { // the final position is not known yet
		out.History, out.Position = "", 0
		out.Work = cmp.Or(out.Work, &model.Work{What: postmaster.Replaying, Done: model.Bytes(in.Replayed)})
	}
}
