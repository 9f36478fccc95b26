// Package agent assembles one agent from its components, runs it and shuts it down in order. The
// components are in its subpackages and under internal. Nothing below main exits the process, and
// every goroutine has returned when Run does.
package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/guard"
	"ferryman/agent/internal/fencing"
	"ferryman/agent/internal/lifecycle"
	"ferryman/agent/internal/membership"
	"ferryman/agent/rpc"
	"ferryman/upgrade/install"
)

// Errors that Run returns when the agent exits on purpose.
var (
	// ErrRestart means that a step requested a restart, possibly into another version.
	ErrRestart = errors.New("the agent is restarting")
	// ErrStopped means that an operator stopped this agent, and that it must not be restarted
	// automatically.
	ErrStopped = errors.New(stopMessage)
	// ErrDeparted means that this node permanently left its cluster. It must not be started again
	// with this data directory.
	ErrDeparted = lifecycle.ErrDeparted
	// ErrCopy means that the data directory is a copy of a member's. It must not be used again.
	ErrCopy = membership.ErrCopy
	// ErrOldAgents means that other members must be upgraded or stopped first.
	ErrOldAgents = errors.New("this agent cannot run beside the agents older than 0.7.0")
)

// Agent is an agent that has not been started.
type Agent struct {
	cfg  config.Config
	deps Deps
}

// New checks the required settings. It does not access the host.
func New(cfg config.Config, deps Deps) (*Agent, error) {
	deps.Log = cmp.Or(deps.Log, slog.New(slog.DiscardHandler))
	var missing []error
	for _, need := range []struct{ value, key string }{
		{cfg.Node.Name, "node.name"}, {cfg.Node.Address, "node.address"},
		{cfg.DataDir, "data_dir"}, {cfg.TLS.Dir, "tls.dir"},
	} {
		if need.value == "" {
			missing = append(missing, fmt.Errorf("%s is not set", need.key))
		}
	}
	if err := errors.Join(missing...); err != nil {
		return nil, fmt.Errorf("agent configuration: %w", err)
	}
	return &Agent{cfg: cfg, deps: deps}, nil
}

// Run runs the agent until ctx is done, which is treated like SIGTERM, or until it exits by itself.
// It returns nil in the first case, and otherwise one of the errors above or the cause of a
// failure. The database keeps running unless the node has left the cluster.
func (a *Agent) Run(ctx context.Context) error {
	n, err := open(ctx, a.cfg, a.deps)
	if err != nil {
		if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
			return nil // stopped during startup
		}
		return err
	}
	defer n.close()
	err = n.run(ctx)
	if order, ok := errors.AsType[orderedRecovery](err); ok {
		if failure := cmp.Or(n.close(), a.recoverAsOrdered(order)); failure != nil {
			a.deps.Log.Error("cannot rebuild the cluster from this node", "error", failure)
		}
	}
	return err
}

// Launch returns the program of the current agent release, which should replace this process, or ""
// if this program should run. Errors are logged, and select this program.
func Launch(cfg config.Config, log *slog.Logger) string {
	return lifecycle.SelectRelease(cfg.Home(), cfg.DataDir, log)
}

// IsRelease reports whether this program is a downloaded release and not the installed agent.
func IsRelease(cfg config.Config) bool {
	store, err := install.Open(cfg.Home(), install.Options{})
	return err == nil && lifecycle.RunningRelease(store) != ""
}

// IsRunning reports whether it is certain that an agent runs with cfg's data directory.
func IsRunning(cfg config.Config) bool { return guard.AgentRunning(cfg.DataDir) }

// WatchTrial kills an agent whose new release has not rejoined the cluster in time, so that the
// next start rolls the release back. It returns when there is nothing left to watch.
func WatchTrial(ctx context.Context, base string, pid int, step uint64, log *slog.Logger) error {
	return lifecycle.WatchRelease(ctx, base, pid, step, log)
}

// RunGuard runs the guard process with the spec that an agent wrote to path.
func RunGuard(ctx context.Context, path string, standby bool, version string, log *slog.Logger) error {
	return fencing.RunGuardProcess(ctx, path, standby, version, log, fencing.ConfirmForAgent)
}

// Recovery rebuilds a cluster that has permanently lost quorum from this node alone. It locks the
// data directory while it is open, and changes nothing before Commit.
type Recovery membership.Recovery

// Other is the current condition of another member during a Recovery.
type Other membership.OtherMember

// OpenRecovery reads the state of the stopped agent or, if backup is not nil, that backup.
func OpenRecovery(cfg config.Config, backup []byte) (*Recovery, error) {
	r, err := membership.OpenRecovery(cfg, backup)
	return (*Recovery)(r), err
}

// Others contacts the other members.
func (r *Recovery) Others(ctx context.Context) (others []Other) {
	for _, o := range (*membership.Recovery)(r).Others(ctx) {
		others = append(others, Other(o))
	}
	return others
}

// Commit makes this node the only member. It returns the path of a prior copy of the Raft data.
func (r *Recovery) Commit(by string) (copied string, err error) {
	return (*membership.Recovery)(r).Apply(by)
}

// Close unlocks the data directory.
func (r *Recovery) Close() error { return (*membership.Recovery)(r).Close() }

// Backup encodes a node's state for OpenRecovery. Join tokens are omitted.
func Backup(l rpc.LocalReport, at time.Time) ([]byte, error) { return membership.BackUpRaftData(l, at) }
