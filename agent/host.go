package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/database"
	"ferryman/agent/installer"
	"ferryman/agent/internal/fencing"
	"ferryman/agent/internal/lifecycle"
	"ferryman/agent/runner"
	"ferryman/dbhooks/nativebackup"
	"ferryman/internal/host/hostfs"
	"ferryman/model"
	"ferryman/systemd"
	"ferryman/upgrade/install"
)

// host holds the runner's dependencies on a real machine.
type host struct {
	services []runner.Service
	units    supervisor
	releases *install.Store
	// addPackage is nil without systemd.
	addPackage func(ctx context.Context, name string) error
	guard      *fencing.GuardController // nil if no service needs a guard
}

type supervisor interface {
	runner.Units
	fencing.GuardUnits
	Close() error
}

// openHost opens the supervisor, the release store and the configured engines. envelope returns the
// signed envelope of the active desired state.
func openHost(
	ctx context.Context, cfg config.Config, version string, envelope func() []byte, log *slog.Logger,
) (h *host, err error) {
	h = &host{}
	defer func() {
		if err != nil {
			_ = h.close()
		}
	}()
	options := install.Options{Log: log, Check: lifecycle.CheckRelease}
	if cfg.Supervisor() == config.SupervisorSystemd {
		bus, err := systemd.NewBus(ctx, log)
		if err != nil {
			return h, err
		}
		h.units = bus
		options.CheckBeside = func(ctx context.Context) error { return checkUnitProgram(ctx, h.releases) }
		root := installer.Client{
			Run: cfg.Instance.RunDir(), State: installer.StateDirOf(cfg.Instance), Instance: cfg.Instance,
			Envelope: envelope, Once: bus.Once,
			Look: installer.InstalledVersion(cfg.Instance),
		}
		options.Packages, h.addPackage = root, root.Add
	} else if h.units, err = systemd.NewSupervisor(filepath.Join(cfg.DataDir, "units"), log); err != nil {
		return h, err
	}
	if h.releases, err = install.Open(cfg.Home(), options); err != nil {
		return h, err
	}
	if err := h.releases.Clean(ctx); err != nil {
		log.Warn("could not remove the files left over from earlier release downloads", "error", err)
	}
	all := cfg.All()
	var traits []model.Traits
	for _, db := range all {
		s, err := database.NewService(ctx, cfg, db)
		if err != nil {
			return h, err
		}
		s.Backups = nativebackup.For(s.Engine, db.Engine, database.BackupWorkDir(cfg, db))
		h.services, traits = append(h.services, s), append(traits, s.Engine.Traits())
		sharesEngine := func(o config.Database) bool { return o.Slot != db.Slot && o.Engine == db.Engine }
		if slices.ContainsFunc(all, sharesEngine) {
			continue
		}
		if err := h.releases.Alone(ctx, db.Engine, db.Slot); err != nil {
			log.Warn("cannot record the service's database release as the engine's current one",
				"service", db.Slot, "error", err)
		}
	}
	i, err := database.Guarded(all, traits)
	if err != nil || i < 0 {
		return h, err
	}
	h.guard = fencing.NewGuardController(cfg, all[i], version, h.services[i].Unit, h.units)
	h.guard.KeepUnitVersion = lifecycle.RunningRelease(h.releases) != ""
	h.services[i].Killed = h.guard.KillReason
	if cfg.Supervisor() == config.SupervisorSystemd {
		err = h.guard.UseUnit(ctx, log)
	}
	return h, err
}

