package redis

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"ferryman"
	"ferryman/dbhooks"
)

// Engine drives one Redis or Valkey server; it is a dbhooks.Engine.
type Engine struct {
	cfg  dbhooks.Config
	held *client // of an engine that is bound; nil: each look and operation has its own

	mu       sync.Mutex
	diverged string // why it could not follow, when that was divergence; until it is cloned or promoted
	looks    lookout
	closed   string // the process whose log of commands was closed so that it can stop, and when
	closedAt time.Time
	pid      string // of the process that answered last, as it calls itself

	marker marker

	passwords sync.Map // the password that each address accepted last
}

// New returns the engine of the server that cfg describes.
func New(cfg dbhooks.Config) *Engine {
	return &Engine{cfg: cfg}
}

// server is the engine while it talks to its server, for one observation or operation.
type server struct {
	*Engine
	client *client
	known  state // as it was loaded or saved last
}

var ops = []ferryman.Op{
	ferryman.OpInitialise, ferryman.OpClone, ferryman.OpPromote, ferryman.OpFollow, ferryman.OpFence, ferryman.OpUnfence,
	ferryman.OpConfigure, ferryman.OpCheckpoint, ferryman.OpVerify, ferryman.OpPreflight,
}

// Traits implements dbhooks.Engine.
func (e *Engine) Traits() ferryman.Traits {
	return ferryman.Traits{Primaries: 1, Ops: slices.Clone(ops)}
}

// Status reads INFO, the fence and the marker.
func (e *Engine) Status(ctx context.Context) (ferryman.Instance, error) {
	st, err := e.load()
	if err != nil {
		return ferryman.Instance{}, err
	}
	out := ferryman.Instance{Initialised: st.with(e.hasFiles() && !e.savedNothing()).Initialised, Fenced: st.Fenced, Epoch: st.Epoch, SetAside: e.asides()}
	log, _ := e.readLog() // as it was before the server says how long it is
	db, closed, err := e.watch(ctx)
	var in info
	if err == nil {
		defer e.keep(db.client)
		in, err = db.look(ctx)
	}
	switch {
	case absent(err):
		out.Reason = "nothing is listening on " + e.here()
		return out, nil
	case isRefusal(err) && e.held == nil: // who is bound wants to know what is, and not what was
		return e.unseen(st, out, err), nil
	case err != nil:
		out.Running, out.Reason, out.Work = true, fmt.Sprintf("not responding: %v", err), e.saving()
		return out, nil
	}
	e.note(log, in)
	st = st.with(in.hasData() || in.loading())
	out.Running, out.PID, out.Version, out.Initialised = true, in.pid(), in.version(), st.Initialised
	out.History, out.Position = in.history(), in.position()
	out.Replicas, out.Blockers = in.replicas()
	out.Work = e.work(in)
	if in.master() {
		err = db.statusPrimary(ctx, st, in, &out)
	} else {
		err = db.statusReplica(ctx, st, in, &out)
	}
	if isRefusal(err) && e.held == nil { // for example, CONFIG was revoked and INFO was not
		out.Version, out.Writable = in.version(), in.master() && !st.Fenced
		out.Unobservable = err.Error()
	}
	if out.Initialised {
		out.Unsaved = e.unsaved(in)
	}
	if in.loading() {
		out.History, out.Position = "", 0 // what it will hold is not known yet
		out.Healthy, out.Reason = false, "loading the dataset into memory"
	} else if err == nil && st.RunID == "" && st.Epoch == 0 && out.Initialised {
		out.Adoption, err = db.adoption(ctx, in)
	}
	if err != nil {
		out.Healthy, out.Reason = false, err.Error()
	}
	return e.seen(out, closed), nil
}

func (e *server) statusPrimary(ctx context.Context, st state, in info, out *ferryman.Instance) error {
	out.Role = ferryman.RolePrimary
	fenced, err := e.refusesWrites(ctx)
	if err != nil {
		out.Version = "" // whether it accepts writes was not heard: that is no answer, which one without a version says
		return err
	}
	out.Fenced = out.Fenced || fenced && st.Primary // on a full disk only the server knows
	out.Writable = !fenced && !in.loading()
	if out.Writable {
		if out.Refuses, err = e.refuses(ctx, in); err != nil {
			return err
		}
	}
	if out.Writable && e.beginsLog(in) {
		out.Blockers = append(out.Blockers, "Redis "+writesLog)
	}
	out.Healthy = out.Writable && st.Primary && out.Refuses == ""
	e.mu.Lock()
	diverged := e.diverged
	e.mu.Unlock()
	switch {
	case fenced && diverged != "": // another became the primary while it had some more that nobody else has
		out.Diverged, out.Reason = true, diverged
	case fenced:
		out.Reason = "fenced (read-only)"
	case out.Refuses != "":
		out.Reason = "rejecting writes: " + out.Refuses
	case !st.Primary:
		out.Reason = "accepts writes, but was promoted manually and not by Ferryman"
	}
	return nil
}

