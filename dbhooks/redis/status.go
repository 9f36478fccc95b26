package redis

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/redis/internal/aof"
	"ferryman/dbhooks/redis/internal/datadir"
	"ferryman/dbhooks/redis/internal/drift"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/local"
	"ferryman/dbhooks/redis/internal/persistence"
	"ferryman/dbhooks/redis/internal/replication"
	"ferryman/dbhooks/redis/internal/session"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// monitor observes the local server.
type monitor struct {
	dialer      *session.Dialer
	dir         *datadir.Dir
	server      *local.Server
	log         *serverLog
	persistence *persistence.Manager
	drift       *drift.Watcher
	replication *replication.Manager
	pause       *pauseRecorder
	adoption    *adoptionChecker

	last locked.Value[model.Instance] // the last observation
}

func newMonitor(dialer *session.Dialer, dir *datadir.Dir, server *local.Server, log *serverLog,
	persistence *persistence.Manager, drift *drift.Watcher, replication *replication.Manager,
	pause *pauseRecorder, adoption *adoptionChecker) *monitor {
	return &monitor{dialer: dialer, dir: dir, server: server, log: log, persistence: persistence, drift: drift,
		replication: replication, pause: pause, adoption: adoption}
}

// Status reads INFO, the fence and the marker.
func (m *monitor) Status(ctx context.Context) (model.Instance, error) {
	st, err := m.dir.LoadState()
	if err != nil {
		return model.Instance{}, err
	}
	out := model.Instance{Initialised: st.With(m.dir.HasFiles() && !m.dir.SavedNothing()).Initialised,
		Fenced: st.Fenced, Epoch: st.Epoch, SetAside: m.dir.ListPreserved()}
	out = m.statusOrPostponed(ctx, st, out)
	if out.Initialised && !out.Writable && m.dir.IsIncomplete() { // also while the server is down
		describeIncomplete(&out)
	}
	return out, nil
}

// describeIncomplete keeps reads, backups and promotions from a replica that lacks writes.
func describeIncomplete(out *model.Instance) {
	why := datadir.ErrIncomplete.Error()
	out.Damaged, out.Incompatible = why, why
	out.Healthy, out.Reason = false, cmp.Or(out.Reason, "it has rejected replicated writes")
}

var errPostponed = errors.New("the server responds but does not run the agent's commands, as during " +
	"CLIENT PAUSE ALL; wait for the pause to expire, and use CLIENT PAUSE WRITE in the future")

// statusOrPostponed is like status, but also recognizes a server under CLIENT PAUSE ALL. That
// server runs no command, not even a login, so only an extra probe distinguishes it from a hung
// one.
//
// The query and the probe share the caller's deadline, so that a hang is detected no later. The
// probe starts halfway, so that a working server never gets it. The query times out slightly early,
// so that the result arrives before the caller gives up.
func (m *monitor) statusOrPostponed(ctx context.Context, st datadir.State, known model.Instance) model.Instance {
	deadline, ok := ctx.Deadline()
	if !ok || m.server.IsBound() { // a bound engine must not report stale state
		return m.status(ctx, st, known)
	}
	limit := time.Until(deadline)
	responded := make(chan bool, 1)
	probe, stopProbe := context.WithCancel(ctx)
	defer stopProbe()
	timer := time.AfterFunc(limit/2, func() { responded <- m.dialer.Responds(probe) })
	query, cancel := context.WithTimeout(ctx, limit-limit/10)
	defer cancel()
	out := m.status(query, st, known)
	if timer.Stop() {
		return out
	}
	if !out.Running || out.Version != "" {
		stopProbe()
		<-responded
	} else if <-responded {
		return m.lastKnownStatus(st, known, errPostponed)
	}
	return out
}

