package reconcile_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"ferryman/agent/reconcile"
	"ferryman/agent/state"
	"ferryman/model"
)

// world runs the planner and Apply against simulated hosts, in one goroutine. The Raft log never
// forks; everything else can be delayed, lost, partitioned or killed. A seed replays exactly.
type world struct {
	rng    *rand.Rand
	now    time.Time
	state  model.State
	raft   map[model.NodeID]model.Suffrage
	nodes  []*simNode
	leader *simNode
	// lastTrouble is when a fault struck that the leader may not know of yet.
	lastTrouble time.Time
	term        uint64
	view        model.View
	byStep      map[uint64]time.Time // when each running leader operation ends

	seed, timing       uint64
	pcg                *rand.PCG  // the source of rng
	chaos              *rand.Rand // draws the incidents; nil if they are given
	incidents          []incident
	turns, faultyTurns int

	controls       bool     // the world has node requests, pauses and upkeep
	hasHostWork    bool     // it has turns and stops of the whole cluster
	promotedByHand *simNode // during the current pause
	source         *simNode // the other site of a standby cluster

	faults  bool
	opTime  time.Duration
	bad     map[string]string // versions that do not work, and how
	docs    int
	doc     model.Document
	hosts   []pendingHost
	server  *hostServer // nil unless the world has templates
	made    int
	minimal bool
	inPlace bool // the rollout must update the primary first
	results bool // systemd units report how their processes exited

	writes   int
	acked    []int
	highest  uint64 // the highest generation accepted so far
	counts   map[string]int
	story    []string
	traced   []string
	verbose  bool
	plant    bug // a planted bug; empty for none
	decision model.Decision
	// decided is the time of the last decision, and decidedAt is when each step was decided. A slow
	// commit can come much later.
	decided   time.Time
	decidedAt map[uint64]time.Time

	kind kind
	failoverModel
	diskModel
	groupModel
	roleModel
	settingsModel
	operatorState
	backupModel
	majorModel
	rotationModel
	endsAt []timer
}

var begin = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func newWorld(seed uint64) *world {
	w := &world{seed: seed, pcg: rand.NewPCG(seed, 1), now: begin, raft: map[model.NodeID]model.Suffrage{},
		byStep: map[uint64]time.Time{}, bad: map[string]string{}, counts: map[string]int{}, faults: true,
		decidedAt: map[uint64]time.Time{}}
	w.rng, w.chaos, w.halts = rand.New(w.pcg), rand.New(rand.NewPCG(seed, 3)), map[model.Part]int{}
	w.offers = map[offerKey]*offer{}
	w.kind, w.results = kindOf(seed), seed%8 != 1
	w.hasMajors = seedHasMajors(seed)
	w.inPlace = w.kind == kindStops && seed%7 == 0
	w.opTime = []time.Duration{50 * time.Millisecond, time.Second, 4 * time.Second}[w.rng.IntN(3)]
	w.minimal = w.rng.IntN(4) == 0
	w.automatic(seed)
	w.makeDisks(seed)
	w.layOut()
	w.chooseRoles()
	w.chooseSettings(seed)
	w.controls = seed%kinds >= firstWithRequests || seed%3 == 0
	if w.faultyTurns = 150; w.auto || w.kind == kindRoles {
		w.faultyTurns = 250
	}
	first := w.host()
	w.start(first)
	w.raft[first.id] = model.Voter
	w.commit(state.Command{Bootstrap: &state.Bootstrap{Cluster: "world-1", Format: w.format, Member: w.member(first)}})
	w.doc = model.Document{Nodes: 3, Database: model.Database{Engine: "demodb", Version: "1"}, Rollout: model.Policy{
		Bake: model.Duration(2 * time.Second), MinHealthy: model.Duration(time.Second), StepDeadline: model.Duration(40 * time.Second),
		ProgressDeadline: model.Duration(4 * time.Minute), SwitchoverTimeout: model.Duration(20 * time.Second), WriteBudget: model.Duration(8 * time.Second)}}
	w.doc.Database.Failover = w.policy
	w.doc.Database.Pooler.Enabled = seed%5 < 2 && w.kind == kindStops
	if w.namedSync {
		w.doc.Database.Durability = model.DurabilityRequired
	}
	if w.kind == kindGroups {
		w.doc.Nodes, w.doc.Rollout.MaxUnavailable = len(w.places), 1+w.rng.IntN(3)
	}
	if w.kind == kindRoles {
		w.describeRoles()
		if seed/kinds%2 == 1 {
			w.doc.Rollout.MaxUnavailable = 2 + int(seed/kinds/2%2)
		}
	}
	w.chooseBackups(seed)
	w.chooseMajors()
	w.publish()
	return w
}

