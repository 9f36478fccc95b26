package ndb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"ferryman"
	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/internal/proc"
)

// A hung ndb_mgmd is killed by a configure step, and then started like any that has crashed. A
// planned stop would wait for the end of another node's update, which may need the management node.

// hungAfter is how long ndb_mgmd may fail to respond before it counts as hung.
const hungAfter = time.Minute

// hangWatch follows a process that does not respond.
type hangWatch struct {
	mu       sync.Mutex
	process  proc.ID   // zero while the server responds
	since    time.Time // the first failure
	cpu      time.Duration
	computed time.Time // when cpu last changed
}

func (w *hangWatch) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.process = proc.ID{}
}

// observe records that a process has not responded. It reports whether that has lasted for
// hungAfter, and whether the process has also used no CPU time for as long.
func (w *hangWatch) observe(pid int, now time.Time) (hung, frozen bool) {
	stat, err := proc.ReadStat(pid)
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case err != nil:
		return false, false
	case stat.ID != w.process:
		w.process, w.since, w.cpu, w.computed = stat.ID, now, stat.CPU, now
	case stat.CPU != w.cpu:
		w.cpu, w.computed = stat.CPU, now
	}
	return now.Sub(w.since) >= hungAfter, now.Sub(w.computed) >= hungAfter
}

// isManaged reports whether Ferryman controls the running process, and could start another.
func (m *managementNode) isManaged(v snapshot) bool {
	return v.self.ID != 0 && v.launch.ID != 0 && v.running() && (m.isOwn(v.process.args) || m.inUnit(v.process.PID))
}

// describeHang asks for a configure step once a server that does not respond counts as hung.
func (m *managementNode) describeHang(in *ferryman.Instance, v snapshot) {
	if hung, _ := m.hang.observe(v.process.PID, time.Now()); hung && m.isManaged(v) {
		// The agent disregards a report without a version, and would keep the last Blockers too.
		in.Initialised, in.Version = true, cmp.Or(v.launch.Version, "unknown")
		in.Membership = &ferryman.Membership{
			ID: v.launch.ID, Generation: v.topology.Generation,
			Needs: ferryman.NeedsConfigure, Why: "ndb_mgmd has not responded for a minute",
		}
	}
}

// killIfHung handles a server whose query has failed with cause. It kills the process only if that
// cannot cost the cluster its arbitrator: the process is frozen, or another one can take over.
func (m *managementNode) killIfHung(ctx context.Context, v snapshot, cause error) (ferryman.Result, error) {
	if isRefusal(cause) || ctx.Err() != nil {
		return ferryman.Result{}, cause
	}
	const remedy = "; check the service's address and the firewall, or run `ferryman restart NODE` for its host"
	switch hung, frozen := m.hang.observe(v.process.PID, time.Now()); {
	case !hung || !m.isManaged(v):
		return ferryman.Result{}, blocked("ndb_mgmd is not responding: " + cause.Error())
	case frozen:
	case !acceptsConnections(ctx, m.address()):
		return ferryman.Result{}, blocked("ndb_mgmd is unreachable, but its process is active" + remedy)
	case !m.hasSubstitute(ctx, v):
		return ferryman.Result{}, blocked("ndb_mgmd is not responding, but its process is active and may be " +
			"the only arbitrator" + remedy)
	}
	// It has nothing to save, and would not react to another signal.
	if err := syscall.Kill(v.process.PID, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
		return ferryman.Result{}, fmt.Errorf("cannot kill the hung ndb_mgmd (process %d): %w", v.process.PID, err)
	}
	return ferryman.Result{RestartNeeded: true, Notes: []string{"killed ndb_mgmd, which had not responded for a minute"}}, nil
}

func acceptsConnections(ctx context.Context, address string) bool {
	conn, err := (&net.Dialer{Timeout: statusTimeout}).DialContext(ctx, "tcp", address)
	return err == nil && conn.Close() == nil
}

// hasSubstitute reports whether another management node can arbitrate for the data nodes. While
// this one is still connected, all of them must be started, so that no arbitration is under way.
func (m *managementNode) hasSubstitute(ctx context.Context, v snapshot) bool {
	return slices.ContainsFunc(v.topology.OfRole(RoleManagement), func(other ferryman.Placement) bool {
		client, err := m.patientClient(other.Address)
		if other.ID == v.self.ID || err != nil {
			return false
		}
		served, err := client.Config(ctx)
		if err != nil || served.Nodes[other.ID]["arbitrationrank"] == "0" {
			return false
		}
		status, err := client.Status(ctx)
		started, expected := 0, 0
		for _, p := range v.topology.OfRole(RoleData) {
			if n, _ := status.Node(p.ID); n.State == mgm.Started {
				started, expected = started+1, expected+1
			} else if p.Runs() {
				expected++
			}
		}
		return err == nil && started > 0 && (started == expected || !hasContact(status, v.self.ID))
	})
}
