package redis

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"ferryman/dbhooks"
	"ferryman/dbhooks/handback"
	"ferryman/dbhooks/redis/internal/aof"
	"ferryman/dbhooks/redis/internal/binaries"
	"ferryman/dbhooks/redis/internal/certs"
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/dbhooks/redis/internal/datadir"
	"ferryman/dbhooks/redis/internal/drift"
	"ferryman/dbhooks/redis/internal/info"
	"ferryman/dbhooks/redis/internal/local"
	"ferryman/dbhooks/redis/internal/persistence"
	"ferryman/dbhooks/redis/internal/replication"
	"ferryman/dbhooks/redis/internal/serverconf"
	"ferryman/dbhooks/redis/internal/session"
	"ferryman/model"
)

// Engine drives one Redis or Valkey server; it is a dbhooks.Engine.
type Engine struct {
	cfg        dbhooks.Config
	defaultLog func() string // returns the log file for a server without logfile, or ""

	dialer      *session.Dialer
	dir         *datadir.Dir
	server      *local.Server
	config      *serverconf.Manager
	log         *serverLog
	persistence *persistence.Manager
	drift       *drift.Watcher
	replication *replication.Manager
	role        *roleManager
	pause       *pauseRecorder
	checker     *checker
	adoption    *adoptionChecker
	monitor     *monitor
	backup      *backupManager
}

var _ interface {
	dbhooks.Engine
	dbhooks.Binder
	dbhooks.ForkFinder
	dbhooks.PeerProber
	dbhooks.Sender
	dbhooks.Snapshotter
	dbhooks.Tender
	handback.Engine
} = (*Engine)(nil)

// New returns the engine of the server that cfg describes.
func New(cfg dbhooks.Config) *Engine { return assemble(cfg, nil, unitLogFile) }

// assemble returns an engine, which is bound to the connection held unless that is nil.
func assemble(cfg dbhooks.Config, held *session.Client, defaultLog func() string) *Engine {
	e := &Engine{cfg: cfg, defaultLog: defaultLog}
	e.dialer = session.New(cfg)
	e.dir = datadir.New(cfg.Dir)
	e.server = local.New(cfg, e.dialer, e.dir, held)
	e.config = serverconf.New(cfg, e.dir, e.server)
	e.log = newServerLog(cfg, e.dir)
	e.persistence = persistence.New(cfg, e.dir, e.server, e.config)
	e.drift = drift.New(cfg, e.dialer, e.dir, e.server, e.config)
	e.replication = replication.New(cfg, e.dialer, e.dir, e.server, e.config, e.persistence, e.drift)
	e.role = newRoleManager(cfg, e.dialer, e.dir, e.persistence, e.replication)
	e.pause = newPauseRecorder(cfg, e.dialer, e.dir)
	e.checker = newChecker(cfg, e.dialer, e.dir, e.config, e.persistence, e.drift)
	e.adoption = newAdoptionChecker(cfg, e.dialer, e.dir, e.config)
	e.monitor = newMonitor(e.dialer, e.dir, e.server, e.log, e.persistence, e.drift, e.replication, e.pause, e.adoption)
	e.backup = newBackupManager(cfg, e.dialer, e.dir, e.server, e.config, e.replication)
	return e
}

// Close closes the engine's connection. The server keeps running.
func (e *Engine) Close() error { return e.server.Close() }

// Status reads INFO, the fence and the marker.
func (e *Engine) Status(ctx context.Context) (model.Instance, error) { return e.monitor.Status(ctx) }

// LastError returns the last error in the output of a server that is down or cannot replicate, or
// "". Only the caller can read that output, so the engine remembers the finding for Status.
func (e *Engine) LastError(output string) string { return e.log.LastError(output) }

// Tend implements dbhooks.Tender. It makes a replica read-only again, gives a disconnected one the
// rotated password, renews the certificate, and looks for changed settings and an invalid
// configuration. It also repeats a failed snapshot.
func (e *Engine) Tend(ctx context.Context) (err error) {
	if last := e.monitor.Last(); last.Epoch > 0 && last.Refuses != "" {
		err = e.persistence.RetrySnapshot(ctx)
	}
	return errors.Join(err, e.drift.Tend(ctx, e.monitor.Last))
}

