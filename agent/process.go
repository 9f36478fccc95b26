package agent

import (
	"context"
	"log/slog"

	"ferryman/agent/config"
	"ferryman/agent/guard"
	"ferryman/agent/internal/fencing/guardctl"
	"ferryman/agent/internal/fencing/leasectl"
	"ferryman/agent/internal/lifecycle/launcher"
	"ferryman/upgrade/install"
)

// Launch returns the program of the current agent release, which should replace this process, or ""
// if this program should run. Errors are logged, and select this program.
func Launch(cfg config.Config, log *slog.Logger) string {
	return launcher.Select(cfg.Home(), cfg.DataDir, log)
}

// IsRelease reports whether this program is a downloaded release and not the installed agent.
func IsRelease(cfg config.Config) bool {
	store, err := install.Open(cfg.Home(), install.Options{})
	return err == nil && launcher.RunningRelease(store) != ""
}

// IsRunning reports whether it is certain that an agent runs with cfg's data directory.
func IsRunning(cfg config.Config) bool { return guard.AgentRunning(cfg.DataDir) }

// WatchTrial kills an agent whose new release has not rejoined the cluster in time, so that the
// next start rolls the release back. It returns when there is nothing left to watch.
func WatchTrial(ctx context.Context, base string, pid int, step uint64, log *slog.Logger) error {
	return launcher.Watch(ctx, base, pid, step, log)
}

// RunGuard runs the guard process with the spec that an agent wrote to path.
func RunGuard(ctx context.Context, path string, standby bool, version string, log *slog.Logger) error {
	return guardctl.RunProcess(ctx, path, standby, version, log, leasectl.ConfirmForAgent)
}
