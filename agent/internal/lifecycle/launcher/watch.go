package launcher

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"time"

	"ferryman/agent/guard"
	"ferryman/model"
	"ferryman/systemd"
	"ferryman/upgrade/install"
)

// startWatcher starts a process that watches this one across exec. The watcher detaches, so that no
// agent has to reap it.
func startWatcher(releasesDir, self string, step uint64) error {
	c := exec.Command(self, "watch-trial", "--store", releasesDir,
		"--agent", fmt.Sprint(os.Getpid()), "--step", fmt.Sprint(step), "--detach")
	c.Stderr = os.Stderr
	return c.Run()
}

// Watch kills an agent whose new release has not rejoined the cluster in time, so that the next
// start rolls the release back. It returns when there is nothing left to watch.
func Watch(ctx context.Context, releasesDir string, pid int, step uint64, log *slog.Logger) error {
	process, err := systemd.FindProcess(pid)
	if err != nil {
		return err
	}
	store, err := install.Open(releasesDir, install.Options{Log: log})
	if err != nil {
		return err
	}
	var trial install.Trial
	for {
		// If the upgrade record becomes unreadable, keep its last value: the agent cannot update
		// it.
		if latest, err := store.Trial(model.AgentEngine); err == nil {
			trial = latest
		} else if trial.Step == 0 {
			return err
		}
		if !trial.Open() || trial.Arrived || trial.Step != step {
			return nil
		}
		remaining := trial.Until - guard.Boottime()
		if remaining <= 0 {
			log.Error("the new agent release did not rejoin the cluster in time; killing it to roll back",
				"version", trial.Version, "limit", trial.Limit, "pid", pid)
			return process.Kill()
		}
		poll, cancel := context.WithTimeout(ctx, min(remaining, time.Second))
		err = process.Wait(poll)
		cancel()
		if err == nil || ctx.Err() != nil {
			return nil // the agent exited, and its next start is counted
		}
	}
}
