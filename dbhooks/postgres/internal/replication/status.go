package replication

import (
	"cmp"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// delayMemory is how long a standby still counts as delayed after it was last seen waiting.
const delayMemory = 10 * time.Second

// refollowAfter is how long a standby may be disconnected before it reports no source. The planner
// then runs follow, which detects a missing slot or missing WAL. PostgreSQL would retry forever.
const refollowAfter = 5 * time.Second

// stream records a standby's replay LSN, and when it last streamed or made progress.
type stream struct {
	at      wal.LSN
	moved   time.Time
	delayed time.Time // when it was last seen waiting for its apply delay
	heldAt  wal.LSN
	held    time.Time // since when replay has been held at heldAt, or zero
}

// BlockedAfter is how long replay must be held until commits that await it count as blocked.
const BlockedAfter = 5 * time.Second

// keepsDelay reports whether a node with ApplyDelay is disconnected only because it has not yet
// replayed the WAL that it has. To connect sooner, it would have to give up the delay.
func (m *Manager) keepsDelay(in session.Info) bool {
	m.mu.Lock()
	if in.Startup == session.EventApplyDelay {
		m.stream.delayed = time.Now()
	}
	recently := time.Since(m.stream.delayed) < delayMemory
	m.mu.Unlock()
	// At the end of an old timeline, the WAL receiver waits until replay has got there too.
	suspended := in.Receiver == nil || in.Receiver.Status == "waiting"
	return recently && suspended && !in.IsIdle() && !in.Paused && m.settings.ApplyDelay() != nil
}

// BlockedFor returns how long queries or an apply delay have held replay at its current LSN.
func (m *Manager) BlockedFor(in session.Info) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !in.IsReplayBlocked() {
		m.stream.held = time.Time{}
		return 0
	}
	if m.stream.held.IsZero() || m.stream.heldAt != in.Replayed {
		m.stream.heldAt, m.stream.held = in.Replayed, time.Now()
	}
	return time.Since(m.stream.held)
}

// DescribeStandby completes the status of a standby of this cluster's primary.
func (m *Manager) DescribeStandby(st datadir.State, in session.Info, out *model.Instance) {
	diverged := m.condition.Divergence()
	m.mu.Lock()
	if in.IsStreaming() || in.Replayed != m.stream.at {
		m.stream.at, m.stream.moved = in.Replayed, time.Now()
	}
	stuck := time.Since(m.stream.moved) > refollowAfter
	m.mu.Unlock()
	out.Role, out.Streaming = model.RoleReplica, in.IsStreaming()
	if in.Upstream {
		out.Following = st.From
	}
	if in.IsStreaming() {
		out.Lag = model.Bytes(max(in.Receiver.Latest, in.LSN) - in.Replayed)
	}
	out.Unapplied = in.HasUnappliedWAL()
	if in.Delayed && m.settings.ApplyDelay() == nil {
		out.Warnings = append(out.Warnings, "recovery_min_apply_delay delays this standby, but it can still "+
			"be promoted; reset that setting, or set applyDelay in nodeSettings instead")
	}
	out.Healthy = in.IsStreaming() && out.Initialised
	switch {
	case !out.Initialised:
		out.Reason, out.Role = "waiting to be initialized or cloned", ""
	case in.IsReplaying():
		// The final position is not known yet.
		out.Reason, out.History, out.Position = "the standby is replaying WAL", "", 0
		out.Work = cmp.Or(out.Work, &model.Work{What: postmaster.Replaying, Done: model.Bytes(in.Replayed)})
	case diverged != "":
		out.Diverged, out.Reason = true, diverged
	case in.Paused && in.Target != "":
		out.Healthy, out.Reason = false, "recovery is paused (recovery target: "+in.Target+
			"); check the data, then run `ferryman resume --authoritative NODE`"
	case st.Fenced:
		out.Reason = "the server is fenced and accepts no writes"
	case out.Following == "":
		out.Reason = "the standby has no replication source and has not been promoted"
	case m.hasWrongSource(st, in):
		out.Healthy, out.Following = false, in.Receiver.Address()
		out.Reason = "the standby is streaming from " + out.Following + " instead of " + st.From
	case in.Paused:
		out.Healthy, out.Reason = false, "WAL replay is paused; run pg_wal_replay_resume(), but first check that "+
			"no limit such as max_connections is lower than on the primary, or the "+
			"standby will shut down"
	case in.IsStalled():
		out.Reason = "replication from " + out.Following + " is stalled: connected, but no WAL arrives"
	case !in.IsStreaming():
		out.Reason = "the standby is not connected to " + out.Following
	}
	if m.keepsDelay(in) && out.Initialised && out.Following != "" && diverged == "" {
		out.Healthy, out.Reason = true, ""
		out.Warnings = append(out.Warnings, "this delayed standby is not streaming; it will connect to "+
			out.Following+" once it has replayed the WAL that it has")
	} else if stuck {
		out.Following = ""
	}
}

// hasWrongSource reports whether a standby streams from a server other than its assigned source.
// During a pause the operator chooses the source.
func (m *Manager) hasWrongSource(st datadir.State, in session.Info) bool {
	if !in.IsStreaming() || in.StreamsFrom(st.From) {
		return false
	}
	cluster, _ := dbhooks.ReadClusterInfo(m.cfg.Dir) // Tend reports an error
	return !cluster.Paused
}
