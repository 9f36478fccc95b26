package ndb

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/internal/host/glob"
	"ferryman/internal/host/proc"
	"ferryman/internal/wait"
)

// programs lists the servers of each role. The first is the default.
var programs = map[string][]string{
	RoleManagement: {"ndb_mgmd"},
	RoleData:       {"ndbmtd", "ndbd"},
	RoleSQL:        {"mysqld"},
	RoleREST:       {"rdrs2"},
}

// process returns the service's server, or the zero process if none is running. Of a data node's
// two processes it returns the worker, not the "angel" that supervises it.
func (s *service) process() (process, error) {
	if s.findProcess != nil {
		return s.findProcess()
	}
	if known := s.found.Load(); known.PID != 0 {
		if alive, err := known.Alive(); alive || err != nil {
			return known, err
		}
	}
	pids, err := proc.All()
	if err != nil {
		return process{}, err
	}
	servers, parents := map[int]process{}, map[int]int{}
	for _, pid := range pids {
		if args, _ := proc.Cmdline(pid); s.isServer(pid, args) {
			if stat, err := proc.ReadStat(pid); err == nil && !stat.Exited() {
				servers[pid], parents[pid] = process{stat.ID, args}, stat.Parent
			}
		}
	}
	var angel process
	for pid, p := range servers {
		if _, isWorker := servers[parents[pid]]; isWorker || s.role != RoleData {
			s.found.Store(p)
			return p, nil
		}
		angel = p
	}
	return angel, nil // it is about to start a worker or to exit, so the next call searches again
}

// exitPoll is the interval between checks whether a stopped node has exited.
const exitPoll = 50 * time.Millisecond

func (s *service) awaitExit(ctx context.Context) error {
	for {
		if p, err := s.process(); err != nil || p.PID == 0 {
			return err
		}
		if wait.Sleep(ctx, exitPoll); ctx.Err() != nil {
			return fmt.Errorf("the %s node's process has not exited: %w", s.role, ctx.Err())
		}
	}
}

// isServer reports whether a process is this service's server: Ferryman started it with the
// service's files, or it is an adopted one that works in the data directory.
func (s *service) isServer(pid int, args []string) bool {
	if slices.ContainsFunc(args, func(arg string) bool {
		return slices.Contains([]string{
			"--version", "--validate-config", "--print-config", "--print-defaults", "--initialize-insecure",
		}, arg)
	}) {
		return false
	}
	// A dynamic loader or an interpreter may precede the program.
	named := slices.ContainsFunc(args[:min(len(args), 4)], func(arg string) bool {
		name := filepath.Base(arg)
		return slices.Contains(programs[s.role], name) || name == filepath.Base(s.cfg.Program)
	})
	return named && (s.isOwn(args) || proc.InDir(pid, s.cfg.Dir) || s.hasPIDFile(pid) || s.inUnit(pid))
}

// isOwn reports whether args are those of a command from this engine.
func (s *service) isOwn(args []string) bool {
	return slices.Contains(args, s.defaultsFlag()) || slices.Contains(args, s.path(restConfigFile))
}

func (s *service) defaultsFlag() string { return "--defaults-file=" + s.path(optionFile) }

// hasPIDFile reports whether a PID file in the data directory names a process. The working
// directory of a process that runs with another group cannot be read.
func (s *service) hasPIDFile(pid int) bool {
	files, _ := glob.In(s.cfg.Dir, "*.pid")
	return slices.ContainsFunc(files, func(file string) bool { return readNumber(file) == pid })
}

// inUnit reports whether a process belongs to the service's systemd unit. A data node that runs
// with --nodaemon writes no PID file.
func (s *service) inUnit(pid int) bool {
	unit := s.cfg.Extra[keyUnit]
	groups, _ := proc.Cgroups(pid)
	return unit != "" && slices.ContainsFunc(groups, func(path string) bool {
		return filepath.Base(path) == strings.TrimSuffix(unit, ".service")+".service"
	})
}
