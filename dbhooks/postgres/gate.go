package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"ferryman"
	"ferryman/dbhooks"
)

// gatePrefix, followed by a process ID, names the FIFO in Config.Dir on which a gate waits.
const gatePrefix = ".ferryman-gate."

// gateScript waits for one line on a FIFO of its own and then becomes the server, with the words of
// that line as further arguments. The permission to start exists only in the pipe's buffer, so no
// other process can use it. The FIFO gets its final name once it has a reader. The server starts in
// the data directory, its third word, where the interlock looks for the exemption.
const gateScript = `trap 'exit 0' INT TERM; trap '' HUP
rm -f ` + gatePrefix + `*; fifo=` + gatePrefix + `
mkfifo -m 600 ${fifo}new && exec 3<>${fifo}new && mv ${fifo}new $fifo$$ || exit
echo 'ferryman: PostgreSQL last ran as the primary; waiting for the cluster to assign its role' >&2
read -r options <&3 && cd "$3" && exec "$@" $options 3<&-`

// gated returns a command line that runs args once an operation releases it.
func gated(args []string) []string {
	return append([]string{shell, "-c", gateScript, "ferryman-gate"}, args...)
}

// gate is the unit's process from its start until it has become a postmaster.
type gate struct {
	*os.Process
	fifo, data string
}

// findGate returns the gate for data, or nil if there is none.
func (e *Engine) findGate(data string) *gate {
	for _, name := range entries(e.cfg.Dir) {
		number, ok := strings.CutPrefix(name, gatePrefix)
		pid, err := strconv.Atoi(number)
		if !ok || err != nil {
			continue
		}
		found, err := os.FindProcess(pid)
		if err != nil {
			continue
		}
		g := &gate{found, filepath.Join(e.cfg.Dir, name), data}
		if g.pending() {
			return g
		}
		_ = found.Release() // only frees the handle
	}
	return nil
}

// pending reports whether the process is alive and has not yet written postmaster.pid.
func (g *gate) pending() bool {
	args := commandLine(g.Pid)
	if !slices.Contains(args, g.data) { // it has exited, or the ID has been reused
		return false
	}
	pid, _ := readPIDFile(g.data)
	return pid != g.Pid || args[0] == shell
}

// connect opens the FIFO. It fails once the gate has been released or has exited.
func (g *gate) connect() (*os.File, error) {
	return os.OpenFile(g.fifo, os.O_WRONLY|syscall.O_NONBLOCK, 0)
}

// waiting reports whether the gate has not been released.
func (g *gate) waiting() bool {
	pipe, err := g.connect()
	return err == nil && pipe.Close() == nil
}

// release starts the server and returns its postmaster. Values must not contain spaces.
func (g *gate) release(ctx context.Context, options []setting) (*process, error) {
	if pipe, err := g.connect(); err == nil {
		// The handle refers to one process, whereas the FIFO's name could be reused.
		if err = g.Signal(syscall.Signal(0)); err == nil {
			_, err = fmt.Fprintln(pipe, strings.Join(asArguments(options), " "))
		}
		if err = errors.Join(err, pipe.Close()); err != nil {
			return nil, errors.Join(dbhooks.ErrGone, err)
		}
	}
	p := &process{g.Process, g.data}
	err := dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		if exited(g.Pid) {
			return false, "", errExited
		}
		pid, err := readPIDFile(g.data)
		return pid == g.Pid && p.alive(), "PostgreSQL has not written postmaster.pid yet", err
	})
	if err != nil {
		return nil, err
	}
	return p, ignore(os.Remove(g.fifo), fs.ErrNotExist)
}

var errExited = fmt.Errorf("PostgreSQL exited; see the server log (%w)", dbhooks.ErrGone)

// releaseAsStandby starts the server in standby mode. The caller must call allowFetch later.
func (e *Engine) releaseAsStandby(ctx context.Context, g *gate) (*process, error) {
	limits, err := e.short(ctx, g.data)
	if err == nil {
		err = e.prepareStandby(g.data)
	}
	if err != nil {
		return nil, err
	}
	e.restrictFetch(&process{g.Process, g.data}, fetchNothing) // a primary has all of its WAL
	return g.release(ctx, limits)
}

// refuseRestoredData stops the gate and fails if a backup was restored while it waited. It must
// precede any change of the configuration, which would remove the operator's recovery target.
func (e *Engine) refuseRestoredData(ctx context.Context, g *gate) error {
	err := e.refuseRecoveryTarget(g.data)
	if err == nil && hasAny(g.data, recoverySignal, backupLabelName) {
		err = errors.New("the data directory was replaced after PostgreSQL's systemd unit had started")
	}
	if err != nil {
		return errors.Join(err, e.stopGate(ctx))
	}
	return nil
}

// stopGate makes a gate exit. One that was just released may have become a postmaster instead.
func (e *Engine) stopGate(ctx context.Context) error {
	data, err := e.data(ctx)
	if err != nil {
		return err
	}
	g := e.findGate(data)
	if g == nil {
		return nil
	}
	return dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		// Repeated, because a signal that the shell receives just before exec is lost.
		err := ignore(g.Signal(syscall.SIGINT), os.ErrProcessDone)
		p, _ := server(data)
		done := exited(g.Pid) || p != nil && p.Pid == g.Pid
		return done, fmt.Sprintf("the PostgreSQL unit's process (PID %d) has not exited yet", g.Pid), err
	})
}

// gateStatus completes out and returns true if the unit's process is a gate.
func (e *Engine) gateStatus(ctx context.Context, p *process, data string, out *ferryman.Instance) bool {
	if p != nil {
		return false
	}
	g := e.findGate(data)
	if g == nil {
		return false
	}
	out.Running, out.PID, out.Reason = true, g.Pid, "PostgreSQL is starting"
	// Leave Version empty, because a released gate may be about to accept writes.
	if !g.waiting() {
		return true
	}
	for _, arg := range commandLine(g.Pid) {
		if release, ok := strings.CutPrefix(arg, releaseSetting+"="); ok {
			out.Version = release
		}
	}
	out.Version, out.Role = cmp.Or(out.Version, e.versionOf(ctx)), ferryman.RoleReplica
	out.Reason = "the server last ran as the primary and is waiting for the " +
		"cluster to assign its role"
	e.mu.Lock()
	failed := e.startFailed
	e.mu.Unlock()
	if failed {
		out.Reason = "PostgreSQL failed to start and is waiting for the next attempt: " +
			cmp.Or(e.lastLoggedError(data), "see the server log")
	}
	if cluster, _ := dbhooks.ReadClusterInfo(e.cfg.Dir); cluster.Paused {
		out.Reason = "PostgreSQL has not started: the cluster was paused before the server was assigned " +
			"a role (primary or standby); restart its unit with systemctl, or run `ferryman resume`"
		out.Warnings = append(out.Warnings, out.Reason)
	}
	out.Refuses = describeFullDisk(data)
	if at, err := e.held(ctx); err == nil {
		out.History, out.Position = at.history(), uint64(at.at)
		out.Detail = &ferryman.Detail{
			System: at.system, Timeline: at.timeline, Place: at.at.String(), Disk: disk(data),
		}
	}
	return true
}
