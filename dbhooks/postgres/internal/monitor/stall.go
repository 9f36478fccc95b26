package monitor

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

const (
	// stallTime is how long the primary must be ahead of a receiver that makes no progress.
	stallTime = 10 * time.Second
	// timelineSwitchTime is how long a live receiver may be without its slot between two timelines.
	timelineSwitchTime = 2 * time.Second
	// MaxSilence is PostgreSQL's default wal_receiver_timeout, in seconds.
	MaxSilence = 60
)

// receiverPosition identifies a WAL receiver and the last message that it got.
type receiverPosition struct {
	pid   int
	at    wal.LSN
	heard time.Time
}

func receiverPositionOf(in session.Info) receiverPosition {
	return receiverPosition{in.Receiver.PID, in.Received, in.Receiver.Heard.Time}
}

// markStalled changes the status of a receiver that has outlived wal_receiver_timeout, or that Tend
// found stalled. PostgreSQL calls both "streaming".
func (m *Monitor) markStalled(in session.Info) {
	if !in.IsStreaming() {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	r := in.Receiver
	if m.stalled == receiverPositionOf(in) ||
		r.Timeout > 0 && r.Silence > r.Timeout+stallTime.Seconds() {
		r.Status = session.StalledStatus
	}
}

// stallSuspect is a receiver that should have received something since a certain time.
type stallSuspect struct {
	position receiverPosition
	since    time.Time
}

// NoteStall records whether the receiver is missing WAL, and reports whether it has stalled.
func (m *Monitor) NoteStall(in session.Info, missing bool) bool {
	suspect, now := &m.suspect, receiverPositionOf(in)
	if !missing {
		*suspect = stallSuspect{}
	} else if suspect.position != now {
		*suspect = stallSuspect{now, time.Now()}
	}
	stalled := missing && time.Since(suspect.since) >= stallTime
	if !stalled {
		now = receiverPosition{}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stalled = now
	return stalled
}

// CheckStream compares the standby with the primary, because a stalled stream looks like an idle
// one from the standby. It terminates a stalled receiver so that the server reconnects.
func (m *Monitor) CheckStream(ctx context.Context, in session.Info, primary *session.Client) error {
	row, err := primary.ReplicationCommand(ctx, "IDENTIFY_SYSTEM")
	if err != nil {
		return err
	}
	flushed, err := wal.ParseLSN(row[2])
	if err != nil {
		return err
	}
	missing := flushed > max(in.Received, in.LSN)
	dead, err := closeDeadSender(ctx, in, primary, missing)
	if stalled := m.NoteStall(in, missing); !stalled && !dead {
		return err
	}
	return errors.Join(err, fsutil.Ignore(syscall.Kill(in.Receiver.PID, syscall.SIGTERM), syscall.ESRCH))
}

// closeDeadSender reports whether the primary's side shows that the receiver's connection is dead,
// and then frees the slot. After a partition, TCP's backoff delays both sides for about as long
// again.
func closeDeadSender(ctx context.Context, in session.Info, primary *session.Client, missing bool) (bool, error) {
	r := in.Receiver
	if r.Slot == "" || r.Silence < timelineSwitchTime.Seconds() {
		return false, nil
	}
	var sender struct {
		PID     int
		Replied session.Instant // by this host's clock
	}
	err := primary.Query(ctx, `select json_build_object('pid', max(pid), 'replied', extract(epoch from max(reply_time)))
		from pg_stat_replication join pg_replication_slots on pid = active_pid
		where slot_name = `+session.Literal(r.Slot), &sender)
	if err != nil || sender.PID == 0 {
		return err == nil, err
	}
	unheard := in.ReplyInterval > 0 && !sender.Replied.IsZero() &&
		time.Since(sender.Replied.Time).Seconds() >= stallTime.Seconds()+in.ReplyInterval
	if !missing || !unheard || r.Silence < stallTime.Seconds() {
		return false, nil
	}
	return true, primary.Query(ctx, fmt.Sprintf("select pg_terminate_backend(%d)", sender.PID), nil)
}

// SuspectsStall reports whether the WAL receiver was missing WAL at the last check.
func (m *Monitor) SuspectsStall() bool { return m.suspect != stallSuspect{} }
