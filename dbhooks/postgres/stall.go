package postgres

import (
	"context"
	"syscall"
	"time"
)

const (
	// stalledStatus replaces the status of a WAL receiver that is connected and receives nothing.
	stalledStatus = "stalled"
	// stallTime is how long the primary must be ahead of a receiver that makes no progress.
	stallTime = 10 * time.Second
	// maxSilence is PostgreSQL's default wal_receiver_timeout, in seconds.
	maxSilence = 60
)

// receiverPosition identifies a WAL receiver and the last message that it got.
type receiverPosition struct {
	pid   int
	at    lsn
	heard time.Time
}

func (in info) receiverPosition() receiverPosition {
	return receiverPosition{in.Receiver.PID, in.Received, in.Receiver.Heard.Time}
}

func (in info) stalled() bool { return in.Receiver != nil && in.Receiver.Status == stalledStatus }

// markStalled changes the status of a receiver that has outlived wal_receiver_timeout, or that Tend
// found stalled. PostgreSQL calls both "streaming".
func (e *Engine) markStalled(in info) {
	if !in.streams() {
		return
	}
	e.monitor.mu.Lock()
	defer e.monitor.mu.Unlock()
	r := in.Receiver
	if e.monitor.stalled == in.receiverPosition() ||
		r.Timeout > 0 && r.Silence > r.Timeout+stallTime.Seconds() {
		r.Status = stalledStatus
	}
}

// stallSuspect is a receiver that should have received something since a certain time.
type stallSuspect struct {
	position receiverPosition
	since    time.Time
}

// noteStall records whether the receiver is missing WAL, and reports whether it has stalled.
func (e *Engine) noteStall(in info, missing bool) bool {
	suspect, now := &e.upkeep.suspect, in.receiverPosition()
	if !missing {
		*suspect = stallSuspect{}
	} else if suspect.position != now {
		*suspect = stallSuspect{now, time.Now()}
	}
	stalled := missing && time.Since(suspect.since) >= stallTime
	if !stalled {
		now = receiverPosition{}
	}
	e.monitor.mu.Lock()
	defer e.monitor.mu.Unlock()
	e.monitor.stalled = now
	return stalled
}

// checkStream compares the standby with the primary, because a stalled stream looks like an idle
// one from the standby. It terminates a stalled receiver so that the server reconnects.
func (e *Engine) checkStream(ctx context.Context, in info, primary *client) error {
	row, err := primary.row(ctx, "IDENTIFY_SYSTEM")
	if err != nil {
		return err
	}
	flushed, err := parseLSN(row[2])
	if err != nil || !e.noteStall(in, flushed > max(in.Received, in.at)) {
		return err
	}
	return ignore(syscall.Kill(in.Receiver.PID, syscall.SIGTERM), syscall.ESRCH)
}