func (w *world) host() *simNode {
	w.made++
	n := &simNode{id: model.NodeID(fmt.Sprintf("id%d", w.made)), name: fmt.Sprintf("n%d", w.made), journal: map[uint64]model.Outcome{},
		running: map[string]*runningStep{}, runs: map[uint64]int{}}
	if w.auto {
		n.rate = []float64{0.96, 1.04, 0.96 + w.rng.Float64()*0.08}[w.rng.IntN(3)]
	}
	w.place(n)
	w.nodes = append(w.nodes, n)
	return n
}

func (w *world) member(n *simNode) model.Member {
	m := model.Member{ID: n.id, Name: n.name, Address: n.name + ":7400", Zone: n.zone, Services: []model.Service{serviceOf(n)}, LeaveOnTerminate: w.minimal}
	if w.hasTiers() {
		m.Services = n.services()
	}
	return m
}

func (w *world) byAddress(a string) *simNode {
	if w.source != nil && a == w.source.address() {
		return w.source
	}
	for _, n := range w.nodes {
		if n.address() == a {
			return n
		}
	}
	return nil
}

func (w *world) byID(id model.NodeID) *simNode {
	for _, n := range w.nodes {
		if n.id == id {
			return n
		}
	}
	return nil
}

func (w *world) log(format string, args ...any) {
	if w.verbose {
		w.story = append(w.story, w.now.Format("15:04:05.000 ")+fmt.Sprintf(format, args...))
	}
}

func (w *world) commit(c state.Command) bool {
	if c.At = w.now; c.Request != nil {
		w.counts["request "+string(c.Request.Kind)]++
	}
	next, events, err := state.Apply(w.state, c)
	if err != nil {
		w.log("refused: %v", err)
		return false
	}
	before := w.state
	w.state = next
	if r := c.Request; r != nil && r.Kind == model.RequestFailover {
		w.acceptsLoss = r.AcceptLoss || r.Consent.Covers(model.CostLostWrites) || before.Format < model.FormatLossConsent
	}
	w.checkNewSteps(before)
	w.checkDestroyedHosts(before)
	w.checkSettings(before)
	w.recordRuledOut(before)
	w.noteDependentSteps(before)
	w.noteRequests(before)
	w.noteBackups(before)
	w.noteTopology(before)
	w.noteStandby(before)
	w.noteMajor(before)
	w.noteRotations(before)
	for _, t := range c.Transitions {
		w.checkBlame(before, t)
	}
	w.noteUpdates(before)
	w.checkPause(before)
	w.checkUpkeep(before)
	w.checkHostWork(before)
	for _, e := range events {
		w.log("event %s", e.Text)
		w.noteLossEvent(e)
		switch e.Kind {
		case "switchover":
			w.counts["switchovers"]++
		case "quarantine":
			w.counts["reverts"]++
		}
	}
	w.notePrimaryChange(before)
	return true
}

// ask commits a request and reports whether it was accepted. During the commit of a decision it
// queues the request, as the reconcile loop does.
func (w *world) ask(r model.Request) bool {
	if w.proposing {
		w.asks = append(w.asks, r)
		return true
	}
	return w.commit(state.Command{Request: &r})
}

// publish commits w.doc as the desired state.
func (w *world) publish() {
	w.docs++
	if w.plant == largerBudget {
		w.doc.Rollout.MaxUnavailable = 3
	}
	w.doc.Generation = uint64(w.docs)
	w.doc.Releases = map[string]model.Release{}
	for _, minor := range []string{"1", "2", "3", "4"} {
		for _, v := range w.inEachMajor(minor) {
			w.doc.Releases["demodb/"+v] = model.Release{Archive: &model.Archive{URL: "file:///" + v, SHA256: "sum" + v, Size: 1}}
		}
	}
	for _, v := range []string{"2", "3", "4", "5"} {
		w.doc.Releases[model.ReleaseKey(model.AgentEngine, v)] = agentRelease(v)
	}
	w.doc.ConfirmShrink = w.doc.Nodes
}

