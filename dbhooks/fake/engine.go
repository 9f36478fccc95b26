package fake

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/model"
)

// DefaultVersion is the version that runs when no release is selected.
const DefaultVersion = "1.0"

// RestartParameter is the one parameter that takes effect only after a restart; all others do at
// once.
const RestartParameter = "restart"

// Engine is one instance: a dbhooks.Engine for the agent, and a program for the unit (Start, Stop).
type Engine struct {
	c       *Cluster
	address string

	// State on disk.
	log        []entry
	marker     dbhooks.Marker
	parameters map[string]string
	aside      int

	// State of the process.
	running   bool
	ended     chan struct{} // closed on exit; one per process
	version   string
	started   time.Time
	crash     *time.Timer
	primary   bool
	writable  bool // promoted since it started, and not fenced
	promoted  bool // promoted since it started
	streaming bool
	diverged  bool
	drained   bool
	inForce   map[string]string

	faults Faults
	takes  func(model.Op) time.Duration
	fail   func(model.Op) error
	calls  map[model.Op]int
	said   string
}

var ops = []model.Op{
	model.OpInitialise, model.OpClone, model.OpPromote, model.OpFollow, model.OpFence, model.OpUnfence,
	model.OpConfigure, model.OpDrain, model.OpUndrain, model.OpVerify, model.OpPreflight,
}

// Faults sets the faults of this instance.
func (e *Engine) Faults(f Faults) {
	e.c.mu.Lock()
	defer e.c.mu.Unlock()
	e.c.replicate()
	e.faults = f
}

// Takes sets the delay before each operation takes effect; nil means none.
func (e *Engine) Takes(f func(model.Op) time.Duration) {
	e.c.mu.Lock()
	defer e.c.mu.Unlock()
	e.takes = f
}

// Fail sets which operations fail without an effect; nil means none.
func (e *Engine) Fail(f func(model.Op) error) {
	e.c.mu.Lock()
	defer e.c.mu.Unlock()
	e.fail = f
}

// Calls returns how often op was requested.
func (e *Engine) Calls(op model.Op) int {
	e.c.mu.Lock()
	defer e.c.mu.Unlock()
	return e.calls[op]
}

// Log returns the process's last output.
func (e *Engine) Log() string {
	e.c.mu.Lock()
	defer e.c.mu.Unlock()
	return e.said
}

// Wipe erases the disk of a stopped instance, simulating a new host at the same address.
func (e *Engine) Wipe() {
	e.c.mu.Lock()
	defer e.c.mu.Unlock()
	e.log, e.marker, e.parameters = nil, dbhooks.Marker{}, nil
}

// bad returns the current faults. c.mu must be held.
func (e *Engine) bad() Faults { return e.faults.or(e.c.versions[e.version]) }

var digestSuffix = regexp.MustCompile(`-[0-9a-fA-F]{12}$`)

// Command returns a command for Start. The last element of home is a version, with an optional
// digest suffix.
func (e *Engine) Command(_ context.Context, home string) (dbhooks.Command, error) {
	version := DefaultVersion
	if home != "" {
		version = digestSuffix.ReplaceAllString(path.Base(home), "")
	}
	return dbhooks.Command{Exec: []string{"fakedb", version}}, nil
}

// Fence marks the instance as fenced on disk, as the guard does. A running process is not notified.
func (e *Engine) Fence(epoch uint64) error {
	e.c.mu.Lock()
	defer e.c.mu.Unlock()
	m, err := e.marker.Fence(epoch)
	if err != nil {
		return fmt.Errorf("fakedb %s: %w", e.address, err)
	}
	e.marker = m
	return nil
}

// Start starts the process read-only. The fake unit calls it.
func (e *Engine) Start(exec []string, exit func(code int)) error {
	e.c.mu.Lock()
	defer e.c.mu.Unlock()
	if len(exec) != 2 {
		return fmt.Errorf("start %s: %q is not a fakedb command", e.address, exec)
	}
	e.c.replicate()
	e.version = exec[1]
	f := e.bad()
	if f.NoStart != "" {
		e.said = f.NoStart
		return errors.New(f.NoStart)
	}
	e.said = "fakedb " + e.version + " listens on " + e.address
	e.running, e.started, e.ended = true, time.Now(), make(chan struct{})
	e.primary, e.inForce = e.marker.Primary, maps.Clone(e.parameters)
	if f.CrashAfter > 0 {
		ended := e.ended
		e.crash = time.AfterFunc(f.CrashAfter, func() {
			e.c.mu.Lock()
			if e.ended == ended {
				e.kill()
			}
			e.c.mu.Unlock()
			exit(3)
		})
	}
	e.c.replicate()
	return nil
}

