package fencing

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/database"
	"ferryman/agent/guard"
	"ferryman/agent/hooks"
	"ferryman/agent/sentinel"
	"ferryman/dbhooks"
	"ferryman/dbhooks/engine"
	"ferryman/internal/dbca"
	"ferryman/systemd"
)

// This file, with guard_monitor.go and guard_process.go, is the agent's side of the guard, the
// fencing watchdog. It starts the guard process, keeps its version current and forwards the lease
// to it.

// unitDir is the guard's directory when it runs in its own unit (see packaging/systemd).
func unitDir(i config.Instance) string { return filepath.Join(i.RunDir(), "guard") }

// GuardUnits is the part of the supervisor that a Controller uses.
type GuardUnits interface {
	Status(ctx context.Context, name string) (systemd.UnitStatus, error)
	Restart(ctx context.Context, u systemd.Unit) error
	Stop(ctx context.Context, name string) error
	Target(ctx context.Context, name string) (systemd.Target, error)
}

// GuardController starts the guard on the first call that needs it, and replaces a guard of a
// different version. Its fields must be set, and UseUnit and SetCluster called, before concurrent
// use.
type GuardController struct {
	// KeepUnitVersion accepts a guard unit of any version. The unit runs the installed program, so
	// restarting it cannot match an agent that runs from a downloaded release.
	KeepUnitVersion bool
	// OnRearm, if set, is called when a lease resumes after the guard fenced the database.
	OnRearm func()

	version      string
	instance     config.Instance
	spec         guard.Spec
	units        GuardUnits
	databaseUnit string
	inUnit       bool // the guard runs in its own unit, not as the agent's child

	agentStopping atomic.Bool

	mu     sync.Mutex
	client *guard.Client
	target *systemd.Target
}

// NewGuardController returns the controller of the guard for db, which runs in databaseUnit.
func NewGuardController(cfg config.Config, db config.Database, version, databaseUnit string, units GuardUnits) *GuardController {
	spec := guard.Spec{
		Dir: childDir(cfg), Marker: db.DataDir, Listen: db.HealthListen, Sentinel: db.SentinelListen,
		Engine: db.Engine, Database: engine.ServiceOf(db).Config, Exec: db.Exec, PasswordFile: db.PasswordFile,
		AgentDir: cfg.DataDir, TLSDir: cfg.TLS.Dir,
	}
	if database.HasClusterEndpoints(db) {
		spec.Agent, spec.Node, spec.PoolerDir = cfg.ControlSocket, cfg.Node.Name, cfg.PoolerDir()
	}
	if len(cfg.Hooks) > 0 {
		spec.Hooks = cfg.Hooks
		spec.Tells = hooks.Message{Node: cfg.Node.Name, Service: db.Slot}
	}
	if spec.Sentinel != "" {
		spec.Cert, spec.Key = db.TLSCertFile, db.TLSKeyFile
		if spec.Cert == "" && db.DataDir != "" { // without that file, a handshake fails
			spec.Cert, spec.Key = dbca.ServerFile(db.DataDir), dbca.ServerFile(db.DataDir)
		}
	}
	return &GuardController{version: version, instance: cfg.Instance, spec: spec, units: units, databaseUnit: databaseUnit}
}

// childDir is the guard's directory when it runs as the agent's child.
func childDir(cfg config.Config) string { return filepath.Join(cfg.DataDir, "guard") }

// GuardDir returns the directory in which this host's guard keeps its state and its log.
func GuardDir(cfg config.Config) string {
	if _, err := os.Stat(unitDir(cfg.Instance)); err == nil && cfg.Supervisor() == config.SupervisorSystemd {
		return unitDir(cfg.Instance)
	}
	return childDir(cfg)
}

// SetCluster sets the cluster name that the guard passes to hooks.
func (c *GuardController) SetCluster(name string) { c.spec.Tells.Cluster = name }

