package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman"
	"ferryman/agent/config"
	"ferryman/agent/installer"
	"ferryman/agent/runner"
	"ferryman/dbhooks"
	"ferryman/dbhooks/demodb"
	"ferryman/dbhooks/exec"
	"ferryman/dbhooks/postgres"
	"ferryman/dbhooks/redis"
	"ferryman/systemd"
	"ferryman/upgrade/install"
)

// host is what the runner works with on a real machine.
type host struct {
	services []runner.Service
	units    units
	releases *install.Store
	guard    Guard
	clients  Clients
}

type units interface {
	runner.Units
	Restart(ctx context.Context, u systemd.Unit) error
	Target(ctx context.Context, name string) (systemd.Target, error)
	Close() error
}

// openHost makes the service manager, the installed releases and the engines
// that the configuration names. A witness has no service. Envelope is what the
// document in force came in.
func openHost(ctx context.Context, cfg config.Config, version string, envelope func() []byte, log *slog.Logger) (h *host, err error) {
	h = &host{}
	defer func() {
		if err != nil {
			_ = h.close()
		}
	}()
	options := install.Options{Log: log, Check: checkAgent}
	if cfg.Supervisor() == config.SupervisorSystemd {
		bus, err := systemd.NewBus(ctx, log)
		if err != nil {
			return h, err
		}
		h.units = bus
		options.Packages = installer.Client{Run: installer.RunDir, State: installer.StateDir, Envelope: envelope, Once: bus.Once,
			Look: installedVersion}
	} else if h.units, err = systemd.NewSupervisor(filepath.Join(cfg.DataDir, "units"), log); err != nil {
		return h, err
	}
	if h.releases, err = install.Open(StoreDir(cfg), options); err != nil {
		return h, err
	}
	if err := h.releases.Clean(ctx); err != nil {
		log.Warn("what earlier downloads left could not be removed", "error", err)
	}
	all := cfg.All()
	var traits []ferryman.Traits
	for _, db := range all {
		s, err := service(ctx, cfg, db)
		if err != nil {
			return h, err
		}
		h.services, traits = append(h.services, s), append(traits, s.Engine.Traits())
		if !slices.ContainsFunc(all, func(o config.Database) bool { return o.Slot != db.Slot && o.Engine == db.Engine }) {
			if err := h.releases.Alone(ctx, db.Engine, db.Slot); err != nil {
				log.Warn("an older agent may start another version of the database", "service", db.Slot, "error", err)
			}
		}
	}
	i, err := guarded(all, traits)
	if err != nil || i < 0 {
		return h, err
	}
	k := newKeeper(cfg, all[i], version, h.services[i], h.units)
	h.services[i].Killed = k.killed
	k.release = runningRelease(h.releases) != ""
	if cfg.Supervisor() == config.SupervisorSystemd {
		if err = k.useUnit(ctx, log); err != nil {
			return h, err
		}
	}
	h.guard, h.clients = k, k
	return h, nil
}

// service is how one of this node's databases is run.
func service(ctx context.Context, cfg config.Config, db config.Database) (runner.Service, error) {
	engine, err := newEngine(ctx, db)
	if err != nil {
		return runner.Service{}, err
	}
	s := runner.Service{
		Service: ferryman.Service{Slot: db.Slot, Engine: db.Engine, Tier: db.Tier, Address: db.Address},
		Engine:  engine,
		Unit:    cmp.Or(db.Unit, "ferryman-"+db.Slot),
		Mark:    func(epoch uint64) error { return dbhooks.FenceMarker(db.DataDir, epoch) },
	}
	if db.Unit == "" {
		s.LogFile = filepath.Join(cfg.DataDir, db.Slot+".log")
	}
	if db.Supervisor == config.SupervisorSystemd {
		named := ""
		if len(cfg.All()) > 1 {
			named = db.Slot
		}
		s.Unfit = func(st systemd.UnitStatus) string { return unfit(s.Unit, named, leads(engine), st) }
	}
	return s, nil
}

// leads tells whether what this engine runs can be its cluster's primary.
func leads(e dbhooks.Engine) bool { return e.Traits().Primaries == 1 }

