package postgres

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

// process is the first one of a server.
type process struct {
	*os.Process
	data string
}

// alive tells whether it still runs. One of which that cannot be told may.
func (p *process) alive() bool {
	if p == nil {
		return false
	}
	ok, err := serves(p.Pid, p.data)
	return ok || err != nil
}

// serves tells whether a process is the first one of the server that runs with the data. The
// kernel shows where a process works to those alone who share its user and its group, and the unit
// of the agent has a group of its own. Then the command line has to tell: all may read that.
func serves(pid int, data string) (bool, error) {
	if dir, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid)); err == nil {
		return dir == data, nil
	}
	line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	words := strings.Split(string(line), "\x00")
	program := filepath.Base(words[0])
	switch {
	case err != nil && syscall.Kill(pid, 0) == nil:
		return false, fmt.Errorf("what process %d is cannot be told, which %s/postmaster.pid names: /proc hides it (hidepid, or ProtectProc in the unit)", pid, data)
	case err != nil || program != "postgres" && program != "postmaster": // of one that has ended it is empty
		return false, nil
	}
	named := directory(words[1:])
	if named == data {
		return true, nil
	}
	if other, err := noted(named); named != "" && err == nil && other == pid {
		return false, nil // it has the number that the server here had before it
	}
	return false, fmt.Errorf("whether process %d is the server of %s cannot be told: start it with -D %s, or have the agent run with its group", pid, data, data)
}

// directory is that of the data by the arguments of a server; empty where they do not name it.
func directory(args []string) string {
	for i, word := range args {
		dir, ok := strings.CutPrefix(word, "-D")
		if ok && dir == "" && i+1 < len(args) {
			dir = args[i+1]
		}
		if real, err := filepath.EvalSymlinks(dir); ok && err == nil {
			return real
		}
	}
	return ""
}

// noted is the process that a server's data name as its first one; zero where they name none.
func noted(data string) (int, error) {
	raw, err := os.ReadFile(filepath.Join(data, "postmaster.pid"))
	if err != nil {
		return 0, ignore(err, os.ErrNotExist)
	}
	first, _, _ := strings.Cut(string(raw), "\n")
	pid, err := strconv.Atoi(strings.TrimSpace(first))
	if err != nil || pid <= 1 {
		return 0, nil // it was not written whole: a server that ended as it began
	}
	return pid, nil
}

// server is the first process of the server that runs with the data, as it notes itself; nil where
// there is none.
func server(data string) (*process, error) {
	data, err := filepath.EvalSymlinks(data)
	if err != nil {
		return nil, ignore(err, os.ErrNotExist)
	}
	pid, err := noted(data)
	if err != nil || pid == 0 {
		return nil, err
	}
	found, err := os.FindProcess(pid) // from here on it is this one, and no other of the same number
	if err != nil {
		return nil, nil
	}
	if ok, err := serves(pid, data); err != nil || !ok {
		return nil, err
	}
	return &process{found, data}, nil
}

func ignore(err, what error) error {
	if errors.Is(err, what) {
		return nil
	}
	return err
}

// stops reports whether the server is shutting down.
func (p *process) stops() bool { return p.phase() == "stopping" }

// phase returns the status line of postmaster.pid: starting, ready, stopping, or none yet.
func (p *process) phase() string {
	raw, _ := os.ReadFile(filepath.Join(p.data, "postmaster.pid")) // gone once it has exited
	if lines := strings.Split(string(raw), "\n"); len(lines) > 7 {
		return strings.TrimSpace(lines[7])
	}
	return ""
}

// isPrimary reports whether the server has finished recovery: only then is there a WAL writer.
func (p *process) isPrimary() bool { return p.phase() == "ready" && p.has("walwriter") }

// children are the processes that it has started.
func (p *process) children() []int { return childrenOf(p.Pid) }

// childrenOf returns the children of a single-threaded process.
func childrenOf(parent int) (all []int) {
	list, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", parent))
	if err != nil { // not every kernel has that file
		return processes(func(pid int) bool {
			fields := statFields(pid)
			return len(fields) > 1 && fields[1] == strconv.Itoa(parent)
		})
	}
	for word := range strings.FieldsSeq(string(list)) {
		if pid, err := strconv.Atoi(word); err == nil {
			all = append(all, pid)
		}
	}
	return all
}

// descendantsOf returns the descendants of a process, each before its own children.
func descendantsOf(parent int) (all []int) {
	for _, pid := range childrenOf(parent) {
		all = append(append(all, pid), descendantsOf(pid)...)
	}
	return all
}

// statFields returns the fields of /proc/PID/stat from the state on; none if the process is gone.
func statFields(pid int) []string {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	// The name before them is in parentheses and may contain anything.
	return strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
}

func exited(pid int) bool {
	fields := statFields(pid)
	return len(fields) == 0 || fields[0] == "Z" || fields[0] == "X"
}

// commandLine returns the arguments of a process, or one empty string if it has exited.
func commandLine(pid int) []string {
	line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return strings.Split(string(line), "\x00")
}

func (p *process) signalChildren(kind string, sig syscall.Signal) {
	for pid := range p.titles(kind) {
		_ = syscall.Kill(pid, sig) // it may have exited
	}
}

// clientTitle matches the client's address in the part of a title that is set even when
// update_process_title is off.
var clientTitle = regexp.MustCompile(` (\[local\]|\S+\(\d+\))( |$)`)

// clientBackends returns the processes that serve SQL clients.
func (p *process) clientBackends() []int {
	return slices.DeleteFunc(p.children(), func(pid int) bool {
		title := commandLine(pid)[0]
		at := clientTitle.FindStringIndex(title)
		return at == nil || strings.Contains(title[:at[0]], ": walsender ")
	})
}

