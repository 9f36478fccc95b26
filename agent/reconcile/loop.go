package reconcile

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"ferryman/agent/state"
	"ferryman/internal/wait"
	"ferryman/model"
)

// Leader is the Raft functionality that is available for the duration of a term.
type Leader interface {
	Term() uint64
	// Barrier confirms leadership with a majority and returns an index at which all previously
	// committed entries have been applied on this node.
	Barrier(ctx context.Context) (uint64, error)
	state.Proposer
	// Group returns the Raft group's committed configuration.
	Group() (map[model.NodeID]model.Suffrage, error)

	AddNonvoter(ctx context.Context, id, address string) (index uint64, err error)
	AddVoter(ctx context.Context, id string) (index uint64, err error)
	DemoteVoter(ctx context.Context, id string) (index uint64, err error)
	Remove(ctx context.Context, id string) (index uint64, err error)
	Transfer(ctx context.Context, id string) error
}

// Peers calls the agents of the cluster, including this node's own.
type Peers interface {
	// Status returns the node's status once its sequence number differs from since, or after wait.
	Status(ctx context.Context, m model.Member, since uint64, wait time.Duration) (model.NodeStatus, error)
	// RunStep asks the node to run a step, which it reads from its own state as of index, on behalf
	// of the leader of term. It returns the attempt's outcome, which may be StatusRunning.
	RunStep(ctx context.Context, m model.Member, step, index, term uint64, told *model.Place) (model.Outcome, error)
}

// Source supplies the desired state. Fetch blocks until it changes.
type Source interface {
	Fetch(ctx context.Context, etag string) (raw []byte, next string, err error)
}

// responseTimer is a Source that reports when it last responded, even if nothing had changed.
type responseTimer interface{ Answered() time.Time }

// Hosts is the api-server's interface for host requests and status reports.
type Hosts interface {
	// Current returns the names of the api-server's hosts, and whether the server has only the
	// three conventional endpoints.
	Current(ctx context.Context) (names []string, minimal bool, err error)
	// Ask sends a host request. If a failed request certainly created no host, the error is an
	// Unheard.
	Ask(ctx context.Context, a Ask) error
	// Report sends a status report. It returns model.ErrUnsupported if the server does not
	// accept reports.
	Report(ctx context.Context, r model.Report) error
}

// Ask is a host request to the api-server.
type Ask struct {
	Total        int
	Remove, Lost []string
	Term         uint64
	Generation   uint64
	// Roles counts, by role, the services that the new hosts must be able to run.
	Roles map[string]int
	Order model.HostOrder
}

// Unheard is the error of a host request that certainly had no effect, because it did not reach the
// api-server or was rejected.
type Unheard struct{ Err error }

func (u Unheard) Error() string { return u.Err.Error() }

func (u Unheard) Unwrap() error { return u.Err }

// Store is the replicated state on this node.
type Store interface {
	State() (model.State, uint64)
	Changed() <-chan struct{}
}

// Lease is the leader's side of the primary's lease.
type Lease interface {
	// Lead is called when this node becomes leader, after the first barrier.
	Lead()
	// View returns the planner's view of the lease in s. The caller must read s first.
	View(s model.State) model.LeaseView
}

// Config holds the dependencies and settings of a Loop.
type Config struct {
	Self   model.NodeID
	Limits model.Limits
	Store  Store
	Peers  Peers
	// Source supplies the desired state. If it is nil, the accepted one remains in effect.
	Source Source
	// Files reports that each node's Source is a local file. The newest file wins, regardless of
	// which node is the leader.
	Files bool
	// Parse parses a desired state. It may set the digest even if it returns an error.
	Parse func(raw []byte) (model.Accepted, error)
	// Renews reports whether a fetched desired state should replace an accepted one with the same
	// content, because its signatures differ. Nil means never.
	Renews func(old, now model.Accepted) bool
	// Allows returns an error if this node must not run one of the leader's steps. Nil allows all.
	Allows func(model.State, model.Step) error
	// Hosts is nil when no api-server is configured.
	Hosts Hosts
	// DNS is nil if no names are published.
	DNS DNS
	// Lease is nil if the primary never holds a lease.
	Lease Lease
	// CheckSuccessor, if set, returns an error if a node must not become the leader now.
	CheckSuccessor func(context.Context, model.NodeID) error
	// Wake delivers hints that something may have changed.
	Wake <-chan struct{}
	Log  *slog.Logger
}

