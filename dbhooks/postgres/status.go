package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

// Status queries the server. If it cannot, it describes the server from its files and processes.
func (e *Engine) Status(ctx context.Context) (ferryman.Instance, error) {
	st, err := e.load()
	if err != nil {
		return ferryman.Instance{}, err
	}
	data, err := e.data(ctx)
	if err != nil {
		return ferryman.Instance{}, err
	}
	out := ferryman.Instance{Fenced: st.Fenced, Epoch: st.Epoch, SetAside: e.asides(data), Work: e.working(data)}
	// A corrupt control file is not an error: the planner needs a status to repair the node.
	held, err := readControl(data)
	if errors.Is(err, fs.ErrPermission) {
		return out, err
	}
	out.Initialised = !errors.Is(err, fs.ErrNotExist) && !st.Torn && (err != nil || held.system != st.Blank)
	unsupported := errors.Is(err, errUnknownControl)
	p, failed := server(data)
	if failed != nil {
		return out, failed
	}
	checkCtx, cancel := queryContext(ctx) // Tend completes a check for which no time is left
	defer cancel()
	if !e.gateStatus(ctx, p, data, &out) {
		e.observe(ctx, st, p, data, &out)
	}
	e.describeStuck(ctx, st, p, data, &out)
	if !out.Writable && !out.Streaming {
		if targets, _ := e.requestedTargets(data); len(targets) > 0 { // startProblem reports unreadable files
			out.RecoveryTarget = targets[0].String()
		}
	}
	if unsupported { // the server could not be promoted or follow after a stop
		out.Warnings, out.Blockers = append(out.Warnings, err.Error()), append(out.Blockers, err.Error())
	}
	if p != nil && st.Epoch > 0 && out.Role != "" {
		if problem := e.startProblem(checkCtx, data); problem != "" {
			out.Warnings, out.Blockers = append(out.Warnings, problem), append(out.Blockers, problem)
		}
	}
	return out, nil
}

// observe finds out whether the server is down, starting, stopping, hung or serving.
func (e *Engine) observe(ctx context.Context, st state, p *process, data string, out *ferryman.Instance) {
	if p.lingers() { // a connection would only delay its exit, and a switchover with it
		e.down(ctx, p, data, out)
		return
	}
	queryCtx, cancel := queryContext(ctx)
	defer cancel()
	unadopted := out.Initialised && !st.Initialised && st.Epoch == 0
	c, in, err := e.watch(queryCtx, p)
	switch {
	case err == nil:
		defer e.keep(c)
		e.crashes.reset()
		if !in.Replica && st.Primary && e.unreplicated.isUnchecked() {
			_ = e.findUnreplicated(queryCtx, c, slowTime) // Tend retries with more time
		}
		e.describeServing(st, in, p, data, out)
		e.describeLimitPause(queryCtx, c, in, data, out)
		out.Warnings = append(out.Warnings, e.warnings(c)...)
		out.Upkeep = e.pendingTasks()
		e.describeArchive(in, out)
		if out.Writable && slices.Contains(out.Warnings, readOnlyWarning) {
			out.ReadOnly = readOnlyCause
		}
		if unadopted {
			if out.Adoption, err = e.adoption(ctx, c, in); err != nil {
				out.Healthy, out.Reason = false, err.Error()
			}
		}
	case isNotListening(err) && st.Epoch > 0 && (!st.Primary || st.Fenced) && p != nil && p.isPrimary():
		// Local clients can still write to it, so the planner must know in order to fence it.
		out.Running, out.Role, out.Writable = true, ferryman.RolePrimary, true
		out.Reason = fmt.Sprintf("PostgreSQL (process %d) was started outside Ferryman and accepts "+
			"writes on another address", p.Pid)
	case isNotListening(err), isStartingOrStopping(err) && p.lingers():
		e.down(ctx, p, data, out)
	case isStartingOrStopping(err) && p != nil && p.stops():
		// Leave Version empty, because the server may still acknowledge a write.
		out.Running, out.Reason = true, "PostgreSQL is shutting down"
	case isStartingOrStopping(err):
		out.Running, out.Reason = true, "PostgreSQL is not accepting connections yet: "+err.Error()
		// A version would certify that it accepts no writes, but a primary soon will.
		if exists(filepath.Join(data, signalName)) {
			out.Version = cmp.Or(e.startedRelease(), e.versionOf(ctx))
		}
		out.Work = cmp.Or(out.Work, p.replays())
		e.crashes.describe(p, out)
	default:
		e.observeWithoutSession(ctx, st, p, err, out)
	}
	if unadopted && out.Running && err != nil {
		out.Adoption = &ferryman.Adoption{Wrong: []string{"the agent cannot query the server: " + describeFailure(err)}}
	}
}