// status adds what the server reports to out, which holds what is known from the data directory.
func (m *monitor) status(ctx context.Context, st datadir.State, out model.Instance) model.Instance {
	log, _ := m.dir.AOF.Files() // read before INFO; see measure
	db, in, closed, err := m.server.StatusInfo(ctx)
	if session.IsClosed(err) && !m.server.IsBound() {
		// The server either refused the connection or exited. A second attempt shows which.
		if err = m.dialer.CheckBehindProxy(ctx); err == nil {
			db, in, closed, err = m.server.StatusInfo(ctx)
		}
	}
	if err == nil {
		defer m.server.KeepConnection(db.Client)
	}
	switch {
	case session.IsNotListening(err):
		out.Reason = "nothing is listening on " + m.dialer.LocalAddress()
		m.log.DescribeDown(st, &out)
		return out
	case session.IsRefusal(err) && !m.server.IsBound(): // a bound engine must not report stale state
		return m.lastKnownStatus(st, out, err)
	case err != nil:
		out.Running, out.Reason, out.Work = true, fmt.Sprintf("not responding: %v", err), m.server.Saving()
		return out
	}
	m.dir.AOF.WriteMarkIfDue(log, in, st.Fenced)
	st = st.With(in.HasData() || in.Loading())
	out.Running, out.PID, out.Version, out.Initialised = true, in.PID(), in.Version(), st.Initialised
	out.History, out.Position, out.Unproven = in.History(), in.Position(), model.Bytes(in.Number(info.Beyond))
	if in[info.Claimed] != "" && in["aof_enabled"] == "1" && !in.Loading() {
		const timestamps = "aof-timestamp-enabled"
		set, _ := db.ConfigGet(ctx, timestamps).Result()
		out.Marks = m.dir.AOF.LocateEnd(log, set[timestamps] != "no")
	}
	out.Fork = in.Fork()
	out.Replicas, out.Blockers = in.Replicas()
	out.Work, out.Warnings, out.Differs = m.persistence.Work(in), m.drift.Warnings(in), m.drift.Differs(in)
	out.Overridden = m.drift.Overridden()
	out.Volatile = m.drift.Volatile()
	out.Advice = m.drift.Advice()
	if in.Master() {
		err = m.statusPrimary(ctx, db, st, in, &out)
	} else {
		err = m.statusReplica(ctx, db, st, in, &out)
	}
	if session.IsRefusal(err) && !m.server.IsBound() { // for example, CONFIG was revoked and INFO was not
		out.Version, out.Writable = in.Version(), in.Master() && !st.Fenced
		out.Unobservable = err.Error()
	}
	if out.Initialised {
		out.Unsaved = m.persistence.Unsaved(in)
	}
	if in.Loading() {
		out.History, out.Position, out.Unproven = "", 0, 0 // not known until loading finishes
		out.Healthy, out.Reason = false, "loading the dataset into memory"
	} else if err == nil && st.RunID == "" && st.Epoch == 0 && out.Initialised {
		out.Adoption, err = m.adoption.Check(ctx, db, in)
	}
	if err != nil {
		out.Healthy, out.Reason = false, err.Error()
	}
	m.drift.DescribeTLS(&out)
	m.drift.DescribeNextStart(ctx, in["executable"], &out)
	return m.rememberStatus(out, closed)
}

func (m *monitor) statusPrimary(ctx context.Context, db *local.Conn, st datadir.State, in info.Fields, out *model.Instance) error {
	out.Role = model.RolePrimary
	needed, err := db.MinReplicas(ctx)
	if err != nil {
		out.Version = "" // writability is unknown, so report the server as not responding
		return err
	}
	fenced := needed == session.Unreachable
	out.Fenced = out.Fenced || fenced && st.Primary // a full disk may prevent the marker update
	out.Writable = !fenced && !in.Loading()
	if out.Writable {
		out.ReadOnly = cmp.Or(in.OutOfMemory(), in.LacksReplicas(needed), in.PausesWrites())
		out.AtLimit = in.OutOfMemory() != ""
		if out.Refuses, err = m.persistence.Refuses(ctx, db, in); err != nil {
			return err
		}
	}
	out.Warnings = slices.Concat(out.Warnings, in.MemoryWarnings(), m.replication.OverrunWarnings(ctx, db, in),
		m.replication.OutsideWarnings(out.Replicas))
	if out.Writable && m.dir.AOF.IsWritingInitial(in) {
		out.Blockers = append(out.Blockers, "Redis "+aof.WritingInitial)
	}
	out.Healthy = out.Writable && st.Primary && out.Refuses == ""
	diverged := m.replication.Diverged()
	switch {
	case fenced && diverged != "": // it has writes that the new primary lacks
		out.Diverged, out.Reason = true, diverged
	case fenced:
		out.Reason = "fenced (read-only)"
	case out.Refuses != "":
		out.Reason = "rejecting writes: " + out.Refuses
	case !st.Primary:
		out.Reason = "the server accepts writes, but was promoted manually and not by Ferryman"
	}
	return nil
}

