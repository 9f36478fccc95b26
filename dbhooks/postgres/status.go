package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/monitor"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/replication"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/internal/host/hostname"
	"ferryman/model"
)

// Status queries the server. If it cannot, it describes the server from its files and processes.
func (e *Engine) Status(ctx context.Context) (model.Instance, error) {
	st, data, err := e.data.Load()
	if err != nil {
		return model.Instance{}, err
	}
	out := model.Instance{Fenced: st.Fenced, Epoch: st.Epoch, SetAside: e.data.ListPreserved(data),
		Work: e.condition.CurrentWork()}
	if u, err := e.data.LoadUpgrade(); u.Stage == datadir.UpgradeReserve {
		err = e.reserve.Describe(ctx, &out)
		return out, err
	} else if err != nil || u.Holds() { // a server that runs now admits no clients
		out.Initialised, out.Reason = true, "PostgreSQL is stopped for a major upgrade"
		return out, err
	}
	if st.Epoch > 0 {
		// As on a failed disk, the server counts as hung, and can be neither stopped nor restarted.
		if out.Reason = e.monitor.DescribeUnreadableFiles(ctx, data); out.Reason != "" {
			out.Running, out.Initialised, out.DiskFailed = true, true, true
			return out, nil
		}
	}
	// A corrupt control file is not an error: the planner needs a status to repair the node.
	held, err := control.Read(data)
	if errors.Is(err, fs.ErrPermission) {
		return out, err
	}
	out.Initialised = !errors.Is(err, fs.ErrNotExist) && !st.Torn && (err != nil || held.System != st.Blank)
	unsupported := errors.Is(err, control.ErrUnknownVersion)
	p, failed := postmaster.Find(data)
	if failed != nil {
		return out, failed
	}
	checkCtx, cancel := session.QueryContext(ctx) // Tend completes a check for which no time is left
	defer cancel()
	if !e.server.GateStatus(ctx, p, data, &out) {
		e.observe(ctx, st, p, data, &out)
	}
	e.describeStuck(ctx, st, p, data, &out)
	out.Work, out.Crashed = e.monitor.ReplayedSoFar(out.Work), e.monitor.LastCrash()
	if why := e.probe.Problem(0, time.Now()); why != "" && !out.Healthy && out.Work == nil {
		out.DiskFailed, out.Reason = true, why
	}
	if !out.Writable && !st.FollowsRemote() {
		e.collations.Describe(&out)
	}
	if lost := e.data.CheckTablespaces(data); lost != nil {
		if out.Damaged = lost.Error(); !out.Writable {
			out.Incompatible, out.HostChanged = out.Damaged, false
		} else if out.Refuses == "" {
			// An intact replica must take over, or a crash would overwrite its rows with new pages.
			out.Refuses, out.MayAccept = out.Damaged, true
			out.Healthy, out.Reason = false, cmp.Or(out.Reason, out.Damaged)
		}
	}
	describeBallast(data, &out)
	out.Room = e.data.CopyRoom(data)
	out.CheckedNeeds, out.CannotClone = e.cloneCheck.Result()
	if !out.Writable && !out.Streaming {
		if out.Detail != nil {
			out.Fork = e.data.TimelineStart(out.Detail.Timeline)
		}
		if targets, _ := e.data.RequestedTargets(data); len(targets) > 0 { // StartProblem reports unreadable files
			out.RecoveryTarget = targets[0].String()
		}
	}
	if unsupported { // the server could not be promoted or follow after a stop
		out.Warnings, out.Blockers = append(out.Warnings, err.Error()), append(out.Blockers, err.Error())
	}
	if p != nil && st.Epoch > 0 && out.Role != "" {
		if problem := e.settings.StartProblem(checkCtx, data); problem != "" {
			out.Warnings, out.Blockers = append(out.Warnings, problem), append(out.Blockers, problem)
		}
	}
	return out, nil
}

