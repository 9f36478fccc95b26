package postgres

import (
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
	"ferryman/internal/proc"
)

// process is a server's postmaster.
type process struct {
	*os.Process
	data string
}

// alive reports whether the process is still running. If that is unknown, it returns true.
func (p *process) alive() bool {
	if p == nil {
		return false
	}
	ok, err := serves(p.Pid, p.data)
	return ok || err != nil
}

// serves reports whether pid is the postmaster for data. The kernel shows a working directory only
// to the same user and group, and the agent's unit has its own group. The command line, which
// everyone may read, is the fallback.
func serves(pid int, data string) (bool, error) {
	if dir, err := proc.Cwd(pid); err == nil {
		return dir == data && mayBeServer(pid, data), nil
	}
	args, err := proc.Cmdline(pid)
	if err != nil && !errors.Is(err, proc.ErrGone) && syscall.Kill(pid, 0) == nil {
		return false, fmt.Errorf("cannot inspect process %d, which is named in %s/postmaster.pid: /proc "+
			"hides it; check the hidepid mount option and ProtectProc in the agent's unit", pid, data)
	}
	if len(args) == 0 || !slices.Contains([]string{"postgres", "postmaster"}, filepath.Base(args[0])) {
		return false, nil
	}
	named := directory(args[1:])
	if named == data {
		return true, nil
	}
	if other, err := readPIDFile(named); named != "" && err == nil && other == pid {
		return false, nil // another server has reused the process ID
	}
	return false, fmt.Errorf("cannot determine whether process %d is the PostgreSQL server for data "+
		"directory %s; start the server with -D %[2]s, or run the agent with the "+
		"server's OS group", pid, data)
}

// mayBeServer reports whether a process that works in data could be its server. An operator's shell
// there can have the process ID that the server had before a reboot.
func mayBeServer(pid int, data string) bool {
	args := commandLine(pid)
	return len(args) == 0 || strings.HasPrefix(filepath.Base(args[0]), "post") ||
		directory(args[1:]) == data || attached(data) > 0
}

// cleanUpAfterCrash kills orphans and removes a stale postmaster.pid. PostgreSQL refuses to start
// while any process or thread of its user has the ID in that file, which is likely after a reboot.
func cleanUpAfterCrash(ctx context.Context, data string) error {
	data, err := filepath.EvalSymlinks(data)
	if err == nil {
		err = killOrphans(ctx, data)
	}
	if err != nil || attached(data) > 0 {
		return err
	}
	text, err := os.ReadFile(filepath.Join(data, "postmaster.pid"))
	var pid int // negative in single-user mode
	if _, garbled := fmt.Sscan(string(text), &pid); garbled != nil {
		return ignore(err, os.ErrNotExist)
	}
	if running, err := serves(max(pid, -pid), data); err != nil || running {
		return err
	}
	return removeFiles(data, "postmaster.pid")
}

// directory returns the data directory given by -D in a server's arguments, or "".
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

// readPIDFile returns the process ID in postmaster.pid, or zero if there is none.
func readPIDFile(data string) (int, error) {
	raw, err := os.ReadFile(filepath.Join(data, "postmaster.pid"))
	if err != nil {
		return 0, ignore(err, os.ErrNotExist)
	}
	first, _, _ := strings.Cut(string(raw), "\n")
	pid, err := strconv.Atoi(strings.TrimSpace(first))
	if err != nil || pid <= 1 {
		return 0, nil // incomplete file: the server died while starting
	}
	return pid, nil
}

// server returns the postmaster named in data's postmaster.pid, or nil if it is not running.
func server(data string) (*process, error) {
	data, err := filepath.EvalSymlinks(data)
	if err != nil {
		return nil, ignore(err, os.ErrNotExist)
	}
	pid, err := readPIDFile(data)
	if err != nil || pid == 0 {
		return nil, err
	}
	// The handle keeps referring to this process even if its ID is reused.
	found, err := os.FindProcess(pid)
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
func (p *process) isPrimary() bool { return p.phase() == "ready" && p.hasWALWriter() }

// children returns the process IDs of the postmaster's children.
func (p *process) children() []int { return childrenOf(p.Pid) }

// childrenOf returns the children of a process, or none if it has exited.
func childrenOf(parent int) []int {
	children, _ := proc.Children(parent)
	return children
}

// descendantsOf returns the descendants of a process, each before its own children.
func descendantsOf(parent int) (all []int) {
	for _, pid := range childrenOf(parent) {
		all = append(append(all, pid), descendantsOf(pid)...)
	}
	return all
}

func exited(pid int) bool {
	done, _ := proc.Exited(pid) // a hidden process may still be running
	return done
}

// commandLine returns the arguments of a process, or none if it has exited.
func commandLine(pid int) []string {
	args, _ := proc.Cmdline(pid)
	return args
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
		title := proc.Title(pid)
		at := clientTitle.FindStringIndex(title)
		return at == nil || strings.Contains(title[:at[0]], ": walsender ")
	})
}

