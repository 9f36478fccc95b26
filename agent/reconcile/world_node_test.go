package reconcile_test

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"ferryman/model"
)

// simNode is a host with an agent, its journal and a database process. Its disk outlives both
// processes.
type simNode struct {
	id   model.NodeID
	name string

	alive      bool      // the host runs
	agent      bool      // the agent runs
	cut        bool      // no network
	cutAt      time.Time // when a random fault last took the network away
	troubled   time.Time // when a fault last affected it
	updated    time.Time // when the current rollout began to update its database
	leftUpdate time.Time // when a request to leave ended that update
	poolerOf   string    // the digest of the desired state at its pooler's last restart
	bootID     int
	observes   time.Time // when the running agent completes its first observation
	wakes      time.Time // when a stopped agent or host comes back; zero: never
	gone       bool      // permanently removed
	destroyed  bool      // gone because of a fault
	exiting    bool      // down because of Ferryman
	restarts   uint64    // restart generation of the running agent
	pending    uint64    // restart generation that the agent reports after its next start

	staged  []string
	journal map[uint64]model.Outcome
	running map[string]*runningStep // by service lane
	runs    map[uint64]int          // how often each step has taken effect, by ID
	db      database
	polls   int       // consecutive successful status polls by the current leader
	polled  time.Time // the last successful poll by any leader
	leaseState
	agentReleases
	hostServices
	portState
	hostWork
	agentStop
}

type runningStep struct {
	step model.Step
	ends time.Time
	fail string
}

type database struct {
	running, initialised  bool
	stopped               bool // by a step
	selected, launched    model.Target
	launchedOnce          bool
	start                 int
	begun                 bool // it has been started since its host booted
	role                  model.Role
	writable              bool
	fenced                uint64 // the epoch it was fenced at
	held                  uint64 // the newest epoch it was promoted under
	epoch                 uint64
	log                   []int
	history               string
	following             string
	streamedFrom          string // since the process and the agent started
	streaming, diverged   bool
	dies                  time.Time // when the process will crash
	lags                  time.Time // replication is stalled until this time
	stalled               bool      // a script keeps it from receiving anything
	wasWritableWhenFenced bool
	hung                  bool           // the process exists but does not respond
	hungUntil             time.Time      // when it last responded again
	named                 bool           // it was promoted or made a replica in its epoch
	lost                  bool           // its data was lost with the process
	had                   int            // its highest position as the primary
	past                  map[string]int // the position at which each earlier history ended
	ending                bool           // a fence is shutting it down
	positionUnknown       bool           // it is down, and its position cannot be read
	crashed               bool           // it has crashed since its last start
	major                 int            // the major version of its data, in a world that has any
	shuttingDown          bool           // the fence of a major upgrade is waiting for its exit
	storage
	healthState
	conversion
}

func (n *simNode) address() string { return n.name + ":5000" }

func (n *simNode) up() bool { return n.alive && n.agent && !n.cut && !n.paused }

func (n *simNode) stopDB() {
	n.db.running, n.db.writable, n.db.streaming, n.db.hung, n.db.role, n.db.following = false, false, false, false, "", ""
	n.db.ending, n.db.streamedFrom = false, ""
	for _, p := range n.procs {
		p.ends()
	}
	n.db.wasWritableWhenFenced = false
}

func (n *simNode) crashHost() {
	n.alive, n.db.stopped, n.db.begun = false, false, false
	n.boots, n.token = n.boots+1, ""
	n.crashAgent()
	n.stopDB()
}

// crashAgent interrupts the running steps.
func (n *simNode) crashAgent() {
	n.agent = false
	n.running = map[string]*runningStep{}
}

func (n *simNode) startAgent() {
	n.alive, n.agent, n.exiting, n.wakes = true, true, false, time.Time{}
	n.bootID++
	n.agentStop = agentStop{}
	n.db.place, n.db.before, n.db.earlier, n.db.streamedFrom = model.Place{}, nil, nil, ""
	n.restarts = n.pending
}

func (n *simNode) status() model.NodeStatus {
	d := &n.db // a stopped database keeps its last observed values
	st := model.NodeStatus{ID: n.id, Name: n.name, BootID: fmt.Sprint(n.bootID), Staged: slices.Clone(n.staged)}
	n.showAgent(n.restarts, &st)
	in := model.Instance{Running: d.running, Initialised: d.initialised, Role: d.role, Writable: d.writable, Fenced: d.fenced > 0,
		Epoch:   max(d.epoch, d.fenced), // as in dbhooks.Marker, a fence raises the epoch
		History: d.history, Position: uint64(len(d.log)), Before: d.before, Earlier: d.earlier, Following: d.following, Streaming: d.streaming, Diverged: d.diverged, Healthy: d.running && !d.diverged}
	if d.running {
		in.Version = d.launched.Version
	}
	if d.running && !d.writable && !d.streaming {
		for _, end := range d.past {
			in.Fork = max(in.Fork, uint64(end))
		}
	}
	started, source := "", d.streamedFrom
	if d.begun {
		started = fmt.Sprint(d.start)
	}
	st.Services = []model.ServiceStatus{{Service: serviceOf(n), Traits: replicatedTraits, Instance: in,
		Unit: model.UnitState{Active: d.running, StartID: started}, Selected: d.selected, Launched: d.launched, StreamedFrom: &source}}
	return st
}