// observe finds out whether the server is down, starting, stopping, hung or serving.
func (e *Engine) observe(
	ctx context.Context, st datadir.State, p *postmaster.Process, data string, out *model.Instance,
) {
	if p.IsLingering() { // a connection would only delay its exit, and a switchover with it
		e.describeDown(p, data, out)
		return
	}
	queryCtx, cancel := session.QueryContext(ctx)
	defer cancel()
	unadopted := out.Initialised && !st.Initialised && st.Epoch == 0
	c, in, err := e.monitor.Watch(queryCtx, p)
	switch {
	case err == nil:
		defer e.monitor.Release(c)
		e.crashes.Reset()
		if !in.Replica && st.Primary {
			e.slots.PrimeUnreplicated(queryCtx, c)
		}
		if in.Replica { // a failover may come before Tend, which also reports an error
			_ = e.collations.Observe(queryCtx, c, in)
		}
		e.describeServing(st, in, p, data, out)
		e.describeLimitPause(queryCtx, c, in, data, out)
		out.Warnings = append(out.Warnings, e.warnings(c)...)
		out.AddCauses(e.keyWarnings.Load().causes)
		out.Upkeep, out.Advice, out.TLS = e.slots.PendingTasks(), e.advice.Load(), e.tls.Load()
		if in.Replica {
			out.Warnings = append(out.Warnings, e.backups.KeyWarnings()...)
		}
		if found := e.obstacles.Load(); time.Since(found.At) < obstaclesLifetime {
			out.Warnings = append(out.Warnings, found.Warnings...)
			out.Saturated, out.ReadOnly, out.AtLimit = found.Lockout, found.ReadOnly, found.AtLimit
		}
		e.archive.Describe(in, out)
		if unadopted {
			if out.Adoption, err = e.checker.Adoption(ctx, c, in); err != nil {
				out.Healthy, out.Reason = false, err.Error()
			}
		}
	case session.IsNotListening(err) && st.Epoch > 0 && (!st.Primary || st.Fenced) && p != nil && p.IsPrimary():
		// Local clients can still write to it, so the planner must know in order to fence it.
		out.Running, out.Role, out.Writable = true, model.RolePrimary, true
		out.Reason = fmt.Sprintf("PostgreSQL (process %d) was started outside Ferryman and accepts "+
			"writes on another address", p.Pid)
	case session.IsNotListening(err), session.IsStartingOrStopping(err) && p.IsLingering():
		e.describeDown(p, data, out)
	case hostname.IsUnresolved(err) && p == nil: // no process has the data directory
		e.describeDown(p, data, out)
		out.Reason = "PostgreSQL is not running, and " + session.DescribeFailure(err)
	case session.IsStartingOrStopping(err) && p != nil && p.IsStopping():
		// Leave Version empty: the planner would otherwise assume that no write can still be
		// acknowledged.
		out.Running, out.Reason = true, "PostgreSQL is shutting down"
	case session.IsStartingOrStopping(err):
		out.Running, out.Reason = true, "PostgreSQL is not accepting connections yet: "+err.Error()
		// Only a standby reports its version, which tells the planner that no writes are possible.
		if fsutil.Exists(filepath.Join(data, control.StandbySignal)) {
			out.Version = cmp.Or(e.monitor.StartedRelease(), e.programs.ServerVersion(ctx))
		}
		out.Work = cmp.Or(out.Work, p.ReplayWork())
		e.crashes.Describe(p, out)
	default:
		e.observeWithoutSession(ctx, st, p, err, out)
	}
	if unadopted && out.Running && err != nil {
		out.Adoption = &model.Adoption{Wrong: []string{"the agent cannot query the server: " + session.DescribeFailure(err)}}
	}
}

// observeWithoutSession distinguishes a server that serves but gives the agent no session from a
// hung one. A server that belongs to no cluster yet counts as hung, because no decision about it is
// safe before the agent has queried it.
func (e *Engine) observeWithoutSession(
	ctx context.Context, st datadir.State, p *postmaster.Process, cause error, out *model.Instance,
) {
	// For a moment after each crash, pg_control and postmaster.pid are those of a serving primary.
	crashed := p != nil && control.RanAsPrimary(p.Data) && !p.IsPrimary()
	if st.Epoch > 0 && !crashed && e.monitor.IsAlive(ctx, p, cause) {
		if in, err := e.monitor.InfoWithoutSession(ctx, st, p); err == nil {
			out.Unobservable, out.Warnings = session.DescribeFailure(cause), e.warnings(nil)
			e.describeServing(st, in, p, p.Data, out)
			// After a crash, no client can log in until there is space for the catalog cache's
			// file.
			out.MayAccept = out.MayAccept && !session.HasCode(cause, session.DiskFull, session.InternalError)
			last := e.monitor.LastInfo(p) // the files show neither a pause nor the replay position
			last.LSN = in.LSN
			out.Unapplied = in.Replica && last.HasUnappliedWAL()
			return
		}
	}
	out.Running, out.Reason = true, fmt.Sprintf("PostgreSQL is not responding: %v", cause)
	e.crashes.Describe(p, out)
}

