package guard

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/host/filelock"
	"ferryman/model"
	"ferryman/systemd"
)

// Config configures one guard process.
type Config struct {
	Spec    Spec
	Version string
	// Engine creates the engine for graceful fences and health checks, if the Spec names one. It is
	// called on first use and again after a failure, so that a broken engine cannot keep the guard
	// from killing the database.
	Engine func(context.Context) (dbhooks.Engine, error)
	// Cluster asks the agent for the cluster report, if the Spec names an agent. The result is
	// informational only, because the agent may be down.
	Cluster func(context.Context) (model.Report, error)
	// Failsafe, if set, runs in the active guard until ctx is done. While the agent is stopped, it
	// confirms to the primary that this node will not be promoted.
	Failsafe func(ctx context.Context)
	// Program and Args start another guard for the same Spec; --standby is added for a standby.
	Program string
	Args    []string
	// Standby reports that an active guard started this one.
	Standby bool
	// Alone reports that a service manager restarts the guard, so that it needs no standby.
	Alone bool
	// Hang is how long the active guard may be unresponsive before the standby kills it, within
	// 50%. The default is 500 ms.
	Hang time.Duration
	// Ready, if set, is called once the guard has loaded its state and is listening.
	Ready func()
	// Watchdog, if set, notifies the service manager until ctx is done, as long as alive returns
	// nil. Without a standby, nothing else detects a hung guard.
	Watchdog func(ctx context.Context, alive func(context.Context) error) error
	Log      *slog.Logger
}

// guard is the state common to active and standby guards.
type guard struct {
	Config
	boot string
	pid  int
	lock *filelock.File // locked by the active guard, whose identity it contains
}

// errRetired means that this process is not needed because another guard is running.
var errRetired = errors.New("another fencing watchdog is already running")

// Run runs a guard until ctx is done or the guard is replaced, told to quit or not needed. The
// process must exit afterwards, because a standby leaves behind a thread that waits for the lock.
func Run(ctx context.Context, cfg Config) error {
	if err := cfg.Spec.Check(); err != nil {
		return err
	}
	if cfg.Hang <= 0 {
		cfg.Hang = 500 * time.Millisecond
	}
	boot, err := systemd.BootID()
	if err != nil {
		return fmt.Errorf("fencing watchdog: %w", err)
	}
	if err := os.MkdirAll(cfg.Spec.Dir, 0o700); err != nil {
		return fmt.Errorf("fencing watchdog: %w", err)
	}
	lock, err := filelock.Open(filepath.Join(cfg.Spec.Dir, "lock"))
	if err != nil {
		return fmt.Errorf("fencing watchdog: %w", err)
	}
	g := &guard{cfg, boot, os.Getpid(), lock}
	g.Log = g.Log.With("pid", g.pid)
	err = g.acquire(ctx)
	switch {
	case err == nil:
		return g.lead(ctx)
	case ctx.Err() != nil:
		return nil
	case errors.Is(err, errRetired) && !cfg.Alone:
		g.Log.Info("fencing watchdog: this process is not needed and is exiting", "because", err)
		return nil
	}
	return err
}

// acquire returns nil once this process holds the lock.
func (g *guard) acquire(ctx context.Context) error {
	if g.Standby {
		return g.runStandby(ctx)
	}
	err := g.lock.TryLock()
	if errors.Is(err, filelock.ErrLocked) {
		return g.runStandby(ctx) // the holder may be hung, with no standby to kill it
	}
	if err != nil {
		return fmt.Errorf("fencing watchdog: lock %s: %w", g.Spec.Dir, err)
	}
	return nil
}

// writeLockOwner writes this process's identity to the lock file.
func (g *guard) writeLockOwner() error {
	self, err := systemd.FindProcess(g.pid)
	if err != nil {
		return err
	}
	raw, err := json.Marshal(self)
	if err != nil {
		return err
	}
	if err := g.lock.Truncate(0); err != nil {
		return err
	}
	_, err = g.lock.WriteAt(raw, 0)
	return err
}

// holder returns the current or last holder of the lock. A process identity is not reused until the
// next boot.
func (g *guard) holder() (systemd.Process, error) {
	var p systemd.Process
	raw, err := os.ReadFile(g.lock.Name())
	if err == nil {
		err = json.Unmarshal(raw, &p)
	}
	return p, err
}
