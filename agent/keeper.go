package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"ferryman"
	"ferryman/agent/config"
	"ferryman/agent/guard"
	"ferryman/agent/hooks"
	"ferryman/agent/rpc"
	"ferryman/agent/runner"
	"ferryman/agent/sentinel"
	"ferryman/dbhooks"
	"ferryman/systemd"
)

// unitDir is the guard's own where its unit keeps it (packaging/systemd).
const unitDir = "/run/ferryman/guard"

// keeper is the agent's end of its guard. The guard is started with the first
// call that needs it, and by a newer agent in the place of an older one's.
type keeper struct {
	version string
	spec    guard.Spec
	target  func(context.Context) (systemd.Target, error)
	units   units
	kept    bool   // by its unit
	fenced  func() // nil, or called when a lease goes on after a fence
	release bool   // this agent is not the one that the host has installed, as its unit's guard is

	mu     sync.Mutex
	client *guard.Client
}

// newKeeper describes the guard of one service.
func newKeeper(cfg config.Config, db config.Database, version string, s runner.Service, units units) *keeper {
	k := &keeper{version: version, units: units, target: func(ctx context.Context) (systemd.Target, error) { return units.Target(ctx, s.Unit) }}
	k.spec = guard.Spec{Dir: guardDir(cfg), Marker: db.DataDir, Listen: db.HealthListen, Sentinel: db.SentinelListen,
		Engine: db.Engine, Database: engineConfig(db), Exec: db.Exec, PasswordFile: db.PasswordFile}
	k.spec.AgentDir, k.spec.TLSDir = cfg.DataDir, cfg.TLS.Dir
	if asksAll(db) {
		k.spec.Agent, k.spec.Node = cfg.ControlSocket, cfg.Node.Name
	}
	if len(cfg.Hooks) > 0 {
		k.spec.Hooks = cfg.Hooks
		k.spec.Tells = hooks.Message{Node: cfg.Node.Name, Service: db.Slot}
	}
	if k.spec.Sentinel != "" {
		k.spec.Cert, k.spec.Key = db.TLSCertFile, db.TLSKeyFile
	}
	return k
}

// asksAll tells that the health endpoints of a service speak of its cluster, too.
func asksAll(db config.Database) bool {
	return db.Engine == config.EnginePostgreSQL && db.HealthListen != ""
}

// serves tells that the guard answers others, whatever failover.mode is.
func (k *keeper) serves() bool { return k.spec.Listen != "" || k.spec.Sentinel != "" }

// guardDir is the guard's own where the agent keeps it.
func guardDir(cfg config.Config) string { return filepath.Join(cfg.DataDir, "guard") }

// GuardDir is where the guard of this host keeps its state and its log: its
// unit's, if that was used.
func GuardDir(cfg config.Config) string {
	if _, err := os.Stat(unitDir); err == nil && cfg.Supervisor() == config.SupervisorSystemd {
		return unitDir
	}
	return guardDir(cfg)
}

// useUnit has the guard's unit keep it, if the host has one.
func (k *keeper) useUnit(ctx context.Context, log *slog.Logger) error {
	st, err := k.units.Status(ctx, config.GuardUnit)
	switch {
	case err != nil:
		return err
	case st.Missing != "" && !st.Active:
		log.Warn("the guard is a child of the agent, as its unit is not installed", "unit", config.GuardUnit, "why", st.Missing)
	default:
		k.kept, k.spec.Dir = true, unitDir
	}
	return nil
}

// open starts the guard if need be.
func (k *keeper) open(ctx context.Context) (*guard.Client, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.client != nil {
		return k.client, nil
	}
	target, err := k.target(ctx)
	if err != nil {
		return nil, fmt.Errorf("what the guard would end: %w", err)
	}
	spec := k.spec
	spec.Target = target
	if k.kept {
		client, err := k.openUnit(ctx, spec)
		if err == nil {
			k.client = client
		}
		return client, err
	}
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	client, err := guard.Start(ctx, spec, program, "guard")
	if err != nil {
		return nil, err
	}
	st, err := client.Check(ctx)
	if err == nil && st.Version != k.version {
		err = client.Replace(ctx, program, "guard")
	}
	if err != nil {
		return nil, err
	}
	k.client = client
	return client, nil
}

// openUnit starts the guard's unit, and starts it anew where it is for something
// else or of another version. Its state is in a file: it goes on with the same
// deadline.
func (k *keeper) openUnit(ctx context.Context, spec guard.Spec) (*guard.Client, error) {
	client, err := guard.Start(ctx, spec, "")
	if err == nil {
		st, err := client.Check(ctx)
		if err == nil && (st.Version == k.version || k.release) {
			return client, nil
		}
	}
	if err := k.units.Restart(ctx, systemd.Unit{Name: config.GuardUnit}); err != nil {
		return nil, err
	}
	client, err = guard.Start(ctx, spec, "")
	if errors.Is(err, guard.ErrAnother) { // it has just read the file: one of another version makes something else of it
		if st, bad := client.Check(ctx); bad == nil && st.Version != k.version {
			err = nil
		}
	}
	return client, err
}

// Check implements lease.Guard. A guard whose unit was stopped is started again
// by the next call.
func (k *keeper) Check(ctx context.Context) error {
	client, err := k.open(ctx)
	if err == nil {
		_, err = client.Check(ctx)
	}
	if err != nil && k.kept {
		k.forget()
	}
	return err
}