func (e *Engine) describeServing(
	st datadir.State, in session.Info, p *postmaster.Process, data string, out *model.Instance,
) {
	out.Running = true
	e.condition.SetStartFailed(false)
	// Leave Version empty, so that the server counts as hung.
	if why := e.probe.Problem(in.LSN, time.Now()); why != "" {
		out.Reason, out.Unobservable = why, ""
		return
	}
	if p != nil {
		out.PID = p.Pid
	}
	out.Version, out.History, out.Position = in.ReleaseName(), in.Position().History(), uint64(in.LSN)
	for _, r := range in.Replicas {
		out.Replicas = append(out.Replicas, r.Name)
	}
	out.SyncReplicas, out.SyncOf = conf.ParseStandbyNames(in.Sync)
	if in.Copies > 0 {
		out.Blockers = append(out.Blockers, "a base backup is being taken from this server")
	}
	switch {
	case in.Replica && out.Initialised && st.FollowsRemote():
		e.standby.Describe(st, in, out)
	case in.Replica:
		e.replication.DescribeStandby(st, in, out)
	default:
		describePrimary(st, out)
		out.SyncOwner = e.settings.SyncOwner(st, in, data)
		out.Unreplicated = e.slots.Unreplicated()
		out.CommitsStalled = e.monitor.CommitsStalled(in, time.Now())
		out.CommitDelay = model.Duration(e.monitor.CommitDelay(in, out.CommitsStalled, time.Now()))
	}
	if out.Initialised && !st.FollowsRemote() {
		out.Slots = e.slots.LogicalSlots(in, data)
	}
	if out.Initialised && out.Healthy {
		out.Differs, out.Overridden = e.differs.Load(), e.keyWarnings.Load().overridden
	}
	if found := e.libraries.Load(); out.Initialised {
		out.Lacks, out.Unsurveyed = found.missing, !found.done && out.Streaming && !st.FollowsRemote()
	}
	if out.Refuses = datadir.DescribeFullDisk(data); out.Refuses != "" {
		out.Healthy, out.MayAccept, out.Reason = false, true, cmp.Or(out.Reason, out.Refuses)
	}
	out.Detail = monitor.Detail(in, data)
	out.Detail.Silence = model.Duration(e.monitor.Silence(in, time.Now()).Truncate(time.Second))
	out.Detail.AwaitsReplay = !in.Replica && in.Applies
	out.Detail.ReplayBlocked = e.replication.BlockedFor(in) >= replication.BlockedAfter
}

func describePrimary(st datadir.State, out *model.Instance) {
	out.Role, out.Writable, out.Healthy = model.RolePrimary, true, st.Primary && !st.Fenced
	switch {
	case st.Fenced:
		out.Reason = "the server was fenced and is still shutting down"
	case !st.Primary:
		out.Reason = "the server accepts writes but was promoted outside Ferryman"
	}
}