// processes are those of this host for which is says yes.
func processes(is func(pid int) bool) []int {
	dirs, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		return nil
	}
	var all []int
	for _, dir := range dirs {
		if pid, err := strconv.Atoi(filepath.Base(dir)); err == nil && is(pid) {
			all = append(all, pid)
		}
	}
	return all
}

// titles are what the server's processes of a kind say that they do.
func (p *process) titles(kind string) map[int]string {
	all := map[int]string{}
	for _, pid := range p.children() {
		title, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if _, does, ok := strings.Cut(string(title), ": "+kind+" "); err == nil && ok {
			all[pid] = strings.TrimRight(does, "\x00 ")
		}
	}
	return all
}

// title is that of a kind of which there is one process; empty where there is none.
func (p *process) title(kind string) string {
	for _, does := range p.titles(kind) {
		return does
	}
	return ""
}

func (p *process) has(kind string) bool { return len(p.titles(kind)) > 0 }

// replays is how far a server that lets in nobody yet has replayed its log, by the file that it is
// at. Before the first one it syncs all its files, which can take longer than the replay: that
// moves for as long as the disk answers.
func (p *process) replays() *ferryman.Work {
	w := &ferryman.Work{What: "replays its log"}
	if p == nil {
		return w
	}
	for pid, does := range p.titles("startup") {
		var timeline, high, low uint64
		if n, _ := fmt.Sscanf(does[strings.LastIndex(does, " ")+1:], "%8X%8X%8X", &timeline, &high, &low); n == 3 {
			w.Done = ferryman.Bytes(high<<32 + low<<24) // as long as files are of 16 MB; it moves in any case
		} else {
			w.What = fmt.Sprintf("recovers, and has waited for its disk %d times (CPU time %s)",
				waited(pid), cpuTime(pid))
		}
	}
	if !hasAny(p.data, signalName) { // crash recovery ends with a checkpoint, which can take long
		for pid := range p.titles("checkpointer") {
			w.Done += ferryman.Bytes(waited(pid))
		}
	}
	return w
}

// replayProgress returns a value that changes while recovery advances. With update_process_title
// off, the CPU time of the startup process stands in for the current segment.
func (p *process) replayProgress() uint64 {
	for pid, title := range p.titles("startup") {
		if title == "" {
			return uint64(cpuTime(pid) / (100 * time.Millisecond)) // coarse, to ignore idle retries
		}
	}
	return uint64(p.replays().Done >> 20)
}

// cpuTime returns the user and system time of a process, or zero if it has exited.
func cpuTime(pid int) time.Duration {
	const tick = 10 * time.Millisecond // USER_HZ
	fields := statFields(pid)
	if len(fields) < 13 {
		return 0
	}
	user, _ := strconv.Atoi(fields[11])
	system, _ := strconv.Atoi(fields[12])
	return time.Duration(user+system) * tick
}

// waited is how often a process has gone to sleep. Unlike what it has read, everybody may see that.
func waited(pid int) (times uint64) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)) // of one that has ended it is zero
	_, count, _ := strings.Cut(string(status), "\nvoluntary_ctxt_switches:")
	_, _ = fmt.Sscan(count, &times)
	return times
}

// stop asks a server to end in good order, and returns once no process of it is left.
func (p *process) stop(ctx context.Context) error {
	if p == nil {
		return nil
	}
	if err := p.Signal(syscall.SIGINT); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("end the server (process %d): %w", p.Pid, err)
	}
	var stuck stragglers
	began := time.Now()
	return dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		stuck.dismiss(p)
		p.hurryBackends(time.Since(began))
		return !p.alive(), fmt.Sprintf("the server (process %d) has not ended yet", p.Pid), nil
	})
}

// bury ends what a server has left behind that was killed. Its sessions go on by themselves until
// they notice, and may acknowledge a write yet; and no other server starts beside them.
func bury(ctx context.Context, data string) error {
	data, err := filepath.EvalSymlinks(data)
	if err != nil {
		return ignore(err, os.ErrNotExist)
	}
	if p, err := server(data); err != nil || p != nil {
		return err
	}
	session := func(pid int) bool {
		dir, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid))
		if err != nil || dir != data {
			return false
		}
		title, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		return err == nil && strings.HasPrefix(string(title), "postgres: ")
	}
	return dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		left := processes(session)
		for _, pid := range left {
			if p, err := os.FindProcess(pid); err == nil && session(pid) {
				_ = p.Signal(syscall.SIGKILL) // it may have ended meanwhile
			}
		}
		n := attached(data)
		return len(left) == 0 && n == 0, fmt.Sprintf("%d processes of a server that was killed have not ended: %v", max(n, len(left)), left), nil
	})
}

// attached is how many processes use the memory that the last server of the data made for its own,
// by which PostgreSQL itself finds those that were left behind. It counts also those into which
// this process may not look.
func attached(data string) int {
	raw, err := os.ReadFile(filepath.Join(data, "postmaster.pid"))
	lines := strings.Split(string(raw), "\n")
	if err != nil || len(lines) < 7 {
		return 0
	}
	var key, id uint64
	if n, _ := fmt.Sscan(lines[6], &key, &id); n != 2 {
		return 0
	}
	segments, err := os.ReadFile("/proc/sysvipc/shm")
	if err != nil {
		return 0
	}
	for line := range strings.Lines(string(segments)) {
		// key, shmid, perms, size, cpid, lpid, nattch
		if f := strings.Fields(line); len(f) > 6 && f[0] == strconv.Itoa(int(int32(key))) && f[1] == strconv.FormatUint(id, 10) {
			n, _ := strconv.Atoi(f[6])
			return n
		}
	}
	return 0
}