// guarded is the place of the service that the guard is for; -1 where there is none. It is one at
// most: a guard holds one lease, and a cluster has one primary. It also refuses what no engine has.
func guarded(all []config.Database, traits []ferryman.Traits) (int, error) {
	found := -1
	for i, db := range all {
		if tiers := traits[i].Tiers; db.Tier != "" && !slices.Contains(tiers, db.Tier) {
			return -1, fmt.Errorf("tier %q of service %s: %w: engine %s has %s", db.Tier, db.Slot, ferryman.ErrInvalid, db.Engine,
				cmp.Or(strings.Join(tiers, ", "), "none: leave it out"))
		}
		if len(all) > 1 && traits[i].Primaries != 1 && db.HealthListen == "" && db.SentinelListen == "" {
			continue // else one that is alone would have none that only answers others
		}
		if found >= 0 {
			return -1, fmt.Errorf("services %s and %s: %w: each has a primary by its engine, or answers others (health_listen, sentinel_listen), which takes a guard; "+
				"a node has one: run one of them in a cluster of its own", all[found].Slot, db.Slot, ferryman.ErrInvalid)
		}
		found = i
	}
	return found, nil
}

// installedVersion asks the host's package manager.
func installedVersion(ctx context.Context, name string) (string, error) {
	tool, err := install.ToolOf(install.OnHost{}, install.Keep(installer.KeepDir(installer.StateDir)))
	if err != nil {
		return "", err
	}
	return tool.Installed(ctx, name)
}

// StoreDir is where the releases of this host are.
func StoreDir(cfg config.Config) string { return cfg.Home() }

// unfit says why a unit may start the database with writes: its next start, or
// systemd by itself, would not ask `ferryman database`, as `ferryman setup` has
// it. Then neither a guard nor a lease keeps it from a second life. A service that
// is no primary ever would not run the release that is selected. Slot is what the
// command has to name, where the node runs several.
func unfit(unit, slot string, leads bool, st systemd.UnitStatus) string {
	why, so := "", ""
	if leads {
		so = ", so this node holds no lease of a primary, and becomes none while failover is automatic"
	}
	command := strings.Fields(st.Command)
	at := slices.Index(command, "--slot")
	switch {
	case len(command) < 2 || filepath.Base(command[0]) != "ferryman" || command[1] != "database" || strings.Contains(st.Command, "; "):
		what := "it may come up with writes that nobody gave it"
		if !leads {
			what = "it may run another release than the cluster wants"
		}
		why = fmt.Sprintf("starts %q and not `ferryman database`: %s", st.Command, what)
	case slot != "" && (at < 0 || at+1 == len(command) || command[at+1] != slot):
		why = fmt.Sprintf("starts %q, and not service %s of this node", st.Command, slot)
	case leads && st.Restart != "no":
		why = fmt.Sprintf("has Restart=%s: systemd may start again what a fence has ended", st.Restart)
	default:
		return ""
	}
	return fmt.Sprintf("unit %s %s%s; on this host: sudo ferryman setup", unit, why, so)
}

// DatabaseCommand is how the database of this node is run, for the unit that
// runs it: without writes, from the release that is current. It prepares what
// the start needs. Of several services cfg.Narrow has one.
func DatabaseCommand(ctx context.Context, cfg config.Config, log *slog.Logger) (dbhooks.Command, error) {
	db, err := cfg.Service("")
	if err != nil {
		return dbhooks.Command{}, err
	}
	home, err := currentHome(db, log)
	if err != nil {
		return dbhooks.Command{}, err
	}
	engine, err := newEngine(ctx, db)
	if err != nil {
		return dbhooks.Command{}, err
	}
	return engine.Command(ctx, home)
}

// prepareStop bounds what comes before a database is asked to stop; it is tried again
// after prepareAgain where that stop would lose data.
const (
	prepareStop  = 20 * time.Second
	prepareAgain = 10 * time.Second
)