// describeDown describes a server that is not listening, with the position read from its disk.
func (e *Engine) describeDown(p *postmaster.Process, data string, out *model.Instance) {
	out.Reason = "nothing is listening on " + cmp.Or(e.cfg.Extra[conf.OptionConnect], e.cfg.Address)
	if p != nil && !p.IsStopping() {
		// The server may have become ready since the connection was refused.
		at, _ := fsutil.ModTime(filepath.Join(data, "postmaster.pid"))
		if phase := p.Phase(); phase == "" || phase == "starting" || time.Since(at) < time.Second {
			out.Reason += fmt.Sprintf("; process %d is starting", p.Pid)
		} else {
			out.Reason += fmt.Sprintf("; PostgreSQL (process %d) is listening on another address; set "+
				"database.connect to that address, or correct database.listen", p.Pid)
		}
	}
	out.Reason = cmp.Or(p.DescribeArchiving(), datadir.DescribeFullDisk(data), out.Reason)
	if !out.Initialised {
		return
	}
	at, err := e.data.EndOfWAL()
	if err != nil {
		out.Reason += fmt.Sprintf("; the last LSN cannot be determined: %v", err)
		return
	}
	out.History, out.Position = at.History(), uint64(at.LSN)
	out.Detail = &model.Detail{System: at.System, Timeline: at.Timeline, Place: at.LSN.String(),
		Disk: datadir.DiskUsage(data)}
}

// Detail implements dbhooks.Detailer. It adds the slots, the archiver's state and pending restarts.
func (e *Engine) Detail(ctx context.Context, d *model.Detail) {
	e.monitor.AddSlowDetail(ctx, d)
	e.archive.ExcludeSecond(d)
	e.archive.ReportGap(d)
}

const (
	// waitingAfter is how long a standby's recovery must make no progress until the standby is
	// described from its disk.
	waitingAfter = 2 * time.Second
	// damagedAfter is how long recovery must make no progress before the files are checked.
	damagedAfter = 10 * time.Second
)

// describeStuck adds what the planner needs to repair or promote a server that is down or whose
// recovery is stuck: its position, and whether its data are the cause.
func (e *Engine) describeStuck(
	ctx context.Context, st datadir.State, p *postmaster.Process, data string, out *model.Instance,
) {
	stalled := damagedAfter
	if p != nil {
		stalled = e.monitor.StalledFor(p.Pid, out)
	}
	if out.Writable || out.Streaming || out.Healthy {
		return
	}
	out.LastError = e.data.LastLoggedError(data)
	standby := out.Version != "" && out.Initialised
	if down := p == nil && !out.Running; !down && !standby || e.condition.CurrentWork() != nil {
		return
	}
	if !out.Running && p == nil && out.Initialised && st.Epoch > 0 {
		// With an invalid configuration, the unit fails before PostgreSQL can log anything.
		checkCtx, cancel := session.QueryContext(ctx)
		defer cancel()
		out.LastError = cmp.Or(e.settings.StartProblem(checkCtx, data), out.LastError)
	}
	if p != nil && out.History == "" && stalled >= waitingAfter && monitor.DiskIsCurrent(st, p) {
		e.monitor.DescribeWaitingStandby(st, p, out)
	}
	why := e.condition.Divergence()
	if why == "" && stalled >= damagedAfter && (p == nil || monitor.DiskIsCurrent(st, p)) {
		why = e.data.DescribeDamage(st, data)
	}
	if p == nil || why != "" {
		if err := e.data.CheckComplete(data); err != nil {
			out.Diverged, out.LastError = false, err.Error()
			return
		}
	}
	if why != "" {
		out.Diverged, out.Reason = true, why
	}
}

// describeLimitPause corrects the status of a server that has paused before its recovery target
// because the WAL needs a higher limit, such as max_connections. The pause must not be mistaken for
// the target, and a promotion would make the server exit.
func (e *Engine) describeLimitPause(
	ctx context.Context, c *session.Client, in session.Info, data string, out *model.Instance,
) {
	if !in.Paused || in.Target == "" {
		return
	}
	running, err := c.Settings(ctx, conf.Limits)
	needed := e.programs.RecordedLimits(ctx, data)
	switch {
	case err != nil || needed == nil:
		out.Reason = "recovery is paused, and the agent cannot determine whether it has reached its target"
	case serverconf.HasLowerLimit(running, needed):
		out.Reason = "recovery has not reached its target (" + in.Target + "): it is paused because the " +
			"WAL needs a higher limit such as max_connections; during a `ferryman pause`, restart " +
			"PostgreSQL's unit with systemctl, which raises the limit and continues"
	default:
		return
	}
	out.Healthy, out.History, out.Position = false, "", 0 // as while it is replaying
}
