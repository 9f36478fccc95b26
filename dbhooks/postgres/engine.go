package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
)

// Engine manages one PostgreSQL server. It implements dbhooks.Engine.
type Engine struct {
	cfg    dbhooks.Config
	probe  probe
	upkeep upkeep
	remote remoteState
	observer

	// operating is shared by operations. Upkeep takes it exclusively to change their files.
	operating sync.RWMutex

	mu          sync.Mutex
	dataDir     string // cached by pgdata
	started     string // server program chosen by Command
	version     programVersion
	listens     listens
	differs     []string
	drained     drained
	stream      stream
	aside       []ferryman.Aside
	ended       ended
	startFailed bool           // the server exited during the last promotion, and has not served since
	diverged    string         // why follow found divergence; cleared by repair or promotion
	work        *ferryman.Work // progress of the running operation
	slow        slow
	pending     pendingUpkeep

	written           place // the last position at which the server was seen as a primary
	scanned           scanned
	archivedTimelines archivedTimelines

	configCheck  configCheck
	unreplicated unreplicated
	crashes      crashLoop

	archiveStatus   *ferryman.ArchiveStatus // a primary's, from Tend
	archiveFilesErr error                   // why pgBackRest's files are out of date
	backupKeyErr    error                   // why a replica's secrets do not work, from Tend
	archivedStarts  sync.Map                // each timelineStart that was found in the repository
	openStore       storeOpener
	// reserve returns the space that restores and unarchived WAL leave free on a file system.
	reserve func(size ferryman.Bytes) ferryman.Bytes
}

// New returns the engine of the server that cfg describes.
func New(cfg dbhooks.Config) *Engine {
	return &Engine{cfg: withLayout(cfg), reserve: pgbackrest.Reserve}
}

var errNotRunning = errors.New("PostgreSQL is not running")

var ops = []ferryman.Op{
	ferryman.OpInitialise, ferryman.OpClone, ferryman.OpPromote, ferryman.OpFollow, ferryman.OpFence, ferryman.OpUnfence,
	ferryman.OpConfigure, ferryman.OpCheckpoint, ferryman.OpVerify, ferryman.OpPreflight, ferryman.OpRewind, ferryman.OpSync,
	ferryman.OpUpkeep,
}

// Traits describes a database with one primary, which is fenced by shutting it down.
func (e *Engine) Traits() ferryman.Traits {
	return ferryman.Traits{Primaries: 1, FenceStops: true, TellsDown: true, StopSignal: "SIGINT", Ops: slices.Clone(ops)}
}

// Do runs one operation.
func (e *Engine) Do(ctx context.Context, op ferryman.Op, args ferryman.Args) (ferryman.Result, error) {
	if !slices.Contains(ops, op) {
		return ferryman.Result{}, fmt.Errorf("postgres: %s: %w", op, ferryman.ErrUnsupported)
	}
	var notes []string
	result, err := e.do(withNotes(ctx, &notes), op, args)
	result.Notes = notes
	if err != nil {
		err = fmt.Errorf("postgres %s: %s: %w", e.cfg.Address, op, err)
	}
	return result, err
}

func (e *Engine) do(ctx context.Context, op ferryman.Op, args ferryman.Args) (ferryman.Result, error) {
	if op == ferryman.OpFence { // a fence must not wait for the lock
		return e.fence(ctx, args)
	}
	e.operating.RLock()
	defer e.operating.RUnlock()
	if args.Standby {
		return e.doRemote(ctx, op, args)
	}
	if args.Sync != nil && op != ferryman.OpPreflight {
		if value, altered := e.alteredStandbyNames(); altered {
			defer e.noteRevert(ctx, value)
		}
	}
	switch op {
	case ferryman.OpUnfence:
		return e.unfence(ctx, args)
	case ferryman.OpConfigure:
		return e.configure(ctx, args)
	case ferryman.OpPromote:
		return e.promote(ctx, args)
	case ferryman.OpFollow:
		return e.follow(ctx, args)
	case ferryman.OpSync:
		return e.sync(ctx, args)
	case ferryman.OpVerify:
		return e.verify(ctx, args)
	case ferryman.OpClone, ferryman.OpRewind:
		if err := e.stopGate(ctx); err != nil {
			return ferryman.Result{}, err
		}
		return e.repair(ctx, op, args)
	case ferryman.OpPreflight:
		if args.Alone {
			return e.preflightAlone(ctx, args)
		}
	}
	return e.doInSession(ctx, op, args)
}

// doInSession runs the operations that use SQL.
func (e *Engine) doInSession(ctx context.Context, op ferryman.Op, args ferryman.Args) (ferryman.Result, error) {
	data, err := e.data(ctx)
	if err != nil {
		return ferryman.Result{}, err
	}
	if op == ferryman.OpCheckpoint && e.findGate(data) != nil { // nothing is in memory
		return ferryman.Result{}, nil
	}
	if op == ferryman.OpCheckpoint && describeFullDisk(data) != "" {
		note(ctx, "skipped the checkpoint, because PostgreSQL would crash if it ran out of disk space")
		return ferryman.Result{}, nil
	}
	c, err := e.dial(ctx)
	if op == ferryman.OpPreflight && args.Epoch == 0 && (isNotListening(err) || isStartingOrStopping(err)) {
		return e.preflightStopped(ctx, args)
	}
	if isNotListening(err) {
		return e.doDown(ctx, op, args, err)
	}
	if err != nil {
		return ferryman.Result{}, err
	}
	defer c.Close()
	in, err := e.look(ctx, c)
	if err != nil {
		return ferryman.Result{}, err
	}
	// The marker is read after connecting, so that it is at least as new as the process.
	st, err := e.load()
	if err != nil {
		return ferryman.Result{}, err
	}
	switch op {
	case ferryman.OpInitialise:
		return e.initialise(ctx, st, c, in)
	case ferryman.OpUpkeep:
		return ferryman.Result{}, e.runUpkeep(ctx, st, c, in, args.Upkeep)
	case ferryman.OpCheckpoint:
		result := ferryman.Result{History: in.place().history(), Position: uint64(in.at)}
		return result, c.ask(ctx, "checkpoint", nil)
	default:
		return e.preflight(ctx, st, c, in, args)
	}
}

// doDown handles an operation while the server is down. Only preflight can succeed.
func (e *Engine) doDown(ctx context.Context, op ferryman.Op, args ferryman.Args, down error) (ferryman.Result, error) {
	st, err := e.load()
	if err != nil {
		return ferryman.Result{}, err
	}
	if op == ferryman.OpPreflight {
		return e.preflightDown(ctx, st, args)
	}
	return ferryman.Result{}, fmt.Errorf("%w: %w", errNotRunning, down)
}

func (e *Engine) setDiverged(why string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.diverged = strings.TrimPrefix(why, dbhooks.ErrDiverged.Error()+": ") // Instance.Diverged says so
}

func (e *Engine) setStartFailed(failed bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.startFailed = failed
}

func (e *Engine) setWork(w *ferryman.Work) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.work = w
}

var _ dbhooks.Engine = (*Engine)(nil)