// UseUnit makes the guard run in its own unit, if that is installed.
func (c *GuardController) UseUnit(ctx context.Context, log *slog.Logger) error {
	st, err := c.units.Status(ctx, c.instance.GuardUnit())
	switch {
	case err != nil:
		return err
	case st.Missing != "" && !st.Active:
		log.Warn("the systemd unit ferryman-guard.service is not installed; running the fencing "+
			"watchdog as a child process of the agent",
			"unit", c.instance.GuardUnit(), "why", st.Missing)
	default:
		c.inUnit, c.spec.Dir = true, unitDir(c.instance)
	}
	return nil
}

func (c *GuardController) servesClients() bool { return c.spec.Listen != "" || c.spec.Sentinel != "" }

func (c *GuardController) neverStarted() bool {
	_, err := os.Stat(c.spec.Dir)
	return errors.Is(err, os.ErrNotExist)
}

// connect returns a client, starting the guard if necessary.
func (c *GuardController) connect(ctx context.Context) (*guard.Client, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.client != nil {
		return c.client, nil
	}
	if err := c.refreshTarget(ctx); c.target == nil {
		return nil, fmt.Errorf("cannot find the database processes for the fencing watchdog (ferryman-guard): %w", err)
	}
	spec := c.spec
	spec.Target = *c.target
	start := c.startChild
	if c.inUnit {
		start = c.startUnit
	}
	client, err := start(ctx, spec)
	if err != nil {
		return nil, err
	}
	c.client = client
	return client, nil
}

// refreshTarget finds the database's processes. It keeps the previous answer if systemd is slow or
// unreachable, because a renewal of the lease is waiting.
func (c *GuardController) refreshTarget(ctx context.Context) error {
	if c.target != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 100*time.Millisecond)
		defer cancel()
	}
	target, err := c.units.Target(ctx, c.databaseUnit)
	if err == nil {
		c.target = &target
	}
	return err
}

func (c *GuardController) startChild(ctx context.Context, spec guard.Spec) (*guard.Client, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	client, err := guard.Start(ctx, spec, program, "guard")
	if err != nil {
		return nil, err
	}
	st, err := client.Check(ctx)
	if err == nil && st.Version != c.version {
		err = client.Replace(ctx, program, "guard")
	}
	return client, err
}

// startUnit restarts the guard's unit unless it already runs with this spec and version. The guard
// keeps its deadline in a file, so a restart does not extend the lease.
func (c *GuardController) startUnit(ctx context.Context, spec guard.Spec) (*guard.Client, error) {
	client, err := guard.Start(ctx, spec, "")
	if err == nil {
		st, err := client.Check(ctx)
		if err == nil && (st.Version == c.version || c.KeepUnitVersion) {
			return client, nil
		}
	}
	if err := c.units.Restart(ctx, systemd.Unit{Name: c.instance.GuardUnit()}); err != nil {
		return nil, err
	}
	client, err = guard.Start(ctx, spec, "")
	// The guard has just read this spec, so ignore a mismatch if the guard is another version.
	if errors.Is(err, guard.ErrAnother) {
		if st, checkErr := client.Check(ctx); checkErr == nil && st.Version != c.version {
			err = nil
		}
	}
	return client, err
}

func (c *GuardController) disconnect() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.client = nil
}

// stop stops the guard. The next call starts it again.
func (c *GuardController) stop(ctx context.Context, client *guard.Client) error {
	if !c.inUnit {
		return client.Quit(ctx)
	}
	c.disconnect()
	return c.units.Stop(ctx, c.instance.GuardUnit())
}

// Check implements lease.Guard. If the guard's unit was stopped, the next call starts it again.
func (c *GuardController) Check(ctx context.Context) error {
	client, err := c.connect(ctx)
	if err == nil {
		_, err = client.Check(ctx)
	}
	if err != nil && c.inUnit {
		c.disconnect()
	}
	return err
}