var replicatedTraits = model.Traits{Primaries: 1, Ops: []model.Op{model.OpInitialise, model.OpClone, model.OpPromote, model.OpFollow, model.OpFence,
	model.OpUnfence, model.OpConfigure, model.OpVerify, model.OpPreflight}}

func serviceOf(n *simNode) model.Service {
	return model.Service{Slot: "db", Engine: "demodb", Address: n.address()}
}

// run simulates RunStep: it starts the attempt or returns its record.
func (w *world) run(n *simNode, st model.Step) {
	if _, done := n.journal[st.ID]; done && w.plant != noJournal || w.raft[n.id] == "" {
		return // a node outside the Raft group cannot read the step
	}
	if r := n.running[laneOf(st)]; r != nil {
		return
	}
	r := &runningStep{step: st, ends: w.now.Add(time.Duration(w.rng.IntN(int(w.opTime))) + time.Millisecond)}
	if w.faults && w.rng.IntN(40) == 0 && st.Op != model.OpExit && st.Op != model.OpDepart {
		r.fail = "an injected failure"
	}
	w.slowDown(r)
	sw := w.state.Switchover
	blocksWrites := sw != nil && (st.Op == model.OpFence || st.Op == model.OpVerify && n.id == sw.To)
	due := w.now
	if st.After == 0 {
		due = st.Since // the network may have dropped earlier requests
	}
	if blocksWrites && r.ends.Sub(due) >= w.doc.Rollout.WriteBudget.Std()*2/5 {
		w.noteTrouble(n) // the host is so slow that its switchover may exceed the write budget
	}
	n.running[laneOf(st)] = r
	w.log("%s begins step %d: %s %s", n.name, st.ID, st.Op, st.Args.Version)
	w.beginOverwrite(n, st)
	if w.auto {
		w.deliverState(n) // a node reads the step from its own copy of the state
		w.after(r.ends.Sub(w.now), func() { w.finish(n) })
	}
	if w.kind == kindGroups {
		w.recheckStop(n, r)
	} else if st.Op == model.OpStop {
		hung := n.db.hung || n.db.hungUntil.After(w.decidedAt[st.ID])
		n.db.stopped = n.db.streaming && !hung || n.db.writable // it counts against maxUnavailable
	}
	w.counts["steps"]++
}

// finish completes the steps of n whose time has come.
func (w *world) finish(n *simNode) {
	for _, lane := range slices.Sorted(maps.Keys(n.running)) {
		r := n.running[lane]
		if w.now.Before(r.ends) || !n.alive || !n.agent || n.paused {
			continue
		}
		fail, result, wait := r.fail, model.Result{}, false
		if fail == "" {
			result, fail, wait = w.effect(n, r.step)
		} else {
			w.counts["failed steps"]++
			w.noteTrouble(n)
		}
		if wait {
			if r.step.Deadline.Std() > 0 && w.now.Sub(w.lastProgress(n, r.step)) > r.step.Deadline.Std() {
				fail = "deadline"
			} else {
				continue
			}
		}
		delete(n.running, lane)
		w.noteBypass(n, r.step)
		if n.runs[r.step.ID]++; n.runs[r.step.ID] > 1 {
			w.violated("I6", "step %d ran twice on %s", r.step.ID, n.name)
		}
		o := model.Outcome{Step: r.step.ID, Status: model.StatusDone, Result: result}
		if fail != "" {
			o.Status, o.Reason = model.StatusFailed, fail
		}
		if r.step.Op == model.OpStart && fail == "" && n.db.crashed && w.results {
			o.Reason, n.db.crashed = "it had ended with a signal", false
		}
		if r.step.After > 0 {
			o.Told = &model.Place{History: r.step.Args.History, Position: r.step.Args.Position}
		}
		n.journal[r.step.ID] = o
		w.log("%s ends step %d: %s %s", n.name, o.Step, r.step.Op, o.Status)
		if fail == "" && (r.step.Op == model.OpExit || r.step.Op == model.OpDepart) {
			n.exiting = r.step.Op == model.OpExit
			if r.step.Op == model.OpExit {
				n.pending = r.step.Args.RestartGeneration
				n.wakes = w.now.Add(time.Duration(w.rng.IntN(3000)) * time.Millisecond)
			} else {
				n.stopDB()
				n.gone = true
			}
			w.killAgent(n)
			return
		}
	}
}