// The loop's intervals and limits. They affect no decision, only how soon something is checked
// again.
const (
	tick        = time.Second     // the longest time between two turns
	pollWait    = time.Second     // how long a node may block a status call
	pollSlack   = 2 * time.Second // extra time before that call counts as failed
	pollPause   = time.Millisecond
	retryFirst  = 100 * time.Millisecond
	retryLast   = 2 * time.Second
	stepTimeout = 10 * time.Second
	observeFor  = 3 * time.Second // the longest that a new leader observes before planning
	hostsEvery  = 2 * time.Second
	reportEvery = 2 * time.Second
	reportIdle  = 30 * time.Second
	reportAgain = time.Minute // retry interval if the server does not accept reports
	refuseEvery = 10 * time.Second
	// mostCommands limits the commands per second, at far more than any rollout needs. A planner
	// that does not converge must not flood the Raft log.
	mostCommands = 200
)

// Loop manages the cluster while its node is the Raft leader.
type Loop struct {
	cfg    Config
	order  *order
	report atomic.Pointer[model.Report]
}

// New returns a loop that is idle until Lead is called.
func New(cfg Config) *Loop { return &Loop{cfg: cfg, order: newOrder()} }

// Report returns the leader's latest report, or false if this node is not the leader or has not
// completed its first round.
func (l *Loop) Report() (model.Report, bool) {
	if r := l.report.Load(); r != nil {
		return *r, true
	}
	return model.Report{}, false
}

// Lead runs until ctx is done, which must happen when leadership ends. All of its goroutines have
// exited when it returns.
func (l *Loop) Lead(ctx context.Context, leader Leader) {
	barrier, ok := l.barrier(ctx, leader)
	if !ok {
		return
	}
	if l.cfg.Lease != nil {
		l.cfg.Lease.Lead()
	}
	ctx, cancel := context.WithCancel(ctx)
	t := &term{
		Config:  l.cfg,
		log:     l.cfg.Log.With("term", leader.Term()),
		leader:  leader,
		barrier: barrier,
		ctx:     ctx,
		began:   time.Now(),
		view: model.View{
			Self:   l.cfg.Self,
			Term:   leader.Term(),
			Since:  time.Now(),
			Nodes:  map[model.NodeID]model.NodeView{},
			Limits: l.cfg.Limits,
			Hosts:  model.HostsView{None: l.cfg.Hosts == nil},
		},
		watched:   map[model.NodeID]*watch{},
		attempts:  map[uint64]*attempt{},
		operating: map[uint64]context.CancelFunc{},
		results:   map[uint64]model.Outcome{},
		inbox:     make(chan func(*term)),
		reports:   make(chan struct{}, 1),
		loop:      l,
	}
	defer l.report.Store(nil)
	defer t.owned.Wait()
	defer cancel()
	t.start()
	t.run()
}

// barrier retries the Raft barrier until it succeeds or leadership ends. Failures are transient.
func (l *Loop) barrier(ctx context.Context, leader Leader) (uint64, bool) {
	for ctx.Err() == nil {
		index, err := leader.Barrier(ctx)
		if err == nil {
			return index, true
		}
		select {
		case <-time.After(retryFirst):
		case <-ctx.Done():
		}
	}
	return 0, false
}

// term is the state of one period of leadership. Only the goroutine that executes run may use its
// fields; other goroutines go through the inbox.
type term struct {
	Config
	log     *slog.Logger
	leader  Leader
	loop    *Loop
	barrier uint64
	ctx     context.Context
	owned   sync.WaitGroup
	began   time.Time

	view      model.View
	watched   map[model.NodeID]*watch
	attempts  map[uint64]*attempt           // steps dispatched to nodes
	operating map[uint64]context.CancelFunc // steps that this leader is running
	results   map[uint64]model.Outcome      // outcomes that are not committed yet

	pending   *document // fetched but not yet accepted or rejected
	offer     string    // the latest desired state offered from a node's file
	sourceErr string
	hostsErr  string
	refusedAt time.Time
	restored  bool // the source has the accepted desired state, so any rejection is out of date

	second   time.Time // start of the second in which commands are counted
	commands int

	outage   outageTracker
	decision model.Decision
	changed  bool // the planner's input has changed
	again    time.Time
	inbox    chan func(*term)
	reports  chan struct{}
}