// Stop stops the process and keeps its data. The fake unit calls it.
func (e *Engine) Stop() {
	e.c.mu.Lock()
	defer e.c.mu.Unlock()
	e.end()
}

// Kill simulates SIGKILL or a power failure. In a volatile cluster, the data are lost. The unit is
// not notified; the caller may call its Exit.
func (e *Engine) Kill() {
	e.c.mu.Lock()
	defer e.c.mu.Unlock()
	e.kill()
}

// kill implements Kill. It does nothing to a stopped instance. c.mu must be held.
func (e *Engine) kill() {
	running := e.running
	e.end()
	if running && e.c.volatile {
		e.log = nil
	}
}

// end terminates the process. c.mu must be held.
func (e *Engine) end() {
	e.c.replicate()
	if e.crash != nil {
		e.crash.Stop()
		e.crash = nil
	}
	if e.running {
		close(e.ended)
	}
	e.running, e.primary, e.writable, e.promoted, e.streaming, e.diverged, e.drained =
		false, false, false, false, false, false, false
}

// Traits implements dbhooks.Engine.
func (e *Engine) Traits() model.Traits {
	return model.Traits{Primaries: 1, Ops: slices.Clone(ops)}
}

// Status implements dbhooks.Engine. Like most engines, it reports nothing about the data of a
// stopped instance.
func (e *Engine) Status(ctx context.Context) (model.Instance, error) {
	e.c.mu.Lock()
	defer e.c.mu.Unlock()
	if err := e.hang(ctx); err != nil {
		return model.Instance{Running: true, Reason: "not responding: " + err.Error()}, nil
	}
	e.c.replicate()
	if !e.running {
		return model.Instance{Reason: "not running"}, nil
	}
	f := e.bad()
	if f.StatusError != "" {
		return model.Instance{}, errors.New(f.StatusError)
	}
	in := model.Instance{
		Running: true, Initialised: len(e.log) > 0, Role: model.RoleReplica, Writable: e.writable,
		Fenced: e.marker.Fenced, Version: e.version,
		Epoch: e.marker.Epoch, History: e.history(), Position: uint64(len(e.log)), Following: e.marker.From,
		Streaming: e.streaming, Diverged: e.diverged,
		Replicas: e.replicas(), SyncReplicas: e.c.sync, Blockers: slices.Clone(f.Blockers), Drained: e.drained,
	}
	source := e.c.engines[e.marker.From]
	switch {
	case e.primary:
		in.Role, in.Healthy = model.RolePrimary, e.writable
		if !e.writable {
			in.Reason = "read-only"
		}
	case len(e.log) == 0:
		in.Reason = "no data yet; waiting to be initialised or cloned"
	case e.marker.From == "":
		in.Reason = "waiting for the cluster to assign its role"
	case f.LieHealthy:
		in.Streaming, in.Healthy = true, true
	case e.diverged:
		in.Reason = "the data have diverged from " + e.marker.From
	case !e.streaming:
		in.Reason = "not streaming from " + e.marker.From
	default:
		in.Healthy = true
		in.Lag = model.Bytes(len(source.log) - len(e.log))
	}
	if f.Unhealthy != "" {
		in.Healthy, in.Reason = false, f.Unhealthy
	}
	return in, nil
}

// hang blocks, if the process is running and hung, until ctx is done or the process exits. c.mu
// must be held, and is released while waiting.
func (e *Engine) hang(ctx context.Context) error {
	if !e.running || !e.bad().Hang {
		return ctx.Err()
	}
	ended := e.ended
	e.c.mu.Unlock()
	defer e.c.mu.Lock()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-ended:
		return errEnded
	}
}

var errEnded = fmt.Errorf("%w: the server process exited during the operation", model.ErrUnavailable)

// history returns the ID of the newest history in the log.
func (e *Engine) history() string {
	for _, x := range slices.Backward(e.log) {
		if x.history != "" {
			return x.history
		}
	}
	return ""
}
