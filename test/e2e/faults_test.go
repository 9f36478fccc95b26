//go:build e2e

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"ferryman/agent/guard"
)

// processKind identifies one of the processes on a host.
type processKind string

const (
	agentProcess    processKind = "agent"
	guardProcess    processKind = "guard" // the active guard; the other is the standby
	standbyProcess  processKind = "standby"
	databaseProcess processKind = "database"
)

// fault is a signal sent to a process.
type fault struct {
	part processKind
	sig  syscall.Signal
}

func killFault(p processKind) fault { return fault{p, syscall.SIGKILL} }

func stopFault(p processKind) fault { return fault{p, syscall.SIGSTOP} }

func (f fault) String() string {
	if f.sig == syscall.SIGSTOP {
		return "stop " + string(f.part)
	}
	return "kill " + string(f.part)
}

// process returns a handle of a host's process. The handle stays safe if the PID is reused.
func (c *localCluster) process(name string, p processKind) (*os.Process, error) {
	pid := 0
	var err error
	switch p {
	case agentProcess:
		if pid = c.Cluster.Processes().Agent(name); pid == 0 {
			err = errors.New("no such process is running")
		}
	case guardProcess:
		pid, err = c.guardPID(name)
	case standbyProcess:
		pid, err = c.standbyPID(name)
	case databaseProcess:
		pid, err = c.databasePID(name)
	}
	var found *os.Process
	if err == nil {
		found, err = os.FindProcess(pid)
	}
	if err == nil {
		err = found.Signal(syscall.Signal(0))
	}
	if err != nil {
		return nil, fmt.Errorf("the %s of %s: %w", p, name, err)
	}
	return found, nil
}

// guardPID returns the PID of the active guard, which it reads from the guard's lock file.
func (c *localCluster) guardPID(name string) (int, error) {
	var holder struct {
		PID int `json:"pid"`
	}
	err := readJSON(filepath.Join(c.hostDir(name), "data", "guard", "lock"), &holder)
	if err == nil && !slices.Contains(commandLine(holder.PID), "guard") {
		err = fmt.Errorf("process %d is %q", holder.PID, commandLine(holder.PID))
	}
	return holder.PID, err
}

// standbyPID returns the PID of the standby guard, which it finds by its command line.
func (c *localCluster) standbyPID(name string) (int, error) {
	all, err := os.ReadDir("/proc")
	for _, entry := range all {
		pid, notPID := strconv.Atoi(entry.Name())
		if args := commandLine(pid); notPID == nil && slices.Contains(args, "--standby") && slices.Contains(args, filepath.Join(c.hostDir(name), "data", "guard", "spec.json")) {
			return pid, nil
		}
	}
	return 0, errors.Join(err, errors.New("no such process is running"))
}

// databasePID returns the PID of the database process that the guard watches.
func (c *localCluster) databasePID(name string) (int, error) {
	spec, err := guard.ReadSpec(filepath.Join(c.hostDir(name), "data", "guard", "spec.json"))
	var unit struct {
		PID   int       `json:"pid"`
		Ended *struct{} `json:"ended"`
	}
	if err == nil {
		err = readJSON(spec.Target.Record, &unit)
	}
	if err == nil && unit.Ended != nil {
		err = errors.New("the database has exited")
	}
	return unit.PID, err
}

func readJSON(path string, v any) error {
	raw, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(raw, v)
}

// commandLine returns the arguments of a process, or nil if the process does not exist.
func commandLine(pid int) []string {
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err != nil {
		return nil
	}
	return strings.Split(string(raw), "\x00")
}

// inject applies faults to one host. It looks up all processes first, so that the signals arrive
// almost at once.
func (c *localCluster) inject(t *testing.T, name string, faults ...fault) *injectedFaults {
	t.Helper()
	w := &injectedFaults{c: c, host: name}
	var found []*os.Process
	for _, f := range faults {
		p, err := c.process(name, f.part)
		if err != nil {
			t.Fatal(err)
		}
		found = append(found, p)
	}
	for i, f := range faults {
		if err := found[i].Signal(f.sig); err != nil {
			t.Fatalf("%s: %v", f, err)
		}
		if f.sig == syscall.SIGSTOP {
			w.stopped = append(w.stopped, found[i])
		} else if f.part == agentProcess {
			w.agent = true
		}
	}
	t.Cleanup(w.resume)
	return w
}

// injectedFaults records what heal has to undo.
type injectedFaults struct {
	c       *localCluster
	host    string
	stopped []*os.Process
	agent   bool // the agent was killed and must be restarted
}

// resume sends SIGCONT to the stopped processes.
func (w *injectedFaults) resume() {
	for _, p := range w.stopped {
		_ = p.Signal(syscall.SIGCONT)
	}
	w.stopped = nil
}

// heal resumes stopped processes and restarts a killed agent.
func (w *injectedFaults) heal(t *testing.T) {
	t.Helper()
	w.resume()
	if w.agent {
		w.agent = false
		w.c.restartAgent(t, w.host)
	}
}

// restartAgent waits for a host's agent to exit, and starts it again.
func (c *localCluster) restartAgent(t *testing.T, name string) {
	t.Helper()
	c.awaitAgentExit(t, name)
	c.startHost(t, name)
}

// killAPIServer kills the api-server and waits for it to exit.
func (c *localCluster) killAPIServer(t *testing.T) {
	t.Helper()
	if err := c.Cluster.Server.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-c.Cluster.Done
	c.Cluster.Server = nil
}
