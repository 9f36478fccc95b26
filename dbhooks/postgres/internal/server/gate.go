package server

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

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/model"
)

// gatePrefix, followed by a process ID, names the FIFO in Config.Dir on which a gate waits.
const gatePrefix = ".ferryman-gate."

// gateScript waits for one line on a FIFO of its own and then becomes the server, with the words of
// that line as further arguments. The permission to start exists only in the pipe's buffer, so no
// other process can use it. The FIFO gets its final name once it has a reader. The server starts in
// the data directory, its third word, where the interlock looks for the exemption.
const gateScript = `trap 'rm -f ` + gatePrefix + `$$; exit 0' INT TERM; trap '' HUP
rm -f ` + gatePrefix + `*; fifo=` + gatePrefix + `
mkfifo -m 600 ${fifo}new && exec 3<>${fifo}new && mv ${fifo}new $fifo$$ || exit
echo 'ferryman: PostgreSQL will start once the cluster has assigned its role' >&2
read -r options <&3 && cd "$3" && exec "$@" $options 3<&-`

// gated returns a command line that runs args once an operation releases it.
func gated(args []string) []string {
	return append([]string{subprocess.Shell, "-c", gateScript, "ferryman-gate"}, args...)
}

// Gate is the unit's process while it waits for permission to start PostgreSQL, until it has become
// the postmaster.
type Gate struct {
	*os.Process
	fifo, data string
}

// FindGate returns the gate for data, or nil if there is none.
func (c *Controller) FindGate(data string) *Gate {
	for _, name := range fsutil.Entries(c.cfg.Dir) {
		number, ok := strings.CutPrefix(name, gatePrefix)
		pid, err := strconv.Atoi(number)
		if !ok || err != nil {
			continue
		}
		found, err := os.FindProcess(pid)
		if err != nil {
			continue
		}
		g := &Gate{found, filepath.Join(c.cfg.Dir, name), data}
		if g.pending() {
			return g
		}
		_ = found.Release() // only frees the handle
	}
	return nil
}

// pending reports whether the process is alive and has not yet written postmaster.pid.
func (g *Gate) pending() bool {
	args := postmaster.CommandLine(g.Pid)
	if !slices.Contains(args, g.data) { // it has exited, or the ID has been reused
		return false
	}
	pid, _ := postmaster.ReadPIDFile(g.data)
	return pid != g.Pid || args[0] == subprocess.Shell
}

// connect opens the FIFO. It fails once the gate has been released or has exited.
func (g *Gate) connect() (*os.File, error) {
	return os.OpenFile(g.fifo, os.O_WRONLY|syscall.O_NONBLOCK, 0)
}

// waiting reports whether the gate has not been released.
func (g *Gate) waiting() bool {
	pipe, err := g.connect()
	return err == nil && pipe.Close() == nil
}

// release starts the server and returns its postmaster. Values must not contain spaces.
func (g *Gate) release(ctx context.Context, options []conf.Setting) (*postmaster.Process, error) {
	if pipe, err := g.connect(); err == nil {
		// The handle refers to one process, whereas the FIFO's name could be reused.
		if err = g.Signal(syscall.Signal(0)); err == nil {
			_, err = fmt.Fprintln(pipe, strings.Join(conf.AsArguments(options), " "))
		}
		if err = errors.Join(err, pipe.Close()); err != nil {
			return nil, errors.Join(dbhooks.ErrGone, err)
		}
	}
	p := &postmaster.Process{Process: g.Process, Data: g.data}
	err := dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		if postmaster.Exited(g.Pid) {
			return false, "", postmaster.ErrExited
		}
		pid, err := postmaster.ReadPIDFile(g.data)
		return pid == g.Pid && p.Alive(), "PostgreSQL has not written postmaster.pid yet", err
	})
	if err != nil {
		return nil, err
	}
	return p, fsutil.Ignore(os.Remove(g.fifo), fs.ErrNotExist)
}

