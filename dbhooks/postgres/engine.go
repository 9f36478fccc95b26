package postgres

import (
	"context"
	"fmt"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/locked"
	"ferryman/dbhooks/postgres/internal/access"
	"ferryman/dbhooks/postgres/internal/archiving"
	"ferryman/dbhooks/postgres/internal/backup"
	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/major"
	"ferryman/dbhooks/postgres/internal/monitor"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/preflight"
	"ferryman/dbhooks/postgres/internal/repair"
	"ferryman/dbhooks/postgres/internal/replication"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/reserve"
	"ferryman/dbhooks/postgres/internal/server"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/standby"
	"ferryman/model"
)

// Engine manages one PostgreSQL server. It implements dbhooks.Engine by dispatching to the
// components in its internal packages, each of which owns its state.
type Engine struct {
	backupMethods

	cfg         dbhooks.Config
	condition   *report.Condition
	data        *datadir.Dir
	programs    *binaries.Set
	dialer      *session.Dialer
	monitor     *monitor.Monitor
	settings    *serverconf.Manager
	access      *access.Manager
	archive     *archiving.Manager
	server      *server.Controller
	repair      *repair.Manager
	replication *replication.Manager
	slots       *replication.SlotKeeper
	collations  *collationWatcher
	backups     *backup.Manager
	standby     *standby.Manager
	checker     *preflight.Checker
	major       *major.Manager
	reserve     *reserve.Manager

	probe      datadir.Probe
	cloneCheck datadir.CloneCheck
	crashes    monitor.CrashLoop
	upkeep     upkeep
	sentinel   reserve.Sentinel

	differs      locked.Value[[]string] // what would differ after a switchover
	libraries    locked.Value[librarySurvey]
	tendWarnings locked.Value[[]string]
	keyWarnings  locked.Value[keyWarnings]
	obstacles    locked.Value[monitor.Obstacles]
	advice       locked.Value[[]string]
	tls          locked.Value[*model.TLSStatus]
}

// New returns the engine of the server that cfg describes.
func New(cfg dbhooks.Config) *Engine {
	e := &Engine{cfg: datadir.WithLayout(cfg)}
	e.condition = new(report.Condition)
	e.data = datadir.New(e.cfg)
	e.programs = binaries.New(e.cfg, e.data)
	e.dialer = session.NewDialer(e.cfg, e.data)
	e.monitor = monitor.New(e.data, e.programs, e.dialer)
	e.settings = serverconf.New(e.cfg, e.data, e.programs, e.dialer)
	e.access = access.New(e.cfg, e.data, e.dialer, e.settings)
	e.archive = archiving.New(e.cfg, e.data, e.dialer, e.settings)
	e.server = server.New(e.cfg, e.condition, e.data, e.programs, e.dialer, e.monitor, e.settings, e.access, e.archive)
	e.repair = repair.New(e.cfg, e.condition, e.data, e.programs, e.dialer, e.settings, e.archive, e.server)
	e.replication = replication.New(e.cfg, e.condition, e.data, e.programs, e.dialer, e.monitor, e.settings, e.server)
	e.slots = replication.NewSlotKeeper(e.cfg, e.data, e.dialer, e.monitor, e.settings, e.archive, e.server, e.repair)
	e.collations = newCollationWatcher(e.cfg.Dir, e.dialer)
	e.backups = backup.New(e.cfg, e.condition, e.data, e.programs, e.dialer, e.monitor, e.settings, e.archive, e.server, e.repair)
	e.backupMethods, e.repair.Repository = e.backups, e.backups
	e.standby = standby.New(e.cfg, e.condition, e.data, e.dialer, e.monitor, e.settings, e.server, e.repair, e.backups)
	e.checker = preflight.New(e.cfg, e.data, e.dialer, e.monitor, e.settings, e.access, e.slots, e.backups)
	e.reserve = reserve.New(e.cfg, e.data, e.programs, e.dialer)
	e.major = major.New(e.cfg, e.condition, e.data, e.programs, e.dialer, e.settings, e.archive, e.server, e.standby, e.reserve)
	return e
}

