package monitor

import (
	"cmp"
	"context"
	"errors"
	"net"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/wal"
)

const (
	// scanTime bounds how long one status check reads WAL. The next check continues from there.
	scanTime = 100 * time.Millisecond
	// receiverAge is how long a WAL receiver without a process title must have existed to count as
	// streaming. One that the primary refuses exits at once.
	receiverAge = 3 * time.Second
)

// IsAlive reports whether a server that could not be queried is provably serving.
func (m *Monitor) IsAlive(ctx context.Context, p *postmaster.Process, cause error) bool {
	if p == nil || p.IsFrozen() || p.Phase() != "ready" {
		return false
	}
	return session.ServerError(cause) != nil || m.dialer.Ping(ctx) == nil
}

var releaseOption = regexp.MustCompile(`"ferryman\.release=([^"]*)"`)

// StartedRelease returns the name of the release from which the server was started, or "".
func (m *Monitor) StartedRelease() string {
	if match := releaseOption.FindStringSubmatch(m.data.ReadFile("postmaster.opts")); match != nil {
		return match[1]
	}
	return ""
}

// InfoWithoutSession describes a running server from its files, its processes and the last
// successful query.
func (m *Monitor) InfoWithoutSession(ctx context.Context, st datadir.State, p *postmaster.Process) (session.Info, error) {
	c, err := control.Read(p.Data)
	if errors.Is(err, control.ErrUnknownVersion) { // a live server must not be reported as hung
		return m.lastKnown(ctx, p), nil
	}
	if err != nil {
		return session.Info{}, err
	}
	if c.State != control.InProduction && c.State != control.InArchiveRecovery {
		return session.Info{}, errors.New("the server is starting or stopping")
	}
	last := m.LastInfo(p)
	in := session.Info{
		Replica: c.State == control.InArchiveRecovery, Upstream: st.Upstream() != "", System: c.System,
		Version: last.Version, Number: last.Number, Since: last.Since, Sync: last.Sync,
	}
	if in.Version == "" {
		in.Version = cmp.Or(m.programs.ServerVersion(ctx), m.data.Major())
	}
	in.Release = m.StartedRelease()
	if st.Sync.Managed {
		in.Sync = st.Sync.Names
	}
	in.Timeline, in.LSN, in.Drained = m.tail.advance(p, c)
	in.Timeline, in.LSN = max(in.Timeline, last.Timeline), max(in.LSN, last.LSN)
	in.Names = wal.NameTimelines(p.Data, in.Timeline)
	for _, r := range last.Replicas {
		if syscall.Kill(r.PID, 0) == nil {
			in.Replicas = append(in.Replicas, r)
		}
	}
	if !in.Replica {
		return in, nil
	}
	in.Replayed = in.LSN
	if pid := m.tail.streamingReceiver(p, last); pid != 0 {
		host, port, _ := net.SplitHostPort(st.Upstream())
		in.Receiver = &session.Receiver{Status: "streaming", PID: pid, Host: host}
		in.Receiver.Port, _ = strconv.Atoi(port)
	}
	return in, nil
}

// lastKnown describes a running server from its processes and the last successful query alone.
func (m *Monitor) lastKnown(ctx context.Context, p *postmaster.Process) session.Info {
	in := m.LastInfo(p)
	in.Replica, in.Receiver, in.Replicas = !p.IsPrimary(), nil, nil
	in.Version = cmp.Or(in.Version, m.programs.ServerVersion(ctx), m.data.Major())
	return in
}

// walTail follows the end of the WAL of a running server, and the process that receives it.
type walTail struct {
	mu         sync.Mutex
	postmaster int
	timeline   uint32
	from, at   wal.LSN // the part of the timeline that has been read

	receiver      int
	receiverSince time.Time
}

// advance reads WAL for at most scanTime. It returns the end of the last complete record that it
// has found, and whether that is the end of the WAL.
func (t *walTail) advance(p *postmaster.Process, c control.File) (timeline uint32, at wal.LSN, complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.postmaster != p.Pid || t.at < c.Checkpoint || t.timeline < c.Timeline {
		t.postmaster, t.timeline, t.from, t.at = p.Pid, c.Timeline, c.Checkpoint, c.Checkpoint
	}
	l, err := wal.Open(filepath.Join(p.Data, wal.DirName))
	if err != nil {
		return t.timeline, t.at, false
	}
	defer l.Close()
	for began := time.Now(); time.Since(began) < scanTime; {
		if next, err := l.Next(t.timeline, t.at); err == nil {
			t.at = next
			continue
		}
		newer, begins, err := l.ChildTimeline(t.timeline, t.from, t.at)
		if err != nil || newer == 0 {
			return t.timeline, t.at, err == nil && t.at > t.from
		}
		if _, err := l.Next(newer, begins); err != nil {
			return t.timeline, t.at, true
		}
		t.timeline, t.from, t.at = newer, begins, begins
	}
	return t.timeline, t.at, false
}

// streamingReceiver returns the process ID of a WAL receiver that is streaming, or zero.
func (t *walTail) streamingReceiver(p *postmaster.Process, last session.Info) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	for pid, title := range p.Titles("walreceiver") {
		if pid != t.receiver {
			t.receiver, t.receiverSince = pid, time.Now()
		}
		if last.IsStreaming() && last.Receiver.PID == pid || strings.HasPrefix(title, "streaming") ||
			p.Title("startup") == "" && time.Since(t.receiverSince) >= receiverAge {
			return pid
		}
	}
	return 0
}