func (m *monitor) statusReplica(ctx context.Context, db *local.Conn, st datadir.State, in info.Fields, out *model.Instance) (err error) {
	diverged := m.replication.Diverged()
	out.Role, out.Following, out.Streaming = model.RoleReplica, in.Upstream(), in.Streaming()
	out.Healthy = out.Streaming && st.Initialised
	if behind := in.Number("slave_read_repl_offset") - min(in.Number("slave_repl_offset"),
		in.Number("slave_read_repl_offset")); out.Streaming {
		out.Lag = model.Bytes(behind)
	}
	switch overrun := m.replication.LastOverrun(in); {
	case m.dir.CameUpEmpty(st, in):
		out.Initialised, out.Reason = false, datadir.ErrLost.Error()
	case overrun != "" && diverged == "":
		out.Reason, out.LastError = overrun, overrun
	case !st.Initialised:
		out.Reason = "no data yet; waiting to be initialised or cloned"
	case diverged != "":
		out.Diverged, out.Reason = true, diverged
	case out.Following == "":
		out.Reason = "waiting for the cluster to assign its role"
	case in["master_sync_in_progress"] == "1":
		out.Reason = "full resync from " + out.Following + " in progress"
	case !out.Streaming:
		out.Reason = "the replication link to " + cmp.Or(in[info.Link], out.Following) + " is down"
	}
	if out.Refuses, err = m.persistence.Refuses(ctx, db, in); out.Refuses != "" { // still replicating, but a poor candidate
		out.Healthy = false
		out.Reason = cmp.Or(out.Reason, "cannot persist replicated writes: "+out.Refuses)
	}
	if st.Initialised && in[info.Incomplete] != "" { // a full disk has no record of it
		describeIncomplete(out)
	}
	return err
}

// Last returns the last observation.
func (m *monitor) Last() model.Instance { return m.last.Load() }

// rememberStatus remembers an observation for times when none is possible. refusal is why the
// server rejected a new connection, if the observation came over an older one.
func (m *monitor) rememberStatus(out model.Instance, refusal error) model.Instance {
	var previous model.Instance
	m.last.Update(func(last *model.Instance) { previous, *last = *last, out })
	if out.Healthy {
		m.log.Forget()
	}
	if !m.server.IsBound() && (out.Role != previous.Role || out.Following != previous.Following) {
		_ = m.pause.Record(pausedRoleOf(out)) // on a full disk the previous record applies
	}
	switch {
	case session.IsMaxClients(refusal):
		out.Healthy, out.Reason = false, fmt.Sprintf("rejecting new connections: %v", refusal)
		out.Saturated = "maxclients has been reached; close idle connections, or raise it"
	case refusal != nil: // neither the guard nor a restarted agent could connect
		out.Unobservable = refusal.Error()
	}
	return out
}

// lastKnownStatus describes a server that refuses the agent: as it was last observed, or, if the
// agent has never observed it, as the marker has it.
func (m *monitor) lastKnownStatus(st datadir.State, out model.Instance, refusal error) model.Instance {
	switch last := m.Last(); {
	case last.Version == "":
		out.Version, out.Role = "unknown", model.RoleReplica
		if st.Primary {
			out.Role, out.Writable = model.RolePrimary, !st.Fenced
			out.Healthy = out.Writable
		}
	case last.PID == 0 || proc.Exists(last.PID):
		out = last
	default: // a new process starts read-only
		out.Version, out.Role = "unknown", model.RoleReplica
	}
	if session.IsClosed(refusal) && !session.IsMaxClients(refusal) {
		refusal = fmt.Errorf("%w; Redis closes new connections; check maxclients and the TLS settings", refusal)
	}
	out.Running, out.Unobservable = true, refusal.Error()
	if session.IsMaxClients(refusal) {
		out.Healthy, out.Reason = false, fmt.Sprintf("rejecting new connections: %v", refusal)
	} else if !out.Healthy {
		out.Reason = "Redis is rejecting the agent's connection: " + refusal.Error()
	}
	return out
}