// Arm implements lease.Guard. It clears an earlier fence of the same epoch, because a new grant
// means that this node is still the primary.
func (c *GuardController) Arm(ctx context.Context, epoch uint64, deadline time.Duration) error {
	client, err := c.connect(ctx)
	if err != nil {
		return err
	}
	_, err = client.SetDeadline(ctx, epoch, deadline)
	if errors.Is(err, dbhooks.ErrFenced) {
		if _, err = client.Disarm(ctx, epoch); err == nil {
			_, err = client.SetDeadline(ctx, epoch, deadline)
		}
		if c.OnRearm != nil {
			c.OnRearm()
		}
	}
	return err
}

// Give implements lease.Guard.
func (c *GuardController) Give(ctx context.Context, epoch uint64) error {
	client, err := c.connect(ctx)
	if err != nil {
		return err
	}
	return client.Give(ctx, epoch)
}

// Given implements lease.Guard.
func (c *GuardController) Given(ctx context.Context) error {
	client, err := c.connect(ctx)
	if err != nil {
		return err
	}
	return client.Given(ctx)
}

// KillReason returns why the guard killed the database process that exited at the given time.
func (c *GuardController) KillReason(exited time.Time) string {
	return guard.Killed(c.spec.Dir, exited)
}

// Fenced implements lease.Guard. It reads a file, because a hung guard must not delay the caller.
func (c *GuardController) Fenced(_ context.Context, epoch uint64) bool {
	return guard.Fenced(c.spec.Dir, epoch)
}

// IsArmed reports whether the guard is enforcing a lease of this node.
func (c *GuardController) IsArmed() bool {
	deadline, _ := guard.Deadline(c.spec.Dir)
	return deadline > 0
}

// HasDeadline reports whether the guard enforces exactly this deadline, and will keep it until the
// next Arm.
func (c *GuardController) HasDeadline(want time.Duration) bool {
	deadline, ordered := guard.Deadline(c.spec.Dir)
	return ordered && deadline == want
}

// Disarm implements lease.Guard.
func (c *GuardController) Disarm(ctx context.Context) error {
	if c.neverStarted() {
		return nil
	}
	client, err := c.connect(ctx)
	if err != nil {
		return err
	}
	st, err := client.Check(ctx)
	if err == nil && st.Epoch > 0 {
		_, err = client.Disarm(ctx, st.Epoch)
	}
	return err
}

// Tell sends the topology to the guard. unbound says why its Sentinel port is not open, if so.
func (c *GuardController) Tell(ctx context.Context, t sentinel.Topology) (unbound string, err error) {
	client, err := c.connect(ctx)
	if err != nil {
		return "", err
	}
	st, err := client.Tell(ctx, t)
	return st.Unbound, err
}

// Dismiss implements lease.Guard. A guard that serves client endpoints keeps running.
func (c *GuardController) Dismiss(ctx context.Context) error {
	if c.neverStarted() && !c.servesClients() {
		return nil
	}
	client, err := c.connect(ctx)
	if err == nil {
		_, err = client.Release(ctx)
	}
	if err == nil && !c.servesClients() && !c.agentStopping.Load() {
		err = c.stop(ctx, client)
	}
	return err
}

// AgentIsStopping makes Dismiss leave the guard running. systemd would queue the guard's stop
// behind that of the agent, which waits for Dismiss.
func (c *GuardController) AgentIsStopping() { c.agentStopping.Store(true) }

// Quit stops the guard even if it serves client endpoints.
func (c *GuardController) Quit(ctx context.Context) error {
	if c.neverStarted() {
		return nil
	}
	if err := c.Disarm(ctx); err != nil {
		return err
	}
	client, err := c.connect(ctx)
	if err != nil {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	err = c.stop(bounded, client)
	if c.inUnit && ctx.Err() == nil && errors.Is(err, context.DeadlineExceeded) {
		return nil // systemd has queued the stop behind the agent's own
	}
	return err
}