func (e *server) statusReplica(ctx context.Context, st state, in info, out *ferryman.Instance) (err error) {
	e.mu.Lock()
	diverged := e.diverged
	e.mu.Unlock()
	out.Role, out.Following, out.Streaming = ferryman.RoleReplica, in.upstream(), in.streaming()
	out.Healthy = out.Streaming && st.Initialised
	if behind := in.number("slave_read_repl_offset") - min(in.number("slave_repl_offset"), in.number("slave_read_repl_offset")); out.Streaming {
		out.Lag = ferryman.Bytes(behind)
	}
	switch {
	case e.cameUpEmpty(st, in):
		out.Initialised, out.Reason = false, errLost.Error()
	case !st.Initialised:
		out.Reason = "no data yet; waiting to be initialised or cloned"
	case diverged != "":
		out.Diverged, out.Reason = true, diverged
	case out.Following == "":
		out.Reason = "read-only, with no primary to replicate from"
	case in["master_sync_in_progress"] == "1":
		out.Reason = "full resync from " + out.Following + " in progress"
	case !out.Streaming:
		out.Reason = "the replication link to " + out.Following + " is down"
	}
	if out.Refuses, err = e.refuses(ctx, in); out.Refuses != "" { // it goes on, and others are better primaries
		out.Healthy = false
		out.Reason = cmp.Or(out.Reason, "cannot persist replicated writes: "+out.Refuses)
	}
	return err
}

// Do runs one operation.
func (e *Engine) Do(ctx context.Context, op ferryman.Op, args ferryman.Args) (ferryman.Result, error) {
	if !slices.Contains(ops, op) {
		return ferryman.Result{}, fmt.Errorf("redis: %s: %w", op, ferryman.ErrUnsupported)
	}
	result, err := e.do(ctx, op, args)
	if err != nil {
		err = fmt.Errorf("redis %s: %s: %w", e.cfg.Address, op, err)
	}
	return result, err
}

func (e *Engine) do(ctx context.Context, op ferryman.Op, args ferryman.Args) (ferryman.Result, error) {
	if op == ferryman.OpConfigure {
		return e.reconfigure(ctx, args)
	}
	db, err := e.dial(ctx)
	if absent(err) && op == ferryman.OpClone && args.Force {
		return e.preserveFiles(ctx, args.From)
	}
	if err != nil {
		return ferryman.Result{}, err
	}
	defer db.client.Close()
	// Only now: a process that came up after the marker was fenced is not the one that is
	// connected, unless the fence is read here.
	st, err := e.load()
	if err != nil {
		return ferryman.Result{}, err
	}
	db.known = st
	in, err := db.look(ctx)
	if err != nil {
		return ferryman.Result{}, err
	}
	if op == ferryman.OpFollow || op == ferryman.OpClone {
		// What it holds, and whether another has all of that, is known once it is loaded.
		err = dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
			if in.loading() {
				in, err = db.look(ctx)
			}
			return !in.loading(), "Redis is still loading the dataset", err
		})
		if err != nil {
			return ferryman.Result{}, err
		}
	}
	st = st.with(in.hasData() || in.loading())
	switch op {
	case ferryman.OpInitialise:
		return db.initialise(ctx, st, in)
	case ferryman.OpPromote:
		return db.promote(ctx, st, in, args)
	case ferryman.OpFence:
		return db.fence(ctx, st, in, args)
	case ferryman.OpUnfence:
		return db.unfence(ctx, st, in, args)
	case ferryman.OpFollow:
		return db.follow(ctx, st, in, args)
	case ferryman.OpClone:
		return db.clone(ctx, st, in, args)
	case ferryman.OpCheckpoint:
		return db.checkpoint(ctx, in)
	case ferryman.OpPreflight:
		return db.preflight(ctx, st, in, args)
	default:
		return db.verify(ctx, st, in, args)
	}
}

