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

	"ferryman/dbhooks"
	"ferryman/model"
)

// Engine drives one Redis or Valkey server; it is a dbhooks.Engine.
type Engine struct {
	cfg  dbhooks.Config
	held *client // a bound engine's connection; if nil, calls connect as needed

	defaultLog func() string // returns the log file for a server without logfile, or ""

	mu       sync.Mutex
	diverged string // the last divergence error, until a follow, clone or promotion succeeds
	output   outputError
	looks    statusCache
	drift    drift
	closed   string // run ID of the process that was prepared for a stop at closedAt
	closedAt time.Time
	pid      string // process_id from the last INFO

	tended    bool // Tend has run, so this is the agent's engine
	nextStart startVerdict

	overrun   overrunError // until a follow or clone succeeds
	preserved string       // where an unfinished clone has preserved the old data

	sampling sync.Mutex // guards overruns, and is held during queries
	overruns overruns

	marker marker

	passwords sync.Map // the password that each address accepted last
}

// New returns the engine of the server that cfg describes.
func New(cfg dbhooks.Config) *Engine {
	return &Engine{cfg: cfg, defaultLog: unitLogFile}
}

// server is an Engine with a connection, for one observation or operation.
type server struct {
	*Engine
	client  *client
	known   state // as last loaded or saved
	refused error // why the server refused a new connection, if client is that of Status
}

var ops = []model.Op{
	model.OpInitialise, model.OpClone, model.OpPromote, model.OpFollow, model.OpFence, model.OpUnfence,
	model.OpConfigure, model.OpCheckpoint, model.OpVerify, model.OpPreflight,
}

// Traits implements dbhooks.Engine.
func (e *Engine) Traits() model.Traits {
	return model.Traits{Primaries: 1, Ops: slices.Clone(ops)}
}

// Status reads INFO, the fence and the marker.
func (e *Engine) Status(ctx context.Context) (model.Instance, error) {
	st, err := e.load()
	if err != nil {
		return model.Instance{}, err
	}
	out := model.Instance{Initialised: st.with(e.hasFiles() && !e.savedNothing()).Initialised,
		Fenced: st.Fenced, Epoch: st.Epoch, SetAside: e.listPreserved()}
	return e.statusOrPostponed(ctx, st, out), nil
}

// status adds what the server reports to out, which holds what is known from the data directory.
func (e *Engine) status(ctx context.Context, st state, out model.Instance) model.Instance {
	log, _ := e.readAOF() // read before INFO; see measure
	db, in, closed, err := e.statusInfo(ctx)
	if isClosed(err) && e.held == nil {
		// A refusal repeats, whereas a server that has exited no longer listens.
		if err = e.checkBehindProxy(ctx); err == nil {
			db, in, closed, err = e.statusInfo(ctx)
		}
	}
	if err == nil {
		defer e.keepConnection(db.client)
	}
	switch {
	case isNotListening(err):
		out.Reason = "nothing is listening on " + e.localAddress()
		e.describeDown(st, &out)
		return out
	case isRefusal(err) && e.held == nil: // a bound engine must not report stale state
		return e.lastKnownStatus(st, out, err)
	case err != nil:
		out.Running, out.Reason, out.Work = true, fmt.Sprintf("not responding: %v", err), e.saving()
		return out
	}
	e.writeMarkIfDue(log, in, st.Fenced)
	st = st.with(in.hasData() || in.loading())
	out.Running, out.PID, out.Version, out.Initialised = true, in.pid(), in.version(), st.Initialised
	out.History, out.Position, out.Unproven = in.history(), in.position(), model.Bytes(in.number(beyond))
	out.Replicas, out.Blockers = in.replicas()
	out.Work, out.Warnings, out.Differs = e.work(in), e.warnings(in), e.differs(in)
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
		out.History, out.Position, out.Unproven = "", 0, 0 // not known until loading finishes
		out.Healthy, out.Reason = false, "loading the dataset into memory"
	} else if err == nil && st.RunID == "" && st.Epoch == 0 && out.Initialised {
		out.Adoption, err = db.adoption(ctx, in)
	}
	if err != nil {
		out.Healthy, out.Reason = false, err.Error()
	}
	e.describeNextStart(ctx, in["executable"], &out)
	return e.rememberStatus(out, closed)
}

func (e *server) statusPrimary(ctx context.Context, st state, in info, out *model.Instance) error {
	out.Role = model.RolePrimary
	needed, err := e.minReplicas(ctx)
	if err != nil {
		out.Version = "" // writability is unknown, so report the server as not responding
		return err
	}
	fenced := needed == unreachable
	out.Fenced = out.Fenced || fenced && st.Primary // a full disk may prevent the marker update
	out.Writable = !fenced && !in.loading()
	if out.Writable {
		out.ReadOnly = cmp.Or(in.outOfMemory(), in.lacksReplicas(needed), in.pausesWrites())
		if out.Refuses, err = e.refuses(ctx, in); err != nil {
			return err
		}
	}
	out.Warnings = append(out.Warnings, e.overrunWarnings(ctx, in)...)
	if out.Writable && e.writesInitialAOF(in) {
		out.Blockers = append(out.Blockers, "Redis "+writesLog)
	}
	out.Healthy = out.Writable && st.Primary && out.Refuses == ""
	e.mu.Lock()
	diverged := e.diverged
	e.mu.Unlock()
	switch {
	case fenced && diverged != "": // it has writes that the new primary lacks
		out.Diverged, out.Reason = true, diverged
	case fenced:
		out.Reason = "fenced (read-only)"
	case out.Refuses != "":
		out.Reason = "rejecting writes: " + out.Refuses
	case !st.Primary:
		out.Reason = "the server accepts writes, but was promoted manually and not by Ferryman"
	}
	return nil
}

