package postgres

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/internal/proc"
)

// A fast shutdown waits indefinitely for two things: for each WAL receiver to receive and confirm
// all WAL, and for the archiver to clear its backlog.

// stuckFor is how long a WAL sender may hold up a shutdown while it sends nothing.
const stuckFor = 2 * time.Second

// stragglers are the WAL senders that a shutdown is waiting for, by process ID.
type stragglers map[int]straggler

type straggler struct {
	senderProgress
	since time.Time
}

// senderProgress is what can be seen of a WAL sender without a session.
type senderProgress struct {
	sent    lsn    // zero for a logical sender, and with update_process_title off
	logical bool   // false with update_process_title off
	queued  uint64 // bytes in its socket that the receiver has not taken
}

// next returns the stragglers updated with the senders' current progress. Before the shutdown
// checkpoint the server waits for logical senders and for those with a full socket buffer. After
// the checkpoint it waits for all senders.
func (old stragglers) next(senders map[int]senderProgress, checkpointed bool, now time.Time) stragglers {
	var furthest lsn
	for _, s := range senders {
		furthest = max(furthest, s.sent)
	}
	all := stragglers{}
	for pid, s := range senders {
		if s == (senderProgress{sent: furthest}) && !checkpointed {
			continue
		}
		if s.logical { // its keepalive messages are no progress
			s.queued = 0
		}
		all[pid] = straggler{s, now}
		if known, ok := old[pid]; ok && known.senderProgress == s {
			all[pid] = known
		}
	}
	return all
}

// dismiss terminates the stuck WAL senders of a server that is shutting down. It must be called
// repeatedly. No data is lost, because a switchover candidate must prove that it has all the WAL.
func (s *stragglers) dismiss(p *process) {
	c, err := readControl(p.data)
	if err != nil || !p.stops() {
		*s = nil
		return
	}
	if c.clean() {
		p.dismissLatecomers()
	}
	if c.state == inCrashRecovery && !p.has("startup") { // see stopSignal
		_ = p.Signal(syscall.SIGQUIT) // it may have exited
	}
	*s = s.next(p.senders(), c.clean(), time.Now())
	for pid, sender := range *s {
		if time.Since(sender.since) >= stuckFor {
			_ = syscall.Kill(pid, syscall.SIGTERM) // it may have exited
		}
	}
}

// stopSignal returns the signal for a fast shutdown, or for an immediate one if a primary is
// recovering from the crash of a child. A fast shutdown would then write no checkpoint either, and
// the postmaster would wait for its idle checkpointer indefinitely.
func (p *process) stopSignal(ctx context.Context) syscall.Signal {
	// A healthy primary can also seem to lack its WAL writer, but only for a moment.
	const confirmAfter = 500 * time.Millisecond
	began, signal := time.Now(), syscall.SIGINT
	_ = dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		confirmed := time.Since(began) > confirmAfter
		crashed := p.phase() == "ready" && ranAsPrimary(p.data) && !p.hasWALWriter() && p.alive()
		if crashed && confirmed {
			signal = syscall.SIGQUIT
		}
		return !crashed || confirmed, "", nil
	})
	return signal
}

// hasWALWriter returns at the first match, so that many clients do not delay a fence.
func (p *process) hasWALWriter() bool {
	return slices.ContainsFunc(p.children(), func(pid int) bool {
		return strings.Contains(proc.Title(pid), ": walwriter ")
	})
}

// dismissLatecomers terminates the processes of clients that connected during a shutdown and have
// not sent their startup packet. The postmaster waits for them, but never signals them. They still
// have its command line as their title.
func (p *process) dismissLatecomers() {
	own := commandLine(p.Pid)
	for _, pid := range p.children() {
		if len(own) > 0 && slices.Equal(commandLine(pid), own) {
			_ = syscall.Kill(pid, syscall.SIGTERM) // it may have exited
		}
	}
}

// killBackendsAfter is how long a client backend may ignore a fast shutdown.
const killBackendsAfter = 5 * time.Second

// hurryBackends deals with client backends that are still there some time into a fast shutdown. It
// first wakes them and kills the programs that they wait for. Killing a backend is the last resort:
// the server then exits without a checkpoint, which loses no commit but requires crash recovery.
func (p *process) hurryBackends(elapsed time.Duration) {
	if elapsed < stuckFor || !p.stops() {
		return
	}
	for _, pid := range p.clientBackends() {
		victims := descendantsOf(pid)
		if elapsed >= killBackendsAfter {
			victims = append(victims, pid)
		}
		_ = syscall.Kill(pid, syscall.SIGCONT) // any of them may have exited meanwhile
		for _, victim := range victims {
			_ = syscall.Kill(victim, syscall.SIGKILL)
		}
	}
}