// elect keeps a leader as long as a majority of the voters is connected.
func (w *world) elect() {
	if w.auto {
		w.electAmong()
		return
	}
	total, up := 0, []*simNode{}
	for id, s := range w.raft {
		if s != model.Voter {
			continue
		}
		total++
		if n := w.byID(id); n.up() {
			up = append(up, n)
		}
	}
	slices.SortFunc(up, func(a, b *simNode) int { return strings.Compare(string(a.id), string(b.id)) })
	if len(up) < total/2+1 {
		w.leader = nil
		return
	}
	if w.leader != nil && w.leader.up() && w.raft[w.leader.id] == model.Voter {
		return
	}
	w.lead(up[w.rng.IntN(len(up))])
}

func (w *world) lead(n *simNode) {
	w.leader = n
	w.term++
	w.counts["leader changes"]++
	w.byStep = map[uint64]time.Time{}
	w.view = model.View{Self: n.id, Term: w.term, Since: w.now, Nodes: map[model.NodeID]model.NodeView{},
		Limits: model.Limits{MaxVoters: 5, DeadAfter: model.Duration(10 * time.Second), ProvisionTimeout: model.Duration(30 * time.Second)},
		Hosts:  model.HostsView{Minimal: w.minimal}}
	for _, o := range w.nodes {
		o.polls = 0
	}
	w.log("%s leads term %d", n.name, w.term)
	if w.auto {
		w.beginTerm(n)
	}
}

