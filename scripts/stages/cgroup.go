package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// CPU weights, on the scale of cgroup v2. Nice values would not do: with autogrouping they apply
// only within a session, and servers start their own.
const (
	weightBackground = 20
	weightNormal     = 100
	weightHigh       = 800
)

const cgroupRoot = "/sys/fs/cgroup"

// A cgroup measures and weights the CPU time of processes, including orphans and lab hosts, which
// wait4 does not count. The zero value does nothing.
type cgroup struct {
	name string
	dirs []string // one per hierarchy
}

var cgroupCount atomic.Int64

// cpuHierarchies returns the hierarchies with the CPU controllers, if this user may change them.
func cpuHierarchies() (roots []string) {
	const writable = 2 // W_OK
	if syscall.Access(cgroupRoot+"/cgroup.subtree_control", writable) == nil {
		return []string{cgroupRoot}
	}
	for _, controller := range []string{"cpu", "cpuacct"} {
		root, err := filepath.EvalSymlinks(filepath.Join(cgroupRoot, controller))
		if err != nil || syscall.Access(root, writable) != nil {
			return nil
		}
		roots = append(roots, root)
	}
	return slices.Compact(roots)
}

// newCgroup creates a control group. Commands run in its child "main", because cgroup v2 allows no
// processes in the parent of a lab's groups.
func newCgroup(weight int) (cgroup, error) {
	g := cgroup{name: fmt.Sprintf("ferryman-stage-%d-%d", os.Getpid(), cgroupCount.Add(1))}
	for _, root := range cpuHierarchies() {
		dir := filepath.Join(root, g.name)
		g.dirs = append(g.dirs, dir)
		err := errors.Join(
			setControl(root, "cgroup.subtree_control", "+cpu +memory +pids"),
			os.MkdirAll(filepath.Join(dir, "main"), 0o755),
			setControl(dir, "cpu.weight", weight),
			setControl(dir, "cpu.shares", weight*1024/weightNormal))
		if err != nil {
			return cgroup{}, errors.Join(fmt.Errorf("create a control group: %w", err), g.remove())
		}
	}
	return g, nil
}

// setControl writes a control file, unless this kernel or hierarchy lacks it.
func setControl(dir, name string, value any) error {
	path := filepath.Join(dir, name)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return os.WriteFile(path, fmt.Append(nil, value), 0)
}

// wrapper returns the command in scripts/lab that runs its arguments in the group.
func (g cgroup) wrapper() string { return "in-groups " + strings.Join(g.dirs, " ") + " --" }

// usage returns the CPU time of the group so far, or zero if it is not measured.
func (g cgroup) usage() time.Duration {
	for _, dir := range g.dirs {
		var n int64
		v1, _ := os.ReadFile(filepath.Join(dir, "cpuacct.usage"))
		if _, err := fmt.Sscan(string(v1), &n); err == nil {
			return time.Duration(n)
		}
		v2, _ := os.ReadFile(filepath.Join(dir, "cpu.stat"))
		if _, err := fmt.Sscanf(string(v2), "usage_usec %d", &n); err == nil {
			return time.Duration(n) * time.Microsecond
		}
	}
	return 0
}

// remove kills the processes that a stage has left in the group, and removes the group.
func (g cgroup) remove() error {
	deadline := time.Now().Add(30 * time.Second)
	for ticks := time.Tick(100 * time.Millisecond); ; <-ticks {
		var err error
		for _, dir := range g.dirs {
			err = errors.Join(err, removeCgroupTree(dir))
		}
		if err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

// removeCgroupTree fails until the processes that it has killed have exited.
func removeCgroupTree(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, entry := range entries {
		if entry.IsDir() {
			err = errors.Join(err, removeCgroupTree(filepath.Join(dir, entry.Name())))
		}
	}
	procs, _ := os.ReadFile(filepath.Join(dir, "cgroup.procs"))
	for field := range strings.FieldsSeq(string(procs)) {
		if pid, _ := strconv.Atoi(field); pid > 0 {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have exited
		}
	}
	return errors.Join(err, os.Remove(dir))
}