func (e *server) statusReplica(ctx context.Context, st state, in info, out *model.Instance) (err error) {
	e.mu.Lock()
	diverged := e.diverged
	e.mu.Unlock()
	out.Role, out.Following, out.Streaming = model.RoleReplica, in.upstream(), in.streaming()
	out.Healthy = out.Streaming && st.Initialised
	if behind := in.number("slave_read_repl_offset") - min(in.number("slave_repl_offset"),
		in.number("slave_read_repl_offset")); out.Streaming {
		out.Lag = model.Bytes(behind)
	}
	switch overrun := e.lastOverrun(in); {
	case e.cameUpEmpty(st, in):
		out.Initialised, out.Reason = false, errLost.Error()
	case overrun != "" && diverged == "":
		out.Reason, out.LastError = overrun, overrun
	case !st.Initialised:
		out.Reason = "no data yet; waiting to be initialised or cloned"
	case diverged != "":
		out.Diverged, out.Reason = true, diverged
	case out.Following == "":
		out.Reason = "waiting for the cluster to assign its role"
	case in["master_sync_in_progress"] == "1":
		out.Reason = "full resync from " + out.Following + " in progress"
	case !out.Streaming:
		out.Reason = "the replication link to " + out.Following + " is down"
	}
	if out.Refuses, err = e.refuses(ctx, in); out.Refuses != "" { // still replicating, but a poor candidate
		out.Healthy = false
		out.Reason = cmp.Or(out.Reason, "cannot persist replicated writes: "+out.Refuses)
	}
	return err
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
	db, err := e.session(ctx)
	if isNotListening(err) && op == model.OpClone && args.Force {
		return e.preserveFiles(ctx, args.From)
	}
	if isNotListening(err) && op == model.OpPreflight && args.Epoch == 0 && !args.Alone {
		return e.preflightStopped(ctx, args)
	}
	if err != nil {
		return model.Result{}, err
	}
	defer db.client.Close()
	// Read the marker only after connecting. Otherwise the server could be fenced and restarted in
	// between, and the operation would act on the new process with a stale marker.
	st, err := e.load()
	if err != nil {
		return model.Result{}, err
	}
	db.known = st
	in, err := db.readInfo(ctx)
	if err != nil {
		return model.Result{}, err
	}
	if op == model.OpFollow || op == model.OpClone {
		// The data can be compared with the source's only after they are loaded.
		err = dbhooks.Poll(ctx, func(ctx context.Context) (bool, string, error) {
			if in.loading() {
				in, err = db.readInfo(ctx)
			}
			return !in.loading(), "Redis is still loading the dataset", err
		})
		if err != nil {
			return model.Result{}, err
		}
	}
	st = st.with(in.hasData() || in.loading())
	switch op {
	case model.OpInitialise:
		return db.initialise(ctx, st, in)
	case model.OpPromote:
		return db.promote(ctx, st, in, args)
	case model.OpFence:
		return db.fence(ctx, st, in, args)
	case model.OpUnfence:
		return db.unfence(ctx, st, in, args)
	case model.OpFollow:
		return db.follow(ctx, st, in, args)
	case model.OpClone:
		return db.clone(ctx, st, in, args)
	case model.OpCheckpoint:
		return db.checkpoint(ctx, in)
	case model.OpPreflight:
		return db.preflight(ctx, st, in, args)
	default:
		return db.verify(ctx, st, in, args)
	}
}

// verify also waits until the AOF contains all data, because a rollout relies on the updated node
// next. A switchover passes only a position, and does not wait for the AOF: writes are blocked, and
// preflight has already checked it.
func (e *server) verify(ctx context.Context, st state, in info, args model.Args) (model.Result, error) {
	gap := args.History != "" && args.Version == "" && args.Engine == ""
	kept := !gap && st.Initialised && !e.cameUpEmpty(st, in)
	err := dbhooks.Poll(ctx, func(ctx context.Context) (ok bool, why string, err error) {
		if in, err = e.readInfo(ctx); err != nil {
			return false, "", err
		}
		if args.History != "" && !in.contains(args.History, args.Position) {
			return false, fmt.Sprintf("the server is at offset %d of replication ID %s, and has not yet "+
				"reached offset %d of replication ID %s", in.position(), in.history(), args.Position, args.History), nil
		}
		if kept {
			if err := e.applyAOFSetting(ctx, in); err != nil {
				return false, err.Error(), nil
			}
		}
		return !kept || !e.writesInitialAOF(in), "Redis " + writesLog, nil
	})
	if err != nil {
		return model.Result{}, err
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
	return model.Result{Position: in.position(), History: in.history()}, err
}

// release is major.minor of a version.
func release(version string) string {
	parts := strings.SplitN(version, ".", 3)
	return strings.Join(parts[:min(2, len(parts))], ".")
}

// isOlder reports whether a's major.minor is older than b's. It returns false if either is not a
// version number, as with a custom release name.
func isOlder(a, b string) bool {
	var old, now [2]int
	if n, _ := fmt.Sscanf(a, "%d.%d", &old[0], &old[1]); n < 2 {
		return false
	}
	n, _ := fmt.Sscanf(b, "%d.%d", &now[0], &now[1])
	return n == 2 && slices.Compare(old[:], now[:]) < 0
}

const snapshotName = "dump.rdb"

// hasFiles reports whether a start would find data files to load.
func (e *Engine) hasFiles() bool {
	log, err := e.readAOF()
	if err != nil || len(log) > 0 {
		return true
	}
	_, err = os.Stat(filepath.Join(e.cfg.Dir, snapshotName))
	return err == nil
}