// ReleaseAsStandby starts the server in standby mode. The caller must call AllowFetch later.
func (c *Controller) ReleaseAsStandby(ctx context.Context, g *Gate) (*postmaster.Process, error) {
	limits, err := c.settings.RequiredLimits(ctx, g.data)
	if err == nil {
		err = c.prepareStandby(g.data)
	}
	if err != nil {
		return nil, err
	}
	c.settings.RestrictFetch(&postmaster.Process{Process: g.Process, Data: g.data},
		serverconf.FetchNothing) // a primary has all of its WAL
	return g.release(ctx, limits)
}

// RefuseRestoredData stops the gate and fails if a backup was restored while it waited. It must
// precede any change of the configuration, which would remove the operator's recovery target.
func (c *Controller) RefuseRestoredData(ctx context.Context, g *Gate) error {
	err := c.data.RefuseRecoveryTarget(g.data)
	if err == nil && fsutil.HasAny(g.data, control.RecoverySignal, control.BackupLabelName) {
		err = errors.New("the data directory was replaced after PostgreSQL's systemd unit had started")
	}
	if err != nil {
		return errors.Join(err, c.StopGate(ctx))
	}
	return nil
}

// StopGate makes a gate exit. One that was just released may have become a postmaster instead.
func (c *Controller) StopGate(ctx context.Context) error {
	data, err := c.data.Path()
	if err != nil {
		return err
	}
	g := c.FindGate(data)
	if g == nil {
		return nil
	}
	return dbhooks.Poll(ctx, func(context.Context) (bool, string, error) {
		// Repeated, because a signal that the shell receives just before exec is lost.
		err := fsutil.Ignore(g.Signal(syscall.SIGINT), os.ErrProcessDone)
		p, _ := postmaster.Find(data)
		done := postmaster.Exited(g.Pid) || p != nil && p.Pid == g.Pid
		return done, fmt.Sprintf("the PostgreSQL unit's process (PID %d) has not exited yet", g.Pid), err
	})
}

// PrepareRepair stops a former primary's gate, or a placeholder that is running and would answer
// clients. A placeholder's gate stays, so that the service does not count as down during a clone.
func (c *Controller) PrepareRepair(ctx context.Context, st datadir.State, data string) error {
	if st.IsPlaceholder(data) {
		return postmaster.StopOrKill(ctx, data)
	}
	return c.StopGate(ctx)
}

// GateStatus completes out and returns true if the unit's process is a gate.
func (c *Controller) GateStatus(ctx context.Context, p *postmaster.Process, data string, out *model.Instance) bool {
	if p != nil {
		return false
	}
	g := c.FindGate(data)
	if g == nil {
		return false
	}
	out.Running, out.PID, out.Reason = true, g.Pid, "PostgreSQL is starting"
	// Leave Version empty: it tells the planner that no writes are possible, which may soon be
	// false.
	if !g.waiting() {
		return true
	}
	for _, arg := range postmaster.CommandLine(g.Pid) {
		if release, ok := strings.CutPrefix(arg, conf.ReleaseSetting+"="); ok {
			out.Version = release
		}
	}
	out.Version = cmp.Or(out.Version, c.programs.ServerVersion(ctx))
	out.Reason = "waiting to be initialized or cloned"
	if out.Initialised {
		out.Role = model.RoleReplica
		out.Reason = "the server last ran as the primary and is waiting for the cluster to assign its role"
	}
	if c.condition.HasStartFailed() {
		out.Reason = "PostgreSQL failed to start and is waiting for the next attempt: " +
			cmp.Or(c.data.LastLoggedError(data), "see the server log")
	}
	if cluster, _ := dbhooks.ReadClusterInfo(c.cfg.Dir); cluster.Paused && out.Initialised {
		out.Reason = "PostgreSQL has not started: the cluster was paused before the server was assigned " +
			"a role (primary or standby); restart its unit with systemctl, or run `ferryman resume`"
		out.Warnings = append(out.Warnings, out.Reason)
	}
	out.Refuses = datadir.DescribeFullDisk(data)
	if at, err := c.data.EndOfWAL(); err == nil {
		out.History, out.Position = at.History(), uint64(at.LSN)
		out.Detail = &model.Detail{
			System: at.System, Timeline: at.Timeline, Place: at.LSN.String(), Disk: datadir.DiskUsage(data),
		}
	}
	return true
}