// effect applies a step to its node. Wait means that the step cannot finish yet.
func (w *world) effect(n *simNode, st model.Step) (res model.Result, fail string, wait bool) {
	d := &n.db
	if st.Args.Backup != nil {
		res, fail = w.backupEffect(n, st)
		return res, fail, false
	}
	if st.Op == model.OpRestartPooler {
		w.restartPooler(n, st)
		return res, "", false
	}
	if st.Op.IsHostTask() || st.Rule == model.RuleShutdown {
		res, fail = w.hostEffect(n, st)
		return res, fail, false
	}
	if st.Args.Major != nil {
		return w.majorEffect(n, st)
	}
	if fail = w.refuseForMajor(n, st); fail != "" {
		return res, fail, false
	}
	if w.kind == kindRoles && st.Service != "" {
		return w.effectOnRole(n, st)
	}
	if w.kind == kindGroups && st.Service != "" {
		return w.effectOn(n, st)
	}
	if fail = w.applyDefect(n, st); fail != "" {
		return res, fail, false
	}
	switch {
	case st.Op == model.OpFence && st.Args.Kill:
		w.kill(n, st.Args.Epoch)
		return res, "", false
	case st.Op.ByEngine() && !d.running && !st.Args.Force && !(w.kind == kindStops && worksWhenStopped(st)):
		return res, "the database does not run", false
	case st.Op.ByEngine() && (d.hung || w.loading(n)), w.awaitsLease(n, st):
		return res, "", true
	case w.kind == kindStops && st.Op == model.OpFence:
		return w.fenceStops(n, st)
	}
	if st.Args.Sync != nil && st.Op != model.OpPreflight {
		d.syncOf, d.syncCount = st.Args.Sync.Of, st.Args.Sync.Replicas
	}
	switch st.Op {
	case model.OpUpkeep, model.OpUpkeepStop:
		res = w.runUpkeep(n, st)
	case model.OpStage:
		n.staged = append(n.staged, st.Args.Release.Digest())
	case model.OpSwitch:
		if st.Service == "" {
			n.try(st.Args.Version)
			break
		}
		d.selected = st.Args.Target()
	case model.OpStop:
		n.save()
		n.stopDB()
	case model.OpStart:
		if d.running {
			return res, "", d.hung
		}
		if d.lost {
			d.log, d.history, d.initialised, d.diverged, d.lost = nil, "", false, false, false
		}
		if w.bad[d.selected.Version] == "start" {
			return res, "the process ended at once", false
		}
		d.positionUnknown, d.shuttingDown = false, false
		d.running, d.stopped, d.launched, d.launchedOnce, d.role = true, false, d.selected, true, model.RoleReplica
		d.start++
		d.begun = true
		if d.standby {
			d.following = w.source.address()
		}
		if w.plant == restartsWritable && d.fenced > 0 && d.held == d.epoch {
			d.writable, d.role = true, model.RolePrimary
		}
		w.loadData(n)
		d.dies = time.Time{}
		if w.bad[d.selected.Version] == "crash" {
			d.dies = w.now.Add(time.Duration(200+w.rng.IntN(700)) * time.Millisecond)
		}
	case model.OpInitialise:
		if d.initialised && (d.history != "h0" || len(d.log) > 0) {
			return res, "there are data", false
		}
		d.initialised, d.history, d.major = true, "h0", majorOf(d.selected.Version)
	case model.OpPromote:
		if st.Args.Epoch < d.epoch || d.fenced >= st.Args.Epoch || st.Args.Epoch == d.epoch && d.held != st.Args.Epoch && d.named {
			return res, fmt.Sprintf("epoch refused: %d, heard %d, fenced at %d", st.Args.Epoch, d.epoch, d.fenced), false
		}
		if !d.initialised {
			return res, "there are no data here", false
		}
		previousEpoch := d.epoch
		d.epoch, d.held, d.fenced, d.writable, d.role, d.following, d.streaming = st.Args.Epoch, st.Args.Epoch, 0, true, model.RolePrimary, "", false
		d.named, d.standby = true, false
		w.beginHistory(n, previousEpoch, st.Args.Epoch)
		d.diverged, d.had = false, 0
		w.checkWritable(n, st)
		res.Position, res.History = uint64(len(d.log)), d.history
	case model.OpFollow, model.OpClone:
		if st.Args.Standby {
			st.Args.From = w.source.address()
		}
		src := w.byAddress(st.Args.From)
		if st.Args.Epoch < d.epoch {
			return res, "epoch refused", false
		}
		if src == nil || !src.alive || !w.reaches(n, src) || !src.db.running || src.db.hung || w.loading(src) {
			return res, "the source does not answer", false
		}
		if st.Op == model.OpClone {
			if !prefix(d.log, src.db.log) {
				res.SetAside = "aside"
			}
			d.log, d.initialised, d.diverged, d.history, d.past = slices.Clone(src.db.log), true, false, src.db.history, src.db.past
			d.major, d.conversion = src.db.major, conversion{}
			d.role, d.following, d.streaming = model.RoleReplica, "", false // a clone also ends replication
			n.save()
		}
		if d.standby = st.Args.Standby; d.standby { // the engine does not wait for the other site
			d.epoch, d.fenced, d.following, d.began = st.Args.Epoch, 0, st.Args.From, ""
		}
		if d.standby || st.Op == model.OpClone {
			break
		}
		if !d.initialised {
			return res, "no data: clone", false
		}
		if !prefix(d.log, src.db.log) {
			d.diverged = true
			return res, "diverged", false
		}
		d.named, d.fenced, d.wasWritableWhenFenced = true, 0, false // an unfence must not make a replica writable
		d.epoch, d.writable, d.role, d.following, d.diverged = st.Args.Epoch, false, model.RoleReplica, st.Args.From, false
		d.cascades, d.began = st.Rule == model.RulePrimary, ""
		w.stream(n)
		return res, "", !d.streaming
	case model.OpFence:
		d.wasWritableWhenFenced = d.writable || d.wasWritableWhenFenced && d.fenced > 0
		d.fenced, d.writable = max(st.Args.Epoch, d.fenced), false
		res.Position, res.History = uint64(len(d.log)), d.history
	case model.OpUnfence:
		if d.fenced > st.Args.Epoch {
			return res, "fenced at a newer epoch", false
		}
		if d.fenced > 0 {
			d.writable, d.fenced = d.wasWritableWhenFenced, 0
			if d.writable {
				w.checkWritable(n, st)
			}
		}
	case model.OpPreflight:
		res = w.preflight(n, st)
	case model.OpVerify:
		if st.Args.Version != "" && d.launched.Version != st.Args.Version {
			return res, "another version", false
		}
		if st.Args.History != "" && st.Generation == w.doc.Generation && w.state.Settings(n.id).ApplyDelay > 0 {
			w.violated("settings", "step %d waits for the delayed replica %s to replay", st.ID, n.name)
		}
		w.stream(n)
		return res, "", st.Args.History != "" && !d.holds(st.Args.History, st.Args.Position)
	}
	return res, "", false
}