// verify also waits until the log of commands holds all of the data, as what was carried is relied
// upon next. A switchover asks for a position and nothing else, while nobody can write: that it
// does not wait for more was looked at before.
func (e *server) verify(ctx context.Context, st state, in info, args ferryman.Args) (ferryman.Result, error) {
	gap := args.History != "" && args.Version == "" && args.Engine == ""
	kept := !gap && st.Initialised && !e.cameUpEmpty(st, in)
	err := dbhooks.Poll(ctx, func(ctx context.Context) (ok bool, why string, err error) {
		if in, err = e.look(ctx); err != nil {
			return false, "", err
		}
		if args.History != "" && !in.contains(args.History, args.Position) {
			return false, fmt.Sprintf("the server is at offset %d of replication ID %s, waiting for offset %d "+
				"of replication ID %s", in.position(), in.history(), args.Position, args.History), nil
		}
		if kept {
			if err := e.keepLog(ctx, in); err != nil {
				return false, err.Error(), nil
			}
		}
		return !kept || !e.beginsLog(in), "Redis " + writesLog, nil
	})
	if err != nil {
		return ferryman.Result{}, err
	}
	if version := in.version(); args.Version != "" && version != args.Version {
		err = fmt.Errorf("running version %s, expected %s", version, args.Version)
	}
	if err == nil {
		var missing string
		if missing, err = e.runsWith(ctx, in["executable"], args.Parameters); missing != "" {
			err = errors.New(missing)
		}
	}
	return ferryman.Result{Position: in.position(), History: in.history()}, err
}

// preflight reads the position of data that are applied: on a replica master_repl_offset moves with
// slave_repl_offset, by each command once it was executed. The same number is what a replica tells
// its primary (REPLCONF ACK), and WAIT, by which writes are acknowledged here, counts nothing else.
// So the position covers every write that was acknowledged because this instance has it, whether or
// not the link still stands. What was received and not executed, part of a command or of a
// transaction, was never told, and Redis drops it with the link.
func (e *server) preflight(ctx context.Context, st state, in info, args ferryman.Args) (ferryman.Result, error) {
	result := ferryman.Result{Position: in.position(), History: in.history()}
	another := args.Version != "" && args.Version != in.version()
	if another {
		// A snapshot's format, which a full copy has too, only grows from release to release.
		result.NoReturn = release(numbered(args)) != release(in.own())
	}
	if args.Epoch == 0 {
		program := in["executable"]
		if another {
			program = "" // not here yet
			if args.Home != "" {
				program, _ = e.program(args.Home)
			}
		}
		wrong, err := e.check(ctx, program, args.Parameters)
		if err != nil {
			return result, err
		}
		result.Blockers = wrong
	}
	// What a replica has is the primary's, and cloned anew where that is older.
	if why := unreadable(args, in); another && in.master() && why != "" {
		result.Blockers = append(result.Blockers, why)
	}
	if args.Epoch > 0 {
		if _, err := st.Promote(args.Epoch); err != nil {
			result.Blockers = append(result.Blockers, err.Error())
		}
		if err := e.promotable(st, in); err != nil {
			result.Blockers = append(result.Blockers, err.Error())
		}
		if !in.master() && !in.streaming() && !args.Alone {
			result.Blockers = append(result.Blockers, "the replica is not connected to a primary")
		}
		if !args.Alone {
			if why := e.replicationBlocker(ctx); why != "" {
				result.Blockers = append(result.Blockers, why)
			}
		}
		if !args.Alone && e.beginsLog(in) {
			result.Blockers = append(result.Blockers, "Redis "+writesLog)
		}
	}
	return result, nil
}

// numbered is the version that is asked for, of a package as that has it, whatever the document
// calls it.
func numbered(args ferryman.Args) string {
	if args.Release == nil || args.Release.Package == nil {
		return args.Version
	}
	version := args.Release.Package.Version
	return version[strings.Index(version, ":")+1:] // without an epoch
}

// release is major.minor of a version.
func release(version string) string {
	parts := strings.SplitN(version, ".", 3)
	return strings.Join(parts[:min(2, len(parts))], ".")
}

// older tells whether version a is of an older release than b. An archive that a person named
// otherwise is none.
func older(a, b string) bool {
	var old, now [2]int
	if n, _ := fmt.Sscanf(a, "%d.%d", &old[0], &old[1]); n < 2 {
		return false
	}
	n, _ := fmt.Sscanf(b, "%d.%d", &now[0], &now[1])
	return n == 2 && slices.Compare(old[:], now[:]) < 0
}

const snapshotName = "dump.rdb"

// hasFiles says whether there is anything on disk that a start would load.
func (e *Engine) hasFiles() bool {
	log, err := e.readLog()
	if err != nil || len(log) > 0 {
		return true
	}
	_, err = os.Stat(filepath.Join(e.cfg.Dir, snapshotName))
	return err == nil
}