var ops = []model.Op{
	model.OpInitialise, model.OpClone, model.OpPromote, model.OpFollow, model.OpFence, model.OpUnfence,
	model.OpConfigure, model.OpCheckpoint, model.OpVerify, model.OpPreflight,
}

// Traits implements dbhooks.Engine.
func (e *Engine) Traits() model.Traits {
	// Without a password, the hosts cannot pass the CA's key on.
	wantsCA := e.cfg.Extra[conf.OptionTLSCA] == "" && e.cfg.Password != ""
	return model.Traits{Primaries: 1, WantsCA: wantsCA, Ops: slices.Clone(ops)}
}

// Command writes the configuration and runs bin/redis-server (or bin/valkey-server) of the release,
// or the configured program.
func (e *Engine) Command(ctx context.Context, home string) (dbhooks.Command, error) {
	program, err := binaries.Find(e.cfg, home)
	if err != nil {
		return dbhooks.Command{}, err
	}
	parameters, err := e.dir.Parameters()
	if err != nil {
		return dbhooks.Command{}, err
	}
	if certs.IsSecondPortObsolete(e.cfg) && !e.dialer.MayBeListening(ctx) {
		_ = certs.SecondPort{}.Save(e.cfg.Dir) // otherwise Tend closes it
	}
	// A running server keeps its mode, or the agent could no longer connect.
	if certs.CheckMode(e.cfg) == nil || !e.dialer.MayBeListening(ctx) {
		if err := certs.PrepareStart(ctx, e.cfg); err != nil {
			return dbhooks.Command{}, fmt.Errorf("redis: %w", err)
		}
	}
	role := e.pause.Arguments(ctx, parameters) // reads the previous configuration file
	if err := e.config.Write(parameters); err != nil {
		return dbhooks.Command{}, fmt.Errorf("redis: cannot generate the configuration: %w", err)
	}
	file, err := e.pause.ConfigFile(role)
	if err != nil { // a full disk; the repair restarts the server if it has to replicate later
		file, role = filepath.Join(e.cfg.Dir, conf.FileName), append(role, "--tls-replication", "no")
	}
	log, bind := e.log.Arguments(e.defaultLog()), e.config.BindArguments(ctx, parameters)
	return dbhooks.Command{
		Exec: slices.Concat([]string{program, file}, log, bind, e.config.MemoryArguments(parameters), role),
		Env:  dbhooks.InheritEnvironment(os.Environ(), binaries.Environment),
		Dir:  e.cfg.Dir,
	}, nil
}

// Do runs one operation.
func (e *Engine) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	if !slices.Contains(ops, op) {
		return model.Result{}, fmt.Errorf("redis: %s: %w", op, model.ErrUnsupported)
	}
	result, err := e.do(ctx, op, args)
	if err != nil {
		err = fmt.Errorf("redis %s: %s: %w", e.cfg.Address, op, err)
	}
	return result, err
}

func (e *Engine) do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	if op == model.OpConfigure {
		return e.reconfigure(ctx, args)
	}
	db, err := e.server.Session(ctx)
	if session.IsNotListening(err) && op == model.OpClone && args.Force {
		return e.replication.PreserveFiles(ctx, args.From)
	}
	if session.IsNotListening(err) && op == model.OpPreflight && args.Epoch == 0 && !args.Alone {
		return e.checker.PreflightStopped(ctx, args)
	}
	if err != nil {
		return model.Result{}, err
	}
	defer db.Close()
	// Read the marker only after connecting. Otherwise the server could be fenced and restarted in
	// between, and the operation would act on the new process with a stale marker.
	st, err := e.dir.LoadState()
	if err != nil {
		return model.Result{}, err
	}
	db.Known = st
	in, err := db.ReadInfo(ctx)
	if err != nil {
		return model.Result{}, err
	}
	if op == model.OpInitialise || op == model.OpFollow || op == model.OpClone {
		if err := certs.CheckMode(e.cfg); err != nil {
			return model.Result{}, err
		}
	}
	if op == model.OpFollow || op == model.OpClone {
		// The data can be compared with the source's only after they are loaded.
		err = dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
			if in.Loading() {
				in, err = db.ReadInfo(ctx)
			}
			return !in.Loading(), "Redis is still loading the dataset", err
		})
		if err != nil {
			return model.Result{}, err
		}
	}
	st = st.With(in.HasData() || in.Loading())
	switch op {
	case model.OpInitialise:
		return e.role.Initialise(ctx, db, st, in)
	case model.OpPromote:
		return e.role.Promote(ctx, db, st, in, args)
	case model.OpFence:
		return e.role.Fence(ctx, db, st, in, args)
	case model.OpUnfence:
		return e.role.Unfence(ctx, db, st, in, args)
	case model.OpFollow:
		return e.replication.Follow(ctx, db, st, in, args)
	case model.OpClone:
		return e.replication.Clone(ctx, db, st, in, args)
	case model.OpCheckpoint:
		return e.persistence.Checkpoint(ctx, db, in)
	case model.OpPreflight:
		return e.checker.Preflight(ctx, db, st, in, args)
	default:
		return e.checker.Verify(ctx, db, st, in, args)
	}
}

