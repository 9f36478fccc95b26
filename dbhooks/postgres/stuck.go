package postgres

import (
	"cmp"
	"context"
	"sync"
	"time"

	"ferryman"
)

const (
	// waitingAfter is how long a standby's recovery must make no progress until the standby is
	// described from its disk.
	waitingAfter = 2 * time.Second
	// damagedAfter is how long it must make no progress until its files are checked.
	damagedAfter = 10 * time.Second
)

// recoveryProgress measures how long a standby that is not streaming has made no progress.
type recoveryProgress struct {
	mu    sync.Mutex
	pid   int
	at    uint64
	since time.Time
}

func (r *recoveryProgress) stalledFor(pid int, in *ferryman.Instance) time.Duration {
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

// describeStuck adds what the planner needs to repair or promote a server that is down or whose
// recovery is stuck: its position, and whether its data are the cause.
func (e *Engine) describeStuck(ctx context.Context, st state, p *process, data string, out *ferryman.Instance) {
	stalled := damagedAfter
	if p != nil {
		stalled = e.recovery.stalledFor(p.Pid, out)
	}
	if out.Writable || out.Streaming || out.Healthy {
		return
	}
	out.LastError = e.lastLoggedError(data)
	standby := out.Version != "" && out.Initialised
	if down := p == nil && !out.Running; !down && !standby || e.working(data) != nil {
		return
	}
	if !out.Running && p == nil && out.Initialised && st.Epoch > 0 {
		// With an invalid configuration, the unit fails before PostgreSQL can log anything.
		checkCtx, cancel := queryContext(ctx)
		defer cancel()
		out.LastError = cmp.Or(e.startProblem(checkCtx, data), out.LastError)
	}
	if p != nil && out.History == "" && stalled >= waitingAfter && diskIsCurrent(st, p) {
		e.describeWaitingStandby(st, p, out)
	}
	e.mu.Lock()
	why := e.diverged
	e.mu.Unlock()
	if why == "" && stalled >= damagedAfter && (p == nil || diskIsCurrent(st, p)) {
		why = e.dataDamage(ctx, st, data)
	}
	if why != "" {
		out.Diverged, out.Reason = true, why
	}
}

// describeWaitingStandby is for a standby that waits for its archive, or that cannot accept
// sessions until a transaction with many subtransactions has finished.
func (e *Engine) describeWaitingStandby(st state, p *process, out *ferryman.Instance) {
	c, err := readControl(p.data)
	if err != nil || c.state != inReplica {
		return
	}
	timeline, at, complete := e.tail.advance(p, c)
	if !complete {
		return
	}
	out.Role, out.PID, out.Position = ferryman.RoleReplica, p.Pid, uint64(at)
	out.History = nameTimelines(p.data, timeline).history(c.system, timeline)
	if e.tail.streamingReceiver(p, info{}) != 0 {
		out.Following = st.From
	}
}