// PrepareDatabaseStop has the database that runs make a following start quick,
// as the step before a planned stop does. Nothing calls a stop off that systemd has
// begun: so it waits while that would lose data, and says why.
func PrepareDatabaseStop(ctx context.Context, cfg config.Config, log *slog.Logger) error {
	db, err := cfg.Service("")
	if err != nil || pausedOnDisk(db) {
		return err
	}
	bound, cancel := context.WithTimeout(ctx, prepareStop)
	defer cancel()
	engine, err := newEngine(bound, db)
	if err != nil || !engine.Traits().Can(ferryman.OpCheckpoint) {
		return err
	}
	for {
		err := checkpoint(ctx, engine)
		if w := works(ctx, engine, err); w != nil {
			log.Info("the database is stopped once it is ready for that", "work", w.String())
			continue
		}
		if !errors.Is(err, dbhooks.ErrOnlyCopy) {
			return err
		}
		log.Warn("the database runs on until its stop loses nothing", "err", err)
		select {
		case <-ctx.Done():
			return err
		case <-time.After(prepareAgain):
		}
	}
}

func checkpoint(ctx context.Context, engine dbhooks.Engine) error {
	ctx, cancel := context.WithTimeout(ctx, prepareStop)
	defer cancel()
	_, err := engine.Do(ctx, ferryman.OpCheckpoint, ferryman.Args{})
	return err
}

// works is what a database still does that was not ready for its stop in time.
func works(ctx context.Context, engine dbhooks.Engine, late error) *ferryman.Work {
	if !errors.Is(late, context.DeadlineExceeded) && !errors.Is(late, os.ErrDeadlineExceeded) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, prepareStop)
	defer cancel()
	in, err := engine.Status(ctx)
	if err != nil || in.Version == "" {
		return nil
	}
	return in.Work
}

// currentHome is the directory of the release that is current; empty where none
// is managed. It makes nothing: a database's unit may write next to nowhere.
func currentHome(db config.Database, log *slog.Logger) (string, error) {
	if _, err := os.Stat(db.Home); errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	releases, err := install.Open(db.Home, install.Options{Log: log})
	if err != nil {
		return "", err
	}
	current, err := releases.CurrentOf(db.Engine, db.Slot)
	if errors.Is(err, install.ErrNone) {
		return "", nil
	}
	return current.Path, err
}

func newEngine(ctx context.Context, db config.Database) (dbhooks.Engine, error) {
	return NewEngine(ctx, db.Engine, engineConfig(db), db.PasswordFile, db.Exec)
}

// engineConfig is without the password.
func engineConfig(db config.Database) dbhooks.Config {
	extra := map[string]string{"sync_replicas": fmt.Sprint(db.SyncReplicas), redis.ConfigFile: db.ConfigFile, redis.Connect: db.Connect,
		redis.TLSCA: db.TLSCAFile, redis.TLSCert: db.TLSCertFile, redis.TLSKey: db.TLSKeyFile, redis.TLSServerName: db.TLSServerName,
		postgres.Locale: db.Locale, postgres.Encoding: db.Encoding, postgres.Checksums: db.DataChecksums,
		postgres.PGData: db.PGData, postgres.CloneCommand: db.CloneCommand, postgres.CloneFrom: db.CloneFrom,
		"tier": db.Tier}
	maps.DeleteFunc(extra, func(_, v string) bool { return v == "" })
	return dbhooks.Config{Address: db.Address, Listen: db.Listen, Dir: db.DataDir, Program: db.Program, Username: db.Username, Extra: extra}
}

// NewEngine makes the engine of that name, as database.engine has it. The
// password is read from its file, if there is one; hook is the program of the
// engine exec.
func NewEngine(ctx context.Context, name string, c dbhooks.Config, passwordFile, hook string) (dbhooks.Engine, error) {
	if passwordFile != "" {
		var err error
		if c.Password, err = readPassword(passwordFile); err != nil {
			return nil, err
		}
		c.ReadPassword = passwordReader(passwordFile, c.Password)
	}
	switch name {
	case config.EngineDemodb:
		return demodb.New(c), nil
	case config.EngineRedis:
		return redis.New(c), nil
	case config.EnginePostgreSQL:
		return postgres.New(c), nil
	case config.EngineExec:
		return exec.New(ctx, c, hook)
	}
	return nil, fmt.Errorf("database.engine %s: %w", name, ferryman.ErrUnsupported)
}

// close gives up what is held. The services go on running.
func (h *host) close() error {
	var errs []error
	for _, s := range h.services {
		if c, ok := s.Engine.(interface{ Close() error }); ok {
			errs = append(errs, c.Close())
		}
	}
	if h.units != nil {
		errs = append(errs, h.units.Close())
	}
	return errors.Join(errs...)
}