// observe polls the members and the api-server.
func (w *world) observe() {
	nodes := maps.Clone(w.view.Nodes)
	for id := range nodes {
		if _, ok := w.state.Members[id]; !ok {
			delete(nodes, id)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(w.state.Members)) {
		n, v := w.byID(id), nodes[id]
		if v.Known && v.Status.BootID != fmt.Sprint(n.bootID) {
			n.polls = 0
		}
		if !n.up() || n.gone || !w.linked(w.leader, n) || n != w.leader && w.faults && w.rng.IntN(20) == 0 {
			v = reconcile.Miss(v)
		} else {
			w.recordPosition(n)
			v = reconcile.See(&w.view, w.state.Primary, id, v, w.observedStatus(n), w.now)
		}
		if v.Reachable {
			w.noteReport(n)
			n.polls, n.polled = n.polls+1, w.now
			v.CaughtUp = n.polls >= 2 && w.raft[id] != ""
		} else if n.polls = 0; w.now.Sub(n.polled) > time.Minute {
			n.db.stopped = false // no leader can tell it from a dead host, which does not count
		}
		nodes[id] = v
	}
	w.view.Nodes, w.view.Raft = nodes, maps.Clone(w.raft)
	if w.server != nil {
		names := w.listed(w.runningHosts())
		w.server.Observe(w.state, w.now)
		w.view.Hosts = w.view.Hosts.With(names, w.server.Status(names, w.now), w.now)
		return
	}
	names := w.listed(w.runningHosts())
	if !w.view.Hosts.Known || !slices.Equal(names, w.view.Hosts.Names) {
		w.view.Hosts.Stable = w.now
	}
	w.view.Hosts.Names, w.view.Hosts.Known = names, true
}

// decide is one turn of the leader's loop.
func (w *world) decide() {
	if w.proposing {
		return
	}
	if w.state.Accepted == nil || w.state.Accepted.Document.Generation < w.doc.Generation {
		w.commit(state.Command{Accept: &model.Accepted{Document: w.doc.WithDefaults(), Digest: fmt.Sprint(w.docs)}})
	}
	outcomes := reconcile.Together(w.state, w.reportedOutcomes(), func(id model.NodeID) bool { return w.view.Nodes[id].Reachable })
	for _, st := range w.state.Steps {
		if end, ok := w.byStep[st.ID]; ok && st.Open() && !w.now.Before(end) {
			outcomes = append(outcomes, w.leaderEffect(st))
		}
	}
	if w.view.Raft == nil {
		return // leadership moved away
	}
	w.view.Raft = maps.Clone(w.raft) // the view must include the effect of these outcomes
	if w.auto {
		w.view.Lease = w.leader.granter.View(w.state)
	}
	cmd, d := w.batch(outcomes)
	w.decision, w.decided = d, w.now
	for _, n := range w.nodes {
		n.db.atDecision = len(n.db.log)
	}
	w.trace()
	w.checkPoolers(d)
	w.checkFailoverStart(d, outcomes)
	w.checkRemedies()
	if len(d.Steps)+len(d.Transitions)+len(d.Cancel)+len(d.Waits) == 0 {
		w.violated("why", "the plan does nothing and does not say why")
	}
	switch {
	case cmd.Empty():
	case w.auto:
		w.propose(cmd)
		return
	default:
		w.commit(cmd)
	}
	w.dispatch()
}

// reportedOutcomes returns the outcomes that reachable nodes have reported.
func (w *world) reportedOutcomes() (outcomes []model.Outcome) {
	for id := range w.state.Members {
		if v := w.view.Nodes[id]; v.Reachable {
			outcomes = append(outcomes, v.Status.Outcomes...)
		}
	}
	slices.SortFunc(outcomes, func(a, b model.Outcome) int { return int(a.Step) - int(b.Step) })
	if w.plant == provesBefore {
		w.forge(outcomes)
	}
	return outcomes
}

// dispatch sends the open steps to their nodes.
func (w *world) dispatch() {
	heard := w.reportedOutcomes()
	for _, st := range w.state.Steps {
		if !st.Open() {
			continue
		}
		told, due := reconcile.Told(w.state, st, heard)
		if w.plant == provesBefore && st.After > 0 && !due {
			told, due = w.lastSeenPosition(st.Node), true
		}
		if !due {
			continue
		}
		if told != nil {
			st.Args.History, st.Args.Position = told.History, told.Position
			w.counts["successors asked beforehand"]++
		}
		if st.Op.ByLeader() {
			if _, ok := w.byStep[st.ID]; !ok {
				w.byStep[st.ID] = w.now.Add(time.Duration(w.rng.IntN(300)) * time.Millisecond)
			}
			continue
		}
		if n := w.byID(st.Node); n.up() && !n.gone && w.linked(w.leader, n) && w.rng.IntN(10) > 0 {
			w.run(n, st)
		}
	}
}

// turn advances the world by one event.
func (w *world) turn(step time.Duration) {
	w.turns++
	w.pcg.Seed(w.seed, w.timing<<32|uint64(w.turns)) // extra draws in one turn do not shift the next
	w.pass(w.now.Add(step))
	for _, n := range w.nodes {
		if !n.wakes.IsZero() && !w.now.Before(n.wakes) && !n.gone {
			w.start(n)
			w.log("%s comes back", n.name)
		}
		if n.db.running && !n.db.dies.IsZero() && !w.now.Before(n.db.dies) {
			w.killDatabase(n)
			w.counts["crashing releases"]++
		}
		w.finish(n)
		w.superviseAgent(n)
		w.stream(n)
		w.finishShutdown(n)
		w.reopenWithoutLeader(n)
	}
	w.heartbeat()
	if w.kind == kindRoles {
		w.runRoles(step)
	}
	w.runTimers()
	w.runDisks()
	w.runReserve()
	w.runCommands()
	w.followRotations()
	w.write()
	if w.faults {
		w.enableBackups()
		w.injectIncidents()
		if w.kind == kindRoles {
			w.runRoles(0)
		}
	}
	w.elect()
	w.noteLastingTrouble()
	w.arrive()
	if w.leader != nil && (!w.auto || w.ready) && w.hasObserved(w.leader) {
		w.observe()
		if w.kind == kindRoles {
			w.checkWrites()
		}
		w.decide()
		if w.auto {
			w.afterDecision()
		}
	}
	w.check()
}

// write simulates a client. A write is acknowledged once a replica has it, or at once if
// replication is asynchronous or there is no replica.
func (w *world) write() {
	for _, n := range w.nodes {
		d := &n.db
		if !n.alive || !d.running || !d.writable || d.hung || d.refuses {
			continue
		}
		w.writes++
		d.log = append(d.log, w.writes)
		acked := len(w.state.Members) == 1 && !w.auto && w.sync == 0
		for _, r := range w.nodes {
			if r.db.following == n.address() && w.rng.IntN(3) > 0 {
				w.stream(r)
				// A replica that was declared lost or removed does not count, even if it returns
				// (docs/decisions/0004-one-primary.md).
				givenUp := w.state.Members[r.id].Lost || slices.Contains(w.state.Departed, r.id)
				acked = acked || r.db.streaming && len(r.db.log) == len(d.log) && w.confirms(n, r) && !givenUp
			}
		}
		if acked || w.auto && w.sync == 0 && d.syncCount == 0 {
			w.acked, w.once = append(w.acked, w.writes), append(w.once, w.writes)
		}
	}
}