// Close closes the engine's idle connections. The engine remains usable.
func (e *Engine) Close() error {
	e.sentinel.Close()
	e.slots.Close()
	e.dialer.Close()
	e.monitor.Close()
	return nil
}

var ops = []model.Op{
	model.OpInitialise, model.OpClone, model.OpPromote, model.OpFollow, model.OpFence, model.OpUnfence,
	model.OpConfigure, model.OpCheckpoint, model.OpVerify, model.OpPreflight, model.OpRewind, model.OpSync,
	model.OpUpkeep,
}

// Traits describes a database with one primary, which is fenced by shutting it down.
func (e *Engine) Traits() model.Traits {
	return model.Traits{Primaries: 1, FenceStops: true, TellsDown: true, StopSignal: "SIGINT", MajorUpgrades: true,
		WantsCA: e.cfg.Extra[conf.OptionTLSCA] == "", Ops: slices.Clone(ops)}
}

// Do runs one operation.
func (e *Engine) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	if !slices.Contains(ops, op) {
		return model.Result{}, fmt.Errorf("postgres: %s: %w", op, model.ErrUnsupported)
	}
	var notes []string
	result, err := e.do(report.WithNotes(ctx, &notes), op, args)
	result.Notes = notes
	if err != nil {
		err = fmt.Errorf("postgres %s: %s: %w", e.cfg.Address, op, err)
	}
	return result, err
}

func (e *Engine) do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	if u, _ := e.data.LoadUpgrade(); u.Stage == datadir.UpgradeReserve && op == model.OpConfigure {
		return model.Result{}, nil // it precedes each start, but the reserve has its own settings
	}
	if err := e.data.CheckNotHeld(); err != nil {
		return model.Result{}, err
	}
	if op == model.OpFence { // a fence must not wait for the lock
		return e.fence(ctx, args)
	}
	e.data.Operations.RLock()
	defer e.data.Operations.RUnlock()
	if args.Standby {
		return e.standby.Do(ctx, op, args)
	}
	if args.Sync != nil && op != model.OpPreflight {
		if value, altered := e.settings.AlteredStandbyNames(); altered {
			defer e.settings.NoteRevert(ctx, value)
		}
	}
	switch op {
	case model.OpUnfence:
		return e.server.Unfence(ctx, args)
	case model.OpConfigure:
		return e.configure(ctx, args)
	case model.OpPromote:
		return e.promote(ctx, args)
	case model.OpFollow:
		return e.withFormerSlots(func() (model.Result, error) { return e.replication.Follow(ctx, args) })
	case model.OpSync:
		return e.replication.Sync(ctx, args)
	case model.OpVerify:
		return e.replication.Verify(ctx, args)
	case model.OpClone, model.OpRewind:
		return e.withFormerSlots(func() (model.Result, error) { return e.repair.Run(ctx, op, args) })
	case model.OpPreflight:
		if args.Alone {
			return e.checker.CheckFailover(ctx, args)
		}
	}
	return e.doInSession(ctx, op, args)
}

// fence adds a primary's logical slots to the result.
func (e *Engine) fence(ctx context.Context, args model.Args) (model.Result, error) {
	result, err := e.server.Fence(ctx, args)
	if st, data, failed := e.data.Load(); err == nil && failed == nil && st.Primary && result.History != "" {
		result.Slots = e.slots.RecordAtFence(data, st.Epoch)
	}
	return result, err
}

// withFormerSlots adds the logical slots of a replaced primary to the result of the operation that
// makes it a standby, and that may discard them.
func (e *Engine) withFormerSlots(op func() (model.Result, error)) (model.Result, error) {
	var slots []string
	if st, data, err := e.data.Load(); err == nil && st.Primary {
		slots = e.slots.RecordAtFence(data, st.Epoch)
	}
	result, err := op()
	if len(slots) > 0 {
		result.Slots = slots
	}
	return result, err
}