// observeWithoutSession distinguishes an unobservable server from a hung one. A server that belongs
// to no cluster yet is not described, because no decision about it is safe before it has been
// inspected.
func (e *Engine) observeWithoutSession(ctx context.Context, st state, p *process, cause error, out *ferryman.Instance) {
	// For a moment after each crash, pg_control and postmaster.pid are those of a serving primary.
	crashed := p != nil && ranAsPrimary(p.data) && !p.isPrimary()
	if st.Epoch > 0 && !crashed && e.isAlive(ctx, p, cause) {
		if in, err := e.lookWithoutSession(ctx, st, p); err == nil {
			out.Unobservable, out.Warnings = describeFailure(cause), e.warnings(nil)
			e.describeServing(st, in, p, p.data, out)
			// After a crash, no client can log in until there is space for the catalog cache's file.
			out.MayAccept = out.MayAccept && !hasCode(cause, diskFull, internalError)
			last := e.monitor.lastLook(p) // the files show neither a pause nor the replay position
			last.at = in.at
			out.Unapplied = in.Replica && last.hasUnappliedWAL()
			return
		}
	}
	out.Running, out.Reason = true, fmt.Sprintf("PostgreSQL is not responding: %v", cause)
	e.crashes.describe(p, out)
}

func (e *Engine) describeServing(st state, in info, p *process, data string, out *ferryman.Instance) {
	out.Running = true
	e.setStartFailed(false)
	// Leave Version empty, so that the server counts as hung.
	if why := e.probe.trouble(in.at, time.Now()); why != "" {
		out.Reason, out.Unobservable = why, ""
		return
	}
	if p != nil {
		out.PID = p.Pid
	}
	out.Version, out.History, out.Position = in.version(), in.place().history(), uint64(in.at)
	for _, r := range in.Replicas {
		out.Replicas = append(out.Replicas, r.Name)
	}
	out.SyncReplicas, out.SyncOf = parseStandbyNames(in.Sync)
	if in.Copies > 0 {
		out.Blockers = append(out.Blockers, "a base backup is being taken from this server")
	}
	switch {
	case in.Replica && out.Initialised && st.followsRemote():
		e.describeRemoteStandby(st, in, out)
	case in.Replica:
		e.replica(st, in, out)
	default:
		primary(st, out)
		out.Unreplicated = e.unreplicated.list()
	}
	if out.Initialised && out.Healthy {
		out.Differs = e.differences()
	}
	if out.Refuses = describeFullDisk(data); out.Refuses != "" {
		out.Healthy, out.MayAccept, out.Reason = false, true, cmp.Or(out.Reason, out.Refuses)
	}
	out.Detail = detail(in, data)
	out.Detail.AwaitsReplay = !in.Replica && in.Applies
	out.Detail.ReplayBlocked = e.heldFor(in) >= blockedAfter
}

func primary(st state, out *ferryman.Instance) {
	out.Role, out.Writable, out.Healthy = ferryman.RolePrimary, true, st.Primary && !st.Fenced
	switch {
	case st.Fenced:
		out.Reason = "the server was fenced and is still shutting down"
	case !st.Primary:
		out.Reason = "the server accepts writes but was promoted outside Ferryman"
	}
}

// refollowAfter is how long a standby may be disconnected until it reports no source. The resulting
// follow detects a missing slot or missing WAL, for which PostgreSQL would retry forever.
const refollowAfter = 5 * time.Second

// stream records a standby's replay LSN, and when it last streamed or made progress.
type stream struct {
	at      lsn
	moved   time.Time
	delayed time.Time // when it was last seen waiting for its apply delay
	heldAt  lsn
	held    time.Time // since when replay has been held at heldAt, or zero
}

// blockedAfter is how long replay must be held until commits that await it count as blocked.
const blockedAfter = 5 * time.Second

// heldFor returns how long queries or an apply delay have held replay at its current LSN.
func (e *Engine) heldFor(in info) time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !in.held() {
		e.stream.held = time.Time{}
		return 0
	}
	if e.stream.held.IsZero() || e.stream.heldAt != in.Replayed {
		e.stream.heldAt, e.stream.held = in.Replayed, time.Now()
	}
	return time.Since(e.stream.held)
}

