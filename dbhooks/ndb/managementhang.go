package ndb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"ferryman/dbhooks/ndb/internal/mgm"
	"ferryman/internal/host/hostname"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// Status reports a hung ndb_mgmd with an upkeep task that kills it. The planner then restarts it.

// hungAfter is how long ndb_mgmd may fail to respond before it counts as hung.
const hungAfter = time.Minute

var killTask = model.Upkeep{
	ID: "kill-hung", Action: "kill ndb_mgmd", Reason: "it has not responded for a minute", Stops: true,
}

// hangWatch follows a process that does not respond.
type hangWatch struct {
	mu       sync.Mutex
	process  proc.ID   // zero while the server responds
	since    time.Time // the first failure
	cpu      time.Duration
	computed time.Time // when cpu last changed
	// verdict is checkKill's last result, valid if judged is set. The check is too slow for Status.
	verdict error
	judged  bool
}

func (w *hangWatch) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.process, w.judged = proc.ID{}, false
}

// recordFailure notes that a process has not responded.
func (w *hangWatch) recordFailure(pid int, now time.Time) {
	stat, err := proc.ReadStat(pid)
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case err != nil || stat.ID != w.process:
		w.process, w.since, w.cpu, w.computed, w.judged = stat.ID, now, stat.CPU, now, false
	case stat.CPU != w.cpu:
		w.cpu, w.computed = stat.CPU, now
	}
}

// state reports whether a process has not responded for hungAfter, and whether it has also used no
// CPU time for as long.
func (w *hangWatch) state(pid int, now time.Time) (hung, frozen bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	hung = pid != 0 && w.process.PID == pid && now.Sub(w.since) >= hungAfter
	return hung, hung && now.Sub(w.computed) >= hungAfter
}

// isManaged reports whether Ferryman controls the running process, and could start another.
func (m *managementNode) isManaged(v snapshot) bool {
	return v.self.ID != 0 && v.launch.ID != 0 && v.running() && (m.isOwn(v.process.args) || m.inUnit(v.process.PID))
}

// describeHang adds killTask to an unresponsive server's status, or the reason not to kill it.
func (m *managementNode) describeHang(in *model.Instance, v snapshot) {
	m.hang.recordFailure(v.process.PID, time.Now())
	m.hang.mu.Lock()
	defer m.hang.mu.Unlock()
	switch {
	case !m.hang.judged:
	case m.hang.verdict != nil:
		in.Reason = m.hang.verdict.Error()
	default: // the agent disregards a report without a version
		in.Initialised, in.Version, in.Upkeep = true, cmp.Or(v.launch.Version, "unknown"), []model.Upkeep{killTask}
	}
}

// judgeHang decides whether a server that counts as hung is to be killed.
func (m *managementNode) judgeHang(ctx context.Context, v snapshot) {
	if hung, _ := m.hang.state(v.process.PID, time.Now()); hung {
		verdict := m.checkKill(ctx, v)
		m.hang.mu.Lock()
		defer m.hang.mu.Unlock()
		m.hang.verdict, m.hang.judged = verdict, m.hang.process.PID == v.process.PID
	}
}

var errNotHung = errors.New("ndb_mgmd is not hung")

// checkKill returns nil if the server is hung, not merely unreachable for the agent, and killing it
// cannot cost the cluster its arbitrator: the process is frozen, or another one can take over.
func (m *managementNode) checkKill(ctx context.Context, v snapshot) error {
	client, err := m.patientClient(m.address())
	if err != nil {
		return err
	}
	if _, err = client.Status(ctx); err == nil {
		_, err = client.Config(ctx)
	}
	if err == nil || isRefusal(err) {
		m.hang.reset()
	}
	const remedy = "; check the service's address and the firewall, or run `ferryman restart NODE` for its host"
	switch hung, frozen := m.hang.state(v.process.PID, time.Now()); {
	case ctx.Err() != nil:
		return ctx.Err()
	case !hung:
		return errNotHung
	case !m.isManaged(v):
		return errors.New("ndb_mgmd is not responding, and Ferryman does not control its process; restart it by hand")
	case frozen:
	case !acceptsConnections(ctx, m.address()):
		return errors.New("ndb_mgmd is unreachable, but its process is active" + remedy)
	case !m.hasSubstitute(ctx, v):
		return errors.New("ndb_mgmd is not responding, but its process is active and may be the only arbitrator" + remedy)
	}
	return nil
}

// killIfHung runs killTask if it is still needed.
func (m *managementNode) killIfHung(ctx context.Context, task *model.Upkeep) (model.Result, error) {
	v, err := m.snapshot()
	if err != nil || task == nil || task.ID != killTask.ID {
		return model.Result{}, err
	}
	if err := m.checkKill(ctx, v); errors.Is(err, errNotHung) {
		return model.Result{}, nil
	} else if err != nil {
		return model.Result{}, blocked(err.Error())
	}
	// Use SIGKILL: ndb_mgmd has nothing to save, and a hung one would ignore other signals.
	if err := syscall.Kill(v.process.PID, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
		return model.Result{}, fmt.Errorf("cannot kill the hung ndb_mgmd (process %d): %w", v.process.PID, err)
	}
	return model.Result{Notes: []string{"killed ndb_mgmd, which had not responded for a minute"}}, m.awaitExit(ctx)
}

func acceptsConnections(ctx context.Context, address string) bool {
	conn, err := hostname.DialWithin(statusTimeout)(ctx, "tcp", address)
	return err == nil && conn.Close() == nil
}

// hasSubstitute reports whether another management node can take over as arbitrator. While this one
// is still connected, all data nodes must be started, so that no arbitration is in progress.
func (m *managementNode) hasSubstitute(ctx context.Context, v snapshot) bool {
	return slices.ContainsFunc(v.topology.OfRole(RoleManagement), func(other model.Placement) bool {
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