func (t *term) start() {
	if t.Source != nil {
		t.owned.Go(t.fetch)
	}
	if t.Hosts != nil {
		t.owned.Go(t.pollHosts)
		t.owned.Go(t.push)
	}
}

// enqueue queues f to run on the loop's goroutine. It returns false if leadership has ended.
func (t *term) enqueue(f func(*term)) bool {
	select {
	case t.inbox <- f:
		return true
	case <-t.ctx.Done():
		return false
	}
}

// run is the main loop. It runs a round after every change, and at least once per tick.
func (t *term) run() {
	timer := time.NewTimer(tick)
	defer timer.Stop()
	for t.ctx.Err() == nil {
		moved := t.Store.Changed() // before the turn reads the state
		t.again = time.Now().Add(wait.Tick(tick))
		t.changed = false
		t.round()
		timer.Reset(time.Until(t.again))
		for !t.changed {
			select {
			case <-t.ctx.Done():
				return
			case f := <-t.inbox:
				f(t)
			case <-moved:
				t.changed = true
			case <-t.Wake:
				t.changed = true
			case <-timer.C:
				t.changed = true
			}
		}
		t.drain()
	}
}

// drain runs all queued functions, so that one round handles them together.
func (t *term) drain() {
	for {
		select {
		case f := <-t.inbox:
			f(t)
		default:
			return
		}
	}
}

// scheduleRound schedules the next round no later than at.
func (t *term) scheduleRound(at time.Time) {
	if at.Before(t.again) {
		t.again = at
	}
}

func (t *term) round() {
	if t.loop.order.take(t.ctx) != nil {
		return // leadership ended
	}
	defer t.loop.order.give()
	now := time.Now()
	if !t.settled() {
		t.scheduleRound(now.Add(retryFirst))
		return
	}
	s, index := t.Store.State()
	if group, err := t.leader.Group(); err == nil {
		t.view.Raft = group
	}
	t.watch(s)
	t.forget(s)
	if s.Cluster == "" {
		return // this node is about to bootstrap the cluster
	}
	if s.Outdated() {
		t.raiseFormat(s, now)
		return
	}
	if t.judge(s, now) {
		return // the state has changed, or the command will be retried
	}
	if !t.lookedAround(s, now) {
		t.decision = model.Decision{Waits: []model.Wait{{Rule: ruleLeader, Code: "observing", Reason: "the newly elected Raft leader is collecting the status of all nodes"}}}
		if end := t.began.Add(lookFor(s)); end.After(now) {
			t.scheduleRound(end)
		}
		t.publish(s, now)
		return
	}
	t.lease(s)
	if t.DNS != nil {
		t.view.DNS = t.DNS.View()
	}
	cmd, d := Batch(s, t.view, t.outcomes(s), now)
	cmd.Writes = t.outage.change(s, t.view, now)
	cmd.Outages = t.outage.finished(s, now)
	cmd.Reachability, cmd.Crashes = reachabilityChanges(s, t.view, now), unrecordedCrashes(s, t.view)
	d.Waits = append(d.Waits, t.externalWaits(s)...)
	d.Waits = append(d.Waits, dnsWaits(s, t.view, now)...)
	switch {
	case cmd.Empty():
	case t.exceedsRateLimit(now):
		t.scheduleRound(t.second.Add(time.Second))
	default:
		if err := t.propose(cmd); err != nil {
			t.log.Warn("could not commit the planned operations to the Raft log; replanning", "error", err)
			t.scheduleRound(now.Add(retryFirst))
		}
		s, index = t.Store.State()
		t.forget(s)
	}
	t.decision = d
	if t.DNS != nil {
		t.DNS.Observe(s, t.view, now)
	}
	t.leaseEnds(s, now)
	t.operate(s)
	t.dispatch(s, max(index, t.barrier), now)
	t.publish(s, now)
}