// senders returns the progress of each WAL sender, by process ID.
func (p *process) senders() map[int]senderProgress {
	titles := p.titles("walsender")
	if len(titles) == 0 {
		return nil
	}
	queues, _ := proc.SendQueues(p.Pid) // without them, only the titles show progress
	all := map[int]senderProgress{}
	for pid, title := range titles {
		activity := title[strings.LastIndexByte(title, ' ')+1:]
		s := senderProgress{logical: activity == "START_REPLICATION"}
		s.sent, _ = parseLSN(activity)
		for peer, queued := range queues {
			if isClientOf(title, peer) {
				s.queued += queued
			}
		}
		all[pid] = s
	}
	return all
}

// isClientOf reports whether a process title names peer as its client. With log_hostname, only the
// port can be compared.
func isClientOf(title string, peer netip.AddrPort) bool {
	before, _, found := strings.Cut(title, fmt.Sprintf("(%d)", peer.Port()))
	host, err := netip.ParseAddr(before[strings.LastIndexByte(before, ' ')+1:])
	return found && (err != nil || host.Unmap().WithZone("") == peer.Addr())
}

// lingers reports whether the server has written its shutdown checkpoint but has not exited.
func (p *process) lingers() bool {
	if p == nil || !p.stops() {
		return false
	}
	c, err := readControl(p.data)
	return err == nil && c.clean()
}

// slowArchiver is how long archiving may outlast a shutdown before the operator is given advice.
const slowArchiver = 15 * time.Second

// archives returns a message if the archiver's backlog keeps a shut-down server from exiting, or
// "". The agent waits for that backlog, because the next primary may not have all of it.
func (p *process) archives() string {
	if !p.lingers() || !p.has("archiver") {
		return ""
	}
	const archiving = "the server has shut down but is still archiving its remaining WAL"
	if c, err := readControl(p.data); err == nil && time.Since(c.changed) < slowArchiver {
		return archiving
	}
	return fmt.Sprintf("%s; check archive_command, or leave that WAL to the next primary with "+
		"`kill -QUIT %d`; any segments that it lacks will be a gap in the WAL archive", archiving, p.Pid)
}

// archiverGrace is how long a former primary may go on archiving although commits wait for it.
const archiverGrace = 3 * time.Second

// abandonBacklog ends a former primary that is still archiving, if commits are blocked until it
// returns as a standby. The new primary should archive the segments that it has; the others are
// preserved here. Until they are found in the archive, this node reports them as a possible gap.
func (e *Engine) abandonBacklog(ctx context.Context, p *process) error {
	c, err := readControl(p.data)
	if err != nil || c.state != shutDown || time.Since(c.changed) < archiverGrace || !p.has("archiver") {
		return err
	}
	cluster, err := dbhooks.ReadClusterInfo(e.cfg.Dir)
	if err != nil {
		return err
	}
	backlog := archiveQueue{server: p}.queuedBefore(c.timeline + 1)
	ctx, cancel := context.WithTimeout(ctx, queryTime)
	defer cancel()
	var inherited atomic.Pointer[[]string] // the new primary's WAL files
	if !e.anyMember(ctx, cluster, false, func(member *source) bool {
		in, err := member.look(ctx)
		if err != nil || in.Replica || in.system != c.system || !in.commitsAwait(e.cfg.Address) {
			return false
		}
		var has []string
		if member.ask(ctx, "select json_agg(name) from pg_ls_waldir()", &has) != nil {
			return false
		}
		inherited.Store(&has)
		return true
	}) {
		return nil
	}
	onlyHere := slices.DeleteFunc(slices.Clone(backlog), func(s string) bool { return slices.Contains(*inherited.Load(), s) })
	if err := e.preserveSegments(p, onlyHere); err != nil {
		return fmt.Errorf("commits are waiting for this node, which has the only copy of %d unarchived "+
			"WAL segments and cannot save them: %w; free some space, or accept a gap in the WAL archive "+
			"with `kill -QUIT %d`", len(onlyHere), err, p.Pid)
	}
	return errors.Join(e.addGap(backlog), p.quit())
}

// preserveSegments copies segments out of pg_wal, unless that would fill the disk.
func (e *Engine) preserveSegments(p *process, segments []string) error {
	if len(segments) == 0 {
		return nil
	}
	need := sizeOf(filepath.Join(p.data, walDir, segments[0])) * ferryman.Bytes(len(segments))
	if d := disk(e.cfg.Dir); d != nil && d.Free-need < e.reserve(d.Size) {
		return fmt.Errorf("%s has too little free space", e.cfg.Dir)
	}
	for _, segment := range segments {
		if err := (archiveQueue{Engine: e, server: p}).preserve(segment); err != nil {
			return err
		}
	}
	return nil
}

// quit terminates a server that lingers after its shutdown checkpoint. Its archive backlog is kept,
// and is archived once the server is a primary again.
func (p *process) quit() error {
	if !p.lingers() {
		return nil
	}
	p.dismissLatecomers()
	if err := p.Signal(syscall.SIGQUIT); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("cannot terminate the postmaster (process %d) after its shutdown checkpoint: %w", p.Pid, err)
	}
	return nil
}
