package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/internal/proc"
)

// repair runs a clone or a rewind. Both judge the local data by the files alone, because the server
// may be down, hung, unable to start or refusing the agent's login.
func (e *Engine) repair(
	ctx context.Context, op ferryman.Op, args ferryman.Args,
) (ferryman.Result, error) {
	st, err := e.load()
	if err != nil {
		return ferryman.Result{}, err
	}
	data, err := e.data(ctx)
	if err != nil {
		return ferryman.Result{}, err
	}
	args.Force = args.Force && op == ferryman.OpClone
	if err := checkReplaceable(st, data, args); err != nil {
		return ferryman.Result{}, err
	}
	own, damage := e.inspect(ctx, data)
	if op == ferryman.OpClone {
		return e.clone(ctx, st, own.place, args)
	}
	if damage != nil {
		return ferryman.Result{}, fmt.Errorf("%s cannot be rewound: %w; a new base backup is "+
			"required", data, damage)
	}
	return e.rewind(ctx, st, own, args)
}

// checkReplaceable protects the primary's data and, unless args.Force is set, a different database
// that an operator has put in the data directory.
func checkReplaceable(st state, data string, args ferryman.Args) error {
	c, unreadable := readControl(data)
	if errors.Is(unreadable, errUnknownControl) && !args.Force {
		return unreadable
	}
	if unreadable == nil && !args.Force {
		if err := st.foreign(c, data); err != nil {
			return err
		}
	}
	primary := st.Primary && !st.Fenced
	if primary && (unreadable != nil || c.state == inProduction) {
		if p, err := server(data); err != nil || p != nil {
			return errors.Join(fmt.Errorf("%w: cannot rewind or re-clone this node, because it is a writable primary",
				ferryman.ErrConflict), err)
		}
	}
	if args.Force && (args.Epoch < st.Epoch || primary && args.Epoch == st.Epoch) {
		return fmt.Errorf("%w: the request to re-clone this node is out of date: it was made in epoch "+
			"%d, and the node has since been given a new role in epoch %d", dbhooks.ErrEpoch, args.Epoch, st.Epoch)
	}
	return nil
}

// shutdownGrace is how long a server may take to shut down before its data are replaced.
const shutdownGrace = 30 * time.Second

// shut stops the server and waits for all of its processes. It kills a server that is slow to stop,
// so it is only for data that are about to be rewound or replaced.
func (e *Engine) shut(ctx context.Context, data string) error {
	p, err := findPostmaster(data)
	if err != nil {
		return err
	}
	if p != nil {
		_ = p.Signal(syscall.SIGCONT) // stop reports why it cannot be signaled
	}
	graceful, cancel := context.WithTimeout(ctx, shutdownGrace)
	defer cancel()
	if err = p.stop(graceful); err != nil && graceful.Err() != nil && ctx.Err() == nil {
		for _, pid := range append(p.children(), p.Pid) {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have exited meanwhile
		}
		err = p.stop(ctx)
	}
	if err != nil {
		return err
	}
	return killOrphans(ctx, data)
}

// findPostmaster is like server, but also finds a postmaster whose pid file has been deleted.
func findPostmaster(data string) (*process, error) {
	if p, err := server(data); err != nil || p != nil {
		return p, err
	}
	pids := processes(func(pid int) bool {
		args := commandLine(pid)
		// A server in a container can have the same path, so compare the directories themselves.
		return len(args) > 0 && filepath.Base(args[0]) == "postgres" && directory(args[1:]) == data &&
			proc.InDir(pid, data)
	})
	if len(pids) == 0 {
		return nil, nil
	}
	found, err := os.FindProcess(pids[0])
	return &process{found, data}, err
}

// strayFiles would keep a new standby from starting, or make it promote itself.
var strayFiles = []string{"recovery.signal", "recovery.conf", "promote", "postmaster.pid"}

// removeFiles removes those of the named files that exist in dir.
func removeFiles(dir string, names ...string) (err error) {
	for _, name := range names {
		err = errors.Join(err, ignore(os.Remove(filepath.Join(dir, name)), fs.ErrNotExist))
	}
	return err
}