// CheckShutdown implements dbhooks.ShutdownChecker.
func (e *Engine) CheckShutdown(ctx context.Context) (losses []string, err error) {
	err = e.server.WhileRunning(ctx, func(_ *local.Conn, in info.Fields) error {
		loss, err := e.persistence.LostByShutdown(in)
		if loss != "" && in.Master() {
			losses = append(losses, loss)
		}
		return err
	})
	return losses, err
}

// reconfigure wraps configure so that the data stay on disk when appendonly changes.
func (e *Engine) reconfigure(ctx context.Context, args model.Args) (model.Result, error) {
	if !aof.Wanted(args.Parameters) {
		err := e.server.WhileRunning(ctx, func(db *local.Conn, in info.Fields) error {
			if in["aof_enabled"] != "1" {
				return nil
			}
			return e.persistence.SaveSnapshot(ctx, db)
		})
		if err != nil {
			return model.Result{}, err
		}
	}
	result, err := e.config.Configure(ctx, args)
	e.drift.Expire() // the warnings concern the previous parameters
	if err == nil {
		err = e.server.WhileRunning(ctx, func(db *local.Conn, in info.Fields) error {
			return e.persistence.EnableAOF(ctx, db, in)
		})
	}
	return result, err
}

// Bind implements dbhooks.Binder.
func (e *Engine) Bind(ctx context.Context) (dbhooks.Bound, error) {
	c, err := e.dialer.Reach(ctx, e.dialer.LocalAddress())
	if err == nil {
		err = c.Probe(ctx) // detects a server at maxclients
	}
	if err != nil {
		if c != nil {
			c.Disconnect()
		}
		return nil, err
	}
	c.Kept = true
	return assemble(e.cfg, c, e.defaultLog), nil
}

// SendAway implements dbhooks.Sender.
func (e *Engine) SendAway(ctx context.Context) error {
	db, err := e.server.Dial(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	db.SendAway(ctx)
	return nil
}

// ProbePeer implements dbhooks.PeerProber.
func (e *Engine) ProbePeer(ctx context.Context, address string) error {
	return e.dialer.Knock(ctx, address)
}

// ForkPosition implements dbhooks.ForkFinder.
func (e *Engine) ForkPosition(ctx context.Context) (position uint64, err error) {
	err = e.server.WhileRunning(ctx, func(_ *local.Conn, in info.Fields) error {
		position = in.Fork()
		return nil
	})
	return position, err
}

// SnapshotTraits implements dbhooks.Snapshotter. A backup is one RDB file.
func (e *Engine) SnapshotTraits() (model.BackupTraits, bool) { return model.BackupTraits{}, true }

// CreateSnapshot implements dbhooks.Snapshotter with BGSAVE.
func (e *Engine) CreateSnapshot(
	ctx context.Context, job dbhooks.BackupJob, add dbhooks.AddFile,
) (dbhooks.Snapshot, error) {
	return e.backup.Create(ctx, job, add)
}

// CheckSnapshot implements dbhooks.Snapshotter by loading the RDB file in a temporary server.
func (e *Engine) CheckSnapshot(ctx context.Context, job dbhooks.BackupJob) error {
	return e.backup.Check(ctx, job)
}

// InstallSnapshot makes the RDB file in job.Dir the stopped server's only data file.
func (e *Engine) InstallSnapshot(ctx context.Context, job dbhooks.BackupJob) (setAside string, err error) {
	return e.backup.Install(ctx, job)
}