// promote adds the logical slots that survive to the result.
func (e *Engine) promote(ctx context.Context, args model.Args) (model.Result, error) {
	var slots []string
	st, data, err := e.data.Load()
	if err == nil && args.Epoch >= st.Epoch { // Promote reports an error
		e.slots.WriteSequences(ctx)
		slots = e.slots.PreparePromotion(ctx, data, args.Epoch)
	}
	result, err := e.server.Promote(ctx, args)
	if err == nil {
		e.slots.FinishPromotion(ctx, data)
		if result.Slots = slots; len(slots) > 0 {
			e.slots.ProtectAfterPromotion()
		}
	}
	return result, err
}

// doInSession runs the operations that use SQL.
func (e *Engine) doInSession(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	data, err := e.data.Path()
	if err != nil {
		return model.Result{}, err
	}
	if op == model.OpInitialise {
		if err := e.server.StartPlaceholder(ctx, data); err != nil {
			return model.Result{}, err
		}
	}
	if op == model.OpCheckpoint && e.server.FindGate(data) != nil { // nothing is in memory
		return model.Result{}, nil
	}
	if op == model.OpCheckpoint && datadir.DescribeFullDisk(data) != "" {
		report.Note(ctx, "skipped the checkpoint, because PostgreSQL would crash if it ran out of disk space")
		return model.Result{}, nil
	}
	c, err := e.dialer.DialLocal(ctx)
	if op == model.OpPreflight && args.Epoch == 0 && (session.IsNotListening(err) || session.IsStartingOrStopping(err)) {
		return e.checker.CheckStopped(ctx, args)
	}
	if session.IsNotListening(err) {
		return e.doDown(ctx, op, args, err)
	}
	if err != nil {
		return model.Result{}, err
	}
	defer c.Close()
	in, err := e.monitor.QueryInfo(ctx, c)
	if err != nil {
		return model.Result{}, err
	}
	// Read the state after connecting, so that it cannot be older than the connected server
	// process.
	st, err := e.data.LoadState()
	if err != nil {
		return model.Result{}, err
	}
	switch op {
	case model.OpInitialise:
		return e.server.Initialise(ctx, st, in)
	case model.OpUpkeep:
		return model.Result{}, e.slots.RunUpkeep(ctx, st, c, in, args.Upkeep)
	case model.OpCheckpoint:
		return model.Result{History: in.Position().History(), Position: uint64(in.LSN)}, e.checkpoint(ctx, c, in)
	default:
		if args.Epoch > st.Epoch && in.Replica && !args.DryRun {
			e.server.PrepareSwitchover(st, data, args.Epoch)
			e.slots.PrepareSwitchover(ctx, st, in, data)
			e.slots.NoteUnwrittenSequences(ctx, c)
		}
		return e.checker.CheckRunning(ctx, st, c, in, args)
	}
}

// checkpoint is the last operation before a planned fence, so on a primary it also updates what a
// switchover would lose. It does that first, because it may time out, and again if it took long.
func (e *Engine) checkpoint(ctx context.Context, c *session.Client, in session.Info) error {
	if !in.Replica {
		e.slots.RefreshUnreplicated(ctx, c)
	}
	began := time.Now()
	err := c.Query(ctx, "checkpoint", nil)
	if !in.Replica && err == nil && time.Since(began) > time.Second {
		e.slots.RefreshUnreplicated(ctx, c)
	}
	return err
}

// doDown handles an operation while the server is down. Only preflight can succeed.
func (e *Engine) doDown(ctx context.Context, op model.Op, args model.Args, down error) (model.Result, error) {
	st, err := e.data.LoadState()
	if err != nil {
		return model.Result{}, err
	}
	if op == model.OpPreflight {
		return e.checker.CheckPromotionFromDisk(ctx, st, args)
	}
	return model.Result{}, fmt.Errorf("%w: %w", postmaster.ErrNotRunning, down)
}