// raiseFormat is the round of a leader whose state has an outdated format.
func (t *term) raiseFormat(s model.State, now time.Time) {
	cmd, d := Batch(s, t.view, nil, now)
	if cmd.Empty() {
		if t.decision = d; t.lookedAround(s, now) { // until then, the quorum may only be unobserved
			t.publish(s, now)
		}
	} else if err := t.propose(cmd); err != nil {
		t.log.Warn("could not raise the format of the cluster state; retrying", "error", err)
		t.scheduleRound(now.Add(retryFirst))
	}
}

// lease updates the leader's view of the lease. A view taken before a failover is committed can
// miss later grants, so LeaseView.Closed records whether the view was taken after that commit.
func (t *term) lease(s model.State) {
	if t.Lease != nil {
		t.view.Lease = t.Lease.View(s)
	}
}

// leaseEnds schedules a round for each lease expiry that the planner may be waiting for.
func (t *term) leaseEnds(s model.State, now time.Time) {
	l := s.Primary.Lease
	if t.Lease == nil || l == nil {
		return
	}
	v := t.Lease.View(s)
	for _, rest := range []time.Duration{l.Length.Std() - v.Quiet.Std(), l.Over() - v.Quiet.Std(), l.Over() - v.Steady.Std()} {
		if rest > 0 {
			t.scheduleRound(now.Add(rest))
		}
	}
}

// exceedsRateLimit counts a command and reports whether the rate limit is exceeded.
func (t *term) exceedsRateLimit(now time.Time) bool {
	if now.Sub(t.second) >= time.Second {
		t.second, t.commands = now, 0
	}
	t.commands++
	if t.commands == mostCommands+1 {
		t.log.Error("the Raft leader is writing to the Raft log too fast and is being throttled; please "+
			"report this bug",
			"commands", mostCommands, "within", time.Second)
	}
	return t.commands > mostCommands
}

// ruleLeader marks the waits that come from the loop rather than from the planner.
const ruleLeader model.Rule = "leader"

// externalWaits returns waits for the external services that the leader cannot reach, and for the
// steps that their nodes refuse to run.
func (t *term) externalWaits(s model.State) []model.Wait {
	var waits []model.Wait
	if t.sourceErr != "" {
		waits = append(waits, model.Wait{Rule: ruleLeader, Code: "source",
			Reason: "the desired state cannot be fetched, so the last accepted one remains in effect: " + t.sourceErr})
	}
	if t.hostsErr != "" {
		waits = append(waits, model.Wait{Rule: ruleLeader, Code: "hosts",
			Reason: "cannot get the list of hosts from the api-server: " + t.hostsErr})
	}
	for _, st := range s.Steps {
		if !st.Open() {
			continue
		}
		why := t.whyForbidden(s, st)
		if a := t.attempts[st.ID]; a != nil && a.refusals >= toldAfter {
			why = a.why
		}
		if why != "" {
			waits = append(waits, model.Wait{Rule: st.Rule, Code: "step-refused", Node: st.Node,
				Reason: fmt.Sprintf("operation %s on %s was refused: %s", st.Op, s.Members[st.Node].Name, why)})
		}
	}
	return waits
}

// toldAfter is how many times in a row a node must refuse a step before the leader reports it.
// Fewer refusals may only mean that the node has not learned of a new Raft term yet.
const toldAfter = 3

// whyForbidden returns why this node must not run one of the leader's steps, or "".
func (t *term) whyForbidden(s model.State, st model.Step) string {
	if t.Allows == nil || !st.Op.ByLeader() {
		return ""
	}
	if err := t.Allows(s, st); err != nil {
		return err.Error()
	}
	return ""
}

// propose commits one command. It must be called during a round.
func (t *term) propose(cmd state.Command) error {
	s, _ := t.Store.State()
	return t.loop.order.propose(t.ctx, s, t.leader, cmd)
}