// processes returns the processes on this host for which match is true.
func processes(match func(pid int) bool) []int {
	all, _ := proc.All() // none without /proc
	return slices.DeleteFunc(all, func(pid int) bool { return !match(pid) })
}

// titles returns the activity part of the title of each child process of a kind, by process ID.
func (p *process) titles(kind string) map[int]string {
	all := map[int]string{}
	for _, pid := range p.children() {
		if _, does, ok := strings.Cut(proc.Title(pid), ": "+kind+" "); ok {
			all[pid] = strings.TrimRight(does, " ")
		}
	}
	return all
}

// title is like titles for a kind that has a single process. It returns "" if there is none.
func (p *process) title(kind string) string {
	for _, does := range p.titles(kind) {
		return does
	}
	return ""
}

func (p *process) has(kind string) bool { return len(p.titles(kind)) > 0 }

// replays returns the recovery progress of a server that accepts no connections yet, based on the
// WAL segment being replayed. Before the first segment the server syncs all its files, which can
// take longer than the replay; the result then keeps changing as long as the disk responds.
func (p *process) replays() *ferryman.Work {
	w := &ferryman.Work{What: "is replaying WAL"}
	if p == nil {
		return w
	}
	for pid, does := range p.titles("startup") {
		var timeline, high, low uint64
		if n, _ := fmt.Sscanf(does[strings.LastIndex(does, " ")+1:], "%8X%8X%8X", &timeline, &high, &low); n == 3 {
			// This assumes 16 MB segments, but increases with any segment size.
			w.Done = ferryman.Bytes(high<<32 + low<<24)
		} else {
			w.What = fmt.Sprintf("is in recovery (%d I/O waits, CPU time %s)",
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
	stat, _ := proc.ReadStat(pid)
	return stat.CPU
}

// waited returns how often a process has blocked, or zero if it has exited.
func waited(pid int) uint64 {
	times, _ := proc.VoluntarySwitches(pid)
	return times
}

// stop requests a fast shutdown and waits until the server has exited.
func (p *process) stop(ctx context.Context) error {
	if p == nil {
		return nil
	}
	if err := p.Signal(p.stopSignal(ctx)); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("cannot stop the server (process %d): %w", p.Pid, err)
	}
	var stuck stragglers
	began := time.Now()
	return dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		stuck.dismiss(p)
		p.hurryBackends(time.Since(began))
		return !p.alive(), fmt.Sprintf("the server (process %d) has not exited yet", p.Pid), nil
	})
}

// killOrphans kills the processes that a killed postmaster has left. They could still acknowledge a
// commit, and they prevent a new server from starting.
func killOrphans(ctx context.Context, data string) error {
	data, err := filepath.EvalSymlinks(data)
	if err != nil {
		return ignore(err, os.ErrNotExist)
	}
	if p, err := server(data); err != nil || p != nil {
		return err
	}
	session := func(pid int) bool {
		dir, err := proc.Cwd(pid)
		return err == nil && dir == data && strings.HasPrefix(proc.Title(pid), "postgres: ")
	}
	return dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		left := processes(session)
		for _, pid := range left {
			if p, err := os.FindProcess(pid); err == nil && session(pid) {
				_ = p.Signal(syscall.SIGKILL) // it may have exited
			}
		}
		n := attached(data)
		return len(left) == 0 && n == 0,
			fmt.Sprintf("%d processes of the killed server have not exited yet: %v", max(n, len(left)), left), nil
	})
}

// attached returns the number of processes that are attached to the last server's shared memory,
// which is how PostgreSQL itself finds orphans. It includes processes that /proc hides.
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
	n, _ := proc.SharedMemoryUsers(int32(key), id) // zero if unknown
	return n
}