// checkUnitProgram fails if /usr/bin/ferryman, which starts the database, predates major upgrades
// and so would start half-converted data at boot, or if its Debian package lets pg_dropcluster
// delete the upgraded database. A rollout upgrades the agent but not the package.
func checkUnitProgram(ctx context.Context, releases *install.Store) error {
	const program = "/usr/bin/ferryman"
	if lifecycle.RunningRelease(releases) == "" {
		return nil
	}
	if err := exec.CommandContext(ctx, program, "relocate", "--force", "--help").Run(); err != nil {
		return fmt.Errorf("%w: %s, which starts the database, is too old for a major upgrade (%w); upgrade "+
			"Ferryman's own package on this host", model.ErrRefused, program, err)
	}
	_, notDebian := os.Stat("/usr/lib/ferryman/check-removal")
	if _, unguarded := os.Stat("/usr/lib/ferryman/pg_dropcluster"); notDebian == nil && unguarded != nil {
		return fmt.Errorf("%w: Ferryman's own package on this host is too old to protect the upgraded database "+
			"from pg_dropcluster; upgrade that package", model.ErrRefused)
	}
	return nil
}

// ignoreUnitOrder lets a stopping agent finish a restart of its database.
func (h *host) ignoreUnitOrder() {
	if h == nil {
		return
	}
	if bus, ok := h.units.(*systemd.Bus); ok {
		bus.IgnoreOrder()
	}
}

// mountProblem returns which of the agent, the guard and the databases sees a replaced disk, or "".
func (h *host) mountProblem(i config.Instance, databases ...model.ServiceStatus) string {
	if h == nil { // the agent is embedded, with its own dependencies
		return ""
	}
	err := hostfs.CheckMountsCurrent("the agent", os.Getpid())
	if bus, ok := h.units.(*systemd.Bus); ok && err == nil && h.guard != nil {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		// While the unit starts, its process shows the mounts of a half-built sandbox.
		if guard, _ := bus.Status(ctx, i.GuardUnit()); guard.State == systemd.StateRunning && guard.PID > 0 {
			err = hostfs.CheckMountsCurrent("the guard", guard.PID)
		}
	}
	for _, svc := range databases { // a server archives its WAL from within its own unit
		if err == nil && svc.Instance.Running {
			err = hostfs.CheckMountsCurrent("the database", svc.Instance.PID)
		}
	}
	if err != nil {
		return err.Error()
	}
	return ""
}

// permissionProblems returns what keeps the agent from controlling its units, or the guard from
// fencing.
func (h *host) permissionProblems(ctx context.Context, i config.Instance) []string {
	bus, ok := h.units.(*systemd.Bus)
	if !ok {
		return nil
	}
	var units []string
	for _, s := range h.services {
		units = append(units, s.Unit)
	}
	if h.guard == nil {
		return bus.Problems(ctx, "", units...)
	}
	return bus.Problems(ctx, i.GuardUnit(), units...)
}

// close releases all connections. The databases keep running.
func (h *host) close() error {
	var errs []error
	for _, s := range h.services {
		errs = append(errs, database.CloseEngine(s.Engine))
	}
	if h.units != nil {
		errs = append(errs, h.units.Close())
	}
	return errors.Join(errs...)
}

// watchHost describes a real host in the node's status.
func (n *node) watchHost(ctx context.Context) {
	if n.deps.Units == nil {
		var packages sync.WaitGroup
		packages.Go(func() { n.packages.Run(ctx) })
		n.hostProbe.Run(ctx)
		packages.Wait()
	}
}

// addPackage installs an extra package. The status that has the outcome also has the package.
func (n *node) addPackage(ctx context.Context, name string) error {
	defer n.packages.Refresh()
	return n.host.addPackage(ctx, name)
}

// startHostTask starts a root unit. A witness has no connection to systemd otherwise.
func (n *node) startHostTask(ctx context.Context, op model.Op) error {
	bus, err := systemd.NewBus(ctx, n.log)
	if err != nil {
		return err
	}
	defer bus.Close()
	i := n.cfg.Instance
	client := installer.Client{Run: i.RunDir(), State: installer.StateDirOf(i), Instance: i, Envelope: n.envelope, Once: bus.Once}
	return client.StartHostTask(ctx, op, n.group.State().HostPolicy())
}