// stream replicates from the node's source if that is reachable. A streaming replica may still lag.
func (w *world) stream(n *simNode) {
	d := &n.db
	d.streaming = false
	if !d.running || d.hung || d.following == "" || !n.alive || n.cut || w.loading(n) || d.defect.preventsStream() {
		return
	}
	src := w.byAddress(d.following)
	if src == nil || !src.alive || !w.reaches(n, src) || !src.db.running || src.db.hung || src.db.following != "" && !d.cascades || !src.db.initialised || w.loading(src) {
		return
	}
	if d.major != src.db.major || src.db.stage == filesOfReserve {
		return
	}
	if !prefix(d.log, src.db.log) {
		// Only PostgreSQL has standby clusters, and it never replaces its data by itself.
		if d.diverged = !w.resyncs || d.standby; d.diverged || src.db.role != model.RolePrimary {
			return // only a primary serves a full resync
		}
		w.noteResync(n, src)
		d.log = slices.Clone(src.db.log)
	}
	if w.faults && w.rng.IntN(30) == 0 {
		d.lags = w.now.Add(time.Duration(w.rng.IntN(6000)) * time.Millisecond)
		w.counts["lagging replicas"]++
	}
	if d.streamedFrom = d.following; w.confirms(src, n) {
		src.heard = w.now
	}
	if d.history, d.past, d.streaming = src.db.history, src.db.past, true; !d.stalled && (!w.faults || !w.now.Before(d.lags)) {
		d.log = slices.Clip(src.db.log) // entries are never modified
	}
}

func prefix(a, b []int) bool { return len(a) <= len(b) && slices.Equal(a, b[:len(a)]) }

// outcomes returns the journal records that a node reports: those of open and of recent steps.
func (w *world) outcomes(n *simNode) (out []model.Outcome) {
	for i := range w.state.Steps {
		st := &w.state.Steps[i]
		if st.Outcome != nil && st.ID+3 < w.state.LastStep {
			continue
		}
		if o, ok := n.journal[st.ID]; ok {
			out = append(out, o)
		}
	}
	return out
}