func (k *keeper) forget() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.client = nil
}

// end ends the guard. The next call starts it again.
func (k *keeper) end(ctx context.Context, client *guard.Client) error {
	if !k.kept {
		return client.Quit(ctx)
	}
	k.forget()
	return k.units.Stop(ctx, config.GuardUnit)
}

// Arm implements lease.Guard. A fence of before at the same epoch is taken note
// of: the grant says that this node may have its database again.
func (k *keeper) Arm(ctx context.Context, epoch uint64, deadline time.Duration) error {
	client, err := k.open(ctx)
	if err != nil {
		return err
	}
	_, err = client.Arm(ctx, epoch, deadline)
	if errors.Is(err, dbhooks.ErrFenced) {
		if _, err = client.Disarm(ctx, epoch); err == nil {
			_, err = client.Arm(ctx, epoch, deadline)
		}
		if k.fenced != nil {
			k.fenced()
		}
	}
	return err
}

// Give implements lease.Guard.
func (k *keeper) Give(ctx context.Context, epoch uint64) error {
	client, err := k.open(ctx)
	if err != nil {
		return err
	}
	return client.Give(ctx, epoch)
}

// Given implements lease.Guard.
func (k *keeper) Given(ctx context.Context) error {
	client, err := k.open(ctx)
	if err != nil {
		return err
	}
	return client.Given(ctx)
}

// killed says why the guard killed the database that ended then.
func (k *keeper) killed(ended time.Time) string { return guard.Killed(k.spec.Dir, ended) }

// Fenced implements lease.Guard. It asks no process: there is no time for one that
// hangs.
func (k *keeper) Fenced(_ context.Context, epoch uint64) bool { return guard.Fenced(k.spec.Dir, epoch) }

// Disarm implements lease.Guard. A guard that was never there has nothing to
// let be.
func (k *keeper) Disarm(ctx context.Context) error {
	if _, err := os.Stat(k.spec.Dir); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	client, err := k.open(ctx)
	if err != nil {
		return err
	}
	st, err := client.Check(ctx)
	if err == nil && st.Epoch > 0 {
		_, err = client.Disarm(ctx, st.Epoch)
	}
	return err
}

// Tell implements clients.
func (k *keeper) Tell(ctx context.Context, t sentinel.Topology) (unbound string, err error) {
	client, err := k.open(ctx)
	if err != nil {
		return "", err
	}
	st, err := client.Tell(ctx, t)
	return st.Unbound, err
}

// Dismiss implements lease.Guard: a guard that answers others goes on for them.
func (k *keeper) Dismiss(ctx context.Context) error {
	if _, err := os.Stat(k.spec.Dir); errors.Is(err, os.ErrNotExist) && !k.serves() {
		return nil
	}
	client, err := k.open(ctx)
	if err == nil {
		_, err = client.Release(ctx)
	}
	if err == nil && !k.serves() {
		err = k.end(ctx, client)
	}
	return err
}

// Quit implements Guard.
func (k *keeper) Quit(ctx context.Context) error {
	if _, err := os.Stat(k.spec.Dir); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err := k.Disarm(ctx); err != nil {
		return err
	}
	client, err := k.open(ctx)
	if err != nil {
		return err
	}
	asked, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if err = k.end(asked, client); k.kept && ctx.Err() == nil && errors.Is(err, context.DeadlineExceeded) {
		return nil // systemd knows: when it stops the agent itself, the guard's turn comes after that
	}
	return err
}

// RunGuard is the guard's process, with the spec that an agent wrote.
func RunGuard(ctx context.Context, path string, standby bool, version string, log *slog.Logger) error {
	spec, err := guard.ReadSpec(path)
	if err != nil {
		return err
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	return guard.Run(ctx, guard.Config{
		Spec: spec, Version: version, Program: program, Args: []string{"guard", "--spec", path},
		Standby: standby, Alone: os.Getenv("NOTIFY_SOCKET") != "", Log: log,
		Engine: func(ctx context.Context) (dbhooks.Engine, error) {
			return NewEngine(ctx, spec.Engine, spec.Database, spec.PasswordFile, spec.Exec)
		},
		Cluster:  func(ctx context.Context) (ferryman.Report, error) { return knows(ctx, spec.Agent) },
		Failsafe: func(ctx context.Context) { confirmForAgent(ctx, spec, log) },
		Watchdog: systemd.Watchdog,
		Ready: func() {
			if err := systemd.Ready(); err != nil {
				log.Warn("systemd was not told that the guard holds", "error", err)
			}
		},
	})
}

// knows is what the agent of a socket can say of the cluster: as its leader sees it, or where none
// answers, what the agent knows by itself.
func knows(ctx context.Context, socket string) (ferryman.Report, error) {
	client, err := rpc.DialControl(socket)
	if err != nil {
		return ferryman.Report{}, err
	}
	defer client.Close()
	local, err := client.Local(ctx)
	if err != nil {
		return ferryman.Report{}, err
	}
	if rep, err := client.Report(ctx); err == nil {
		return rep, nil
	}
	own := ferryman.NodeView{Status: local.Status, Known: true, Reachable: true}
	return ferryman.Report{Time: time.Now(), State: local.State, View: ferryman.View{Nodes: map[ferryman.NodeID]ferryman.NodeView{local.Status.ID: own}}}, nil
}
