package postgres

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"ferryman"
	"ferryman/dbhooks"
)

// Engine drives one PostgreSQL server; it is a dbhooks.Engine.
type Engine struct {
	cfg    dbhooks.Config
	probe  probe
	upkeep upkeep
	observer

	mu       sync.Mutex
	dataDir  string // once it is known
	started  string // the server's program, as Command had it
	version  string // and what that calls itself, once it was asked
	listens  listens
	differs  []string
	drained  drained
	stream   stream
	aside    []ferryman.Aside
	ended    ended
	diverged string         // why it could not follow, when that was divergence; until it is cloned or promoted
	work     *ferryman.Work // of an operation that is under way
	slow     slow
}

// New returns the engine of the server that cfg describes.
func New(cfg dbhooks.Config) *Engine { return &Engine{cfg: withLayout(cfg)} }

var ops = []ferryman.Op{
	ferryman.OpInitialise, ferryman.OpClone, ferryman.OpPromote, ferryman.OpFollow, ferryman.OpFence, ferryman.OpUnfence,
	ferryman.OpConfigure, ferryman.OpCheckpoint, ferryman.OpVerify, ferryman.OpPreflight, ferryman.OpRewind, ferryman.OpSync,
}

// Traits of a database with one primary, which takes no writes for certain once it was shut down.
func (e *Engine) Traits() ferryman.Traits {
	return ferryman.Traits{Primaries: 1, FenceStops: true, TellsDown: true, StopSignal: "SIGINT", Ops: slices.Clone(ops)}
}

// Do carries out one operation.
func (e *Engine) Do(ctx context.Context, op ferryman.Op, args ferryman.Args) (ferryman.Result, error) {
	if !slices.Contains(ops, op) {
		return ferryman.Result{}, fmt.Errorf("postgres: %s: %w", op, ferryman.ErrUnsupported)
	}
	result, err := e.do(ctx, op, args)
	if err != nil {
		err = fmt.Errorf("postgres %s: %s: %w", e.cfg.Address, op, err)
	}
	return result, err
}

func (e *Engine) do(ctx context.Context, op ferryman.Op, args ferryman.Args) (ferryman.Result, error) {
	switch op {
	case ferryman.OpFence:
		return e.fence(ctx, args)
	case ferryman.OpUnfence:
		return e.unfence(ctx, args)
	case ferryman.OpConfigure:
		return e.configure(ctx, args)
	case ferryman.OpClone, ferryman.OpRewind:
		return e.repair(ctx, op, args)
	}
	c, in, err := e.ready(ctx, op, args)
	if absent(err) {
		return e.doDown(ctx, op, args, err)
	}
	if err != nil {
		return ferryman.Result{}, err
	}
	defer c.Close()
	// Only now: a process that came up after the marker was fenced is not the one that is
	// connected, unless the fence is read here.
	st, err := e.load()
	if err != nil {
		return ferryman.Result{}, err
	}
	switch op {
	case ferryman.OpInitialise:
		return e.initialise(ctx, st, c, in)
	case ferryman.OpPromote:
		return e.promote(ctx, st, c, in, args)
	case ferryman.OpFollow:
		return e.follow(ctx, st, c, in, args)
	case ferryman.OpSync:
		return e.sync(ctx, st, c, args)
	case ferryman.OpCheckpoint:
		return ferryman.Result{History: in.place().history(), Position: uint64(in.at)}, c.ask(ctx, "checkpoint", nil)
	case ferryman.OpPreflight:
		return e.preflight(ctx, st, c, in, args)
	default:
		return e.verify(ctx, st, c, in, args)
	}
}

// ready connects to the server. One that replays its log is waited for by those operations that
// need to know what it holds.
func (e *Engine) ready(ctx context.Context, op ferryman.Op, args ferryman.Args) (*client, info, error) {
	var c *client
	var in info
	waits := slices.Contains([]ferryman.Op{ferryman.OpFollow, ferryman.OpVerify}, op) ||
		op == ferryman.OpPreflight && args.Alone // a failover takes the answer for all that is here
	err := dbhooks.Poll(ctx, func(ctx context.Context) (ok bool, why string, err error) {
		if c == nil {
			if c, err = e.dial(ctx); waits && notYet(err) {
				if op == ferryman.OpFollow {
					return false, err.Error(), e.stranded(ctx, args.From)
				}
				return false, err.Error(), nil
			}
		}
		if err == nil {
			in, err = e.look(ctx, c)
		}
		return !waits || !in.replays(), "it replays its log", err
	})
	if err != nil && c != nil {
		c.Close()
		c = nil
	}
	return c, in, err
}

// doDown is for the operations that ask nothing of a process.
func (e *Engine) doDown(ctx context.Context, op ferryman.Op, args ferryman.Args, down error) (ferryman.Result, error) {
	st, err := e.load()
	if err != nil {
		return ferryman.Result{}, err
	}
	if op == ferryman.OpPreflight {
		return e.preflightDown(ctx, st, args)
	}
	return ferryman.Result{}, fmt.Errorf("it does not run: %w", down)
}

func (e *Engine) setDiverged(why string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.diverged = why
}

func (e *Engine) setWork(w *ferryman.Work) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.work = w
}

var _ dbhooks.Engine = (*Engine)(nil)