func (e *Engine) replica(st state, in info, out *ferryman.Instance) {
	e.mu.Lock()
	diverged := e.diverged
	if in.streams() || in.Replayed != e.stream.at {
		e.stream.at, e.stream.moved = in.Replayed, time.Now()
	}
	stuck := time.Since(e.stream.moved) > refollowAfter
	e.mu.Unlock()
	out.Role, out.Streaming = ferryman.RoleReplica, in.streams()
	if in.Upstream {
		out.Following = st.From
	}
	if in.streams() {
		out.Lag = ferryman.Bytes(max(in.Receiver.Latest, in.at) - in.Replayed)
	}
	out.Unapplied = in.hasUnappliedWAL()
	if in.Delayed && e.applyDelay() == nil {
		out.Warnings = append(out.Warnings, "recovery_min_apply_delay delays this standby, but it can still "+
			"be promoted; reset that setting, or set applyDelay in nodeSettings instead")
	}
	out.Healthy = in.streams() && out.Initialised
	switch {
	case !out.Initialised:
		out.Reason, out.Role = "waiting to be initialized or cloned", ""
	case in.replays():
		// The final position is not known yet.
		out.Reason, out.History, out.Position = "the standby is replaying WAL", "", 0
		out.Work = cmp.Or(out.Work, &ferryman.Work{What: "is replaying WAL", Done: ferryman.Bytes(in.Replayed)})
	case diverged != "":
		out.Diverged, out.Reason = true, diverged
	case in.Paused && in.Target != "":
		out.Healthy, out.Reason = false, "recovery is paused (recovery target: "+in.Target+
			"); check the data, then run `ferryman resume --authoritative NODE`"
	case st.Fenced:
		out.Reason = "the server is fenced and accepts no writes"
	case out.Following == "":
		out.Reason = "the standby has no replication source and has not been promoted"
	case e.hasWrongSource(st, in):
		out.Healthy, out.Following = false, in.Receiver.address()
		out.Reason = "the standby is streaming from " + out.Following + " instead of " + st.From
	case in.Paused:
		out.Healthy, out.Reason = false, "WAL replay is paused; run pg_wal_replay_resume(), but first check that "+
			"no limit such as max_connections is lower than on the primary, or the "+
			"standby will shut down"
	case in.stalled():
		out.Reason = "replication from " + out.Following + " is stalled: connected, but no WAL arrives"
	case !in.streams():
		out.Reason = "the standby is not connected to " + out.Following
	}
	if e.keepsDelay(in) && out.Initialised && out.Following != "" && diverged == "" {
		out.Healthy, out.Reason = true, ""
		out.Warnings = append(out.Warnings, "this delayed standby is not streaming; it will connect to "+
			out.Following+" once it has replayed the WAL that it has")
	} else if stuck {
		out.Following = ""
	}
}

// hasWrongSource reports whether a standby streams from a server other than its assigned source.
// During a pause the operator chooses the source.
func (e *Engine) hasWrongSource(st state, in info) bool {
	if !in.streams() || in.follows(st.From) {
		return false
	}
	cluster, _ := dbhooks.ReadClusterInfo(e.cfg.Dir) // Tend reports an error
	return !cluster.Paused
}

// down describes a server that is not listening, with the position read from its disk.
func (e *Engine) down(ctx context.Context, p *process, data string, out *ferryman.Instance) {
	out.Reason = "nothing is listening on " + cmp.Or(e.cfg.Extra[Connect], e.cfg.Address)
	if p != nil && !p.stops() {
		// The server may have become ready since the connection was refused.
		at, _ := changed(filepath.Join(data, "postmaster.pid"))
		if phase := p.phase(); phase == "" || phase == "starting" || time.Since(at) < time.Second {
			out.Reason += fmt.Sprintf("; process %d is starting", p.Pid)
		} else {
			out.Reason += fmt.Sprintf("; PostgreSQL (process %d) is listening on another address; set "+
				"database.connect to that address", p.Pid)
		}
	}
	out.Reason = cmp.Or(p.archives(), describeFullDisk(data), out.Reason)
	if !out.Initialised {
		return
	}
	at, err := e.held(ctx)
	if err != nil {
		out.Reason += fmt.Sprintf("; the last LSN cannot be determined: %v", err)
		return
	}
	out.History, out.Position = at.history(), uint64(at.at)
	out.Detail = &ferryman.Detail{System: at.system, Timeline: at.timeline, Place: at.at.String(), Disk: disk(data)}
}

// version returns the name of the release from which the server was started, or else its version
// number.
func (in info) version() string { return cmp.Or(in.Release, in.number()) }
