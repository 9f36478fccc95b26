package postgres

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
)

const (
	// queryTime bounds the queries of a Status whose caller allows more.
	queryTime = 5 * time.Second
	// scanTime bounds how long one status check reads WAL. The next check continues from there.
	scanTime = 100 * time.Millisecond
	// receiverAge is how long a WAL receiver without a process title must have existed to count as
	// streaming. One that the primary refuses exits at once.
	receiverAge = 3 * time.Second
)

// queryContext reserves part of ctx's time for finding out why a query did not return.
func queryContext(ctx context.Context) (context.Context, context.CancelFunc) {
	limit := queryTime
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)*6/10)
	}
	return context.WithTimeout(ctx, limit)
}

// isAlive reports whether a server that could not be queried is provably serving.
func (e *Engine) isAlive(ctx context.Context, p *process, cause error) bool {
	if p == nil || p.frozen() || p.phase() != "ready" {
		return false
	}
	return serverError(cause) != nil || e.ping(ctx) == nil
}

// describeFailure returns a single line that says why a session failed.
func describeFailure(err error) string {
	if timedOut(err) || hasCode(err, lockTimeout) {
		return "the agent's session is blocked or too slow; " +
			"check the host's load, and pg_locks for a lock on a system catalog"
	}
	return strings.Join(strings.Fields(err.Error()), " ")
}

var releaseOption = regexp.MustCompile(`"ferryman\.release=([^"]*)"`)

// startedRelease returns the name of the release from which the server was started, or "".
func (e *Engine) startedRelease() string {
	if m := releaseOption.FindStringSubmatch(e.dataFile("postmaster.opts")); m != nil {
		return m[1]
	}
	return ""
}

// lookWithoutSession describes a running server from its files, its processes and the last
// successful query.
func (e *Engine) lookWithoutSession(ctx context.Context, st state, p *process) (info, error) {
	c, err := readControl(p.data)
	if errors.Is(err, errUnknownControl) { // a live server must not be reported as hung
		return e.lastKnown(ctx, p), nil
	}
	if err != nil {
		return info{}, err
	}
	if c.state != inProduction && c.state != inReplica {
		return info{}, errors.New("the server is starting or stopping")
	}
	last := e.monitor.lastLook(p)
	in := info{
		Replica: c.state == inReplica, Upstream: st.upstream() != "", system: c.system,
		Version: last.Version, Number: last.Number, Since: last.Since, Sync: last.Sync,
	}
	if in.Version == "" {
		in.Version = cmp.Or(e.versionOf(ctx), e.major())
	}
	in.Release = e.startedRelease()
	if st.Sync.By {
		in.Sync = st.Sync.Names
	}
	in.timeline, in.at, in.drained = e.tail.advance(p, c)
	in.timeline, in.at = max(in.timeline, last.timeline), max(in.at, last.at)
	in.names = nameTimelines(p.data, in.timeline)
	for _, r := range last.Replicas {
		if syscall.Kill(r.PID, 0) == nil {
			in.Replicas = append(in.Replicas, r)
		}
	}
	if !in.Replica {
		return in, nil
	}
	in.Replayed = in.at
	if pid := e.tail.streamingReceiver(p, last); pid != 0 {
		host, port, _ := net.SplitHostPort(st.upstream())
		in.Receiver = &receiver{Status: "streaming", PID: pid, Host: host}
		in.Receiver.Port, _ = strconv.Atoi(port)
	}
	return in, nil
}

// lastKnown describes a running server from its processes and the last successful query alone.
func (e *Engine) lastKnown(ctx context.Context, p *process) info {
	in := e.monitor.lastLook(p)
	in.Replica, in.Receiver, in.Replicas = !p.isPrimary(), nil, nil
	in.Version = cmp.Or(in.Version, e.versionOf(ctx), e.major())
	return in
}

// walTail follows the end of the WAL of a running server, and the process that receives it.
type walTail struct {
	mu         sync.Mutex
	postmaster int
	timeline   uint32
	from, at   lsn // the part of the timeline that has been read

	receiver      int
	receiverSince time.Time
}

// advance reads WAL for at most scanTime. It returns the end of the last complete record that it
// has found, and whether that is the end of the WAL.
func (t *walTail) advance(p *process, c control) (timeline uint32, at lsn, complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.postmaster != p.Pid || t.at < c.checkpoint || t.timeline < c.timeline {
		t.postmaster, t.timeline, t.from, t.at = p.Pid, c.timeline, c.checkpoint, c.checkpoint
	}
	l, err := openWAL(filepath.Join(p.data, walDir))
	if err != nil {
		return t.timeline, t.at, false
	}
	defer l.Close()
	for began := time.Now(); time.Since(began) < scanTime; {
		if next, err := l.next(t.timeline, t.at); err == nil {
			t.at = next
			continue
		}
		newer, begins, err := l.newer(t.timeline, t.from, t.at)
		if err != nil || newer == 0 {
			return t.timeline, t.at, err == nil && t.at > t.from
		}
		if _, err := l.next(newer, begins); err != nil {
			return t.timeline, t.at, true
		}
		t.timeline, t.from, t.at = newer, begins, begins
	}
	return t.timeline, t.at, false
}

// streamingReceiver returns the process ID of a WAL receiver that is streaming, or zero.
func (t *walTail) streamingReceiver(p *process, last info) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	for pid, title := range p.titles("walreceiver") {
		if pid != t.receiver {
			t.receiver, t.receiverSince = pid, time.Now()
		}
		if last.streams() && last.Receiver.PID == pid || strings.HasPrefix(title, "streaming") ||
			p.title("startup") == "" && time.Since(t.receiverSince) >= receiverAge {
			return pid
		}
	}
	return 0
}
