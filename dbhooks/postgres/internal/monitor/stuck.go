package monitor

import (
	"sync"
	"time"

	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// recoveryProgress measures how long a standby that is not streaming has made no progress.
type recoveryProgress struct {
	mu    sync.Mutex
	pid   int
	at    uint64
	since time.Time
	first model.Bytes // the LSN at which the current replay was first seen
}

// ReplayedSoFar returns w with the amount of WAL replayed in place of the LSN, if it is a replay.
func (m *Monitor) ReplayedSoFar(w *model.Work) *model.Work {
	r := &m.recovery
	r.mu.Lock()
	defer r.mu.Unlock()
	if w == nil || w.What != postmaster.Replaying {
		r.first = 0
		return w
	}
	if r.first == 0 || w.Done < r.first {
		r.first = w.Done
	}
	return &model.Work{What: w.What, Done: w.Done - r.first}
}

// StalledFor returns how long the standby with postmaster pid has neither streamed nor advanced.
func (m *Monitor) StalledFor(pid int, in *model.Instance) time.Duration {
	r := &m.recovery
	at := in.Position
	if in.Work != nil {
		at = uint64(in.Work.Done)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if in.Streaming || pid != r.pid || at != r.at {
		r.pid, r.at, r.since = pid, at, time.Now()
	}
	return time.Since(r.since)
}

// DescribeWaitingStandby fills out from the disk for a standby that is waiting for its archive, or
// that accepts no sessions until a transaction with many subtransactions has finished.
func (m *Monitor) DescribeWaitingStandby(st datadir.State, p *postmaster.Process, out *model.Instance) {
	c, err := control.Read(p.Data)
	if err != nil || c.State != control.InArchiveRecovery {
		return
	}
	timeline, at, complete := m.tail.advance(p, c)
	if !complete {
		return
	}
	out.Role, out.PID, out.Position = model.RoleReplica, p.Pid, uint64(at)
	out.History = wal.NameTimelines(p.Data, timeline).History(c.System, timeline)
	if m.tail.streamingReceiver(p, session.Info{}) != 0 {
		out.Following = st.From
	}
}
