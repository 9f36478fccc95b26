package reconcile_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent/reconcile"
	"ferryman/agent/state"
	"ferryman/model"
)

// group is a fake Raft group that applies every proposal.
type group struct {
	store *state.Store

	mu      sync.Mutex
	index   uint64
	servers map[model.NodeID]model.Suffrage
	// fail is called before each membership change and may return an error for it.
	fail func(op model.Op) error
	at   map[model.Op]int // the number of calls for each operation
	busy int
	most int // the highest number of concurrent membership changes

	slow      time.Duration // how long a commit takes
	overtaken int           // proposals during which another command was applied
}

func newGroup(t *testing.T, commands ...state.Command) *group {
	g := &group{
		store:   state.NewStore(slog.New(slog.DiscardHandler), func(err error) { t.Error(err) }),
		servers: map[model.NodeID]model.Suffrage{"n1": model.Voter},
		at:      map[model.Op]int{},
	}
	for _, c := range commands {
		g.commit(t, c)
	}
	return g
}

// commit applies a command that did not come from the loop.
func (g *group) commit(t *testing.T, c state.Command) {
	t.Helper()
	c.At = time.Now()
	s, _ := g.store.State()
	data, err := state.Encode(s, c)
	if err != nil {
		t.Fatal(err)
	}
	_, result, _ := g.Propose(context.Background(), data)
	if err := result.(state.Applied).Err; err != nil {
		t.Fatal(err)
	}
}

func (g *group) Term() uint64 { return 7 }

func (g *group) Barrier(context.Context) (uint64, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.index++
	return g.index, nil
}

func (g *group) Propose(_ context.Context, data []byte) (uint64, any, error) {
	_, decided := g.store.State()
	time.Sleep(g.slow)
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, now := g.store.State(); now != decided {
		g.overtaken++
	}
	g.index++
	return g.index, g.store.Apply(g.index, data), nil
}

func (g *group) Group() (map[model.NodeID]model.Suffrage, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return maps.Clone(g.servers), nil
}

func (g *group) change(op model.Op, id string, to model.Suffrage) (uint64, error) {
	g.mu.Lock()
	g.busy++
	g.most = max(g.most, g.busy)
	g.at[op]++
	fail := g.fail
	g.mu.Unlock()
	time.Sleep(10 * time.Millisecond)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.busy--
	if fail != nil {
		if err := fail(op); err != nil {
			return 0, err
		}
	}
	g.index++
	g.servers[model.NodeID(id)] = to
	if to == "" {
		delete(g.servers, model.NodeID(id))
	}
	return g.index, nil
}

func (g *group) AddNonvoter(_ context.Context, id, _ string) (uint64, error) {
	return g.change(model.OpAdmit, id, model.Nonvoter)
}
func (g *group) AddVoter(_ context.Context, id string) (uint64, error) {
	return g.change(model.OpVote, id, model.Voter)
}
func (g *group) DemoteVoter(_ context.Context, id string) (uint64, error) {
	return g.change(model.OpDemote, id, model.Nonvoter)
}
func (g *group) Remove(_ context.Context, id string) (uint64, error) {
	return g.change(model.OpRemove, id, "")
}
func (g *group) Transfer(context.Context, string) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.at[model.OpTransfer]++
	return errors.New("not here")
}

func (g *group) count(op model.Op) int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.at[op]
}

// nodes is a fake of the agents that the loop calls.
type nodes struct {
	g *group

	mu    sync.Mutex
	calls map[uint64]int // RunStep, by step
	// run answers RunStep.
	run func(step uint64) (model.Outcome, error)
	// deaf is a node that responds but does not receive the Raft log.
	deaf model.NodeID
	// offer is the desired state in n2's local file.
	offer []byte
	// cutOff is a node whose status calls hang.
	cutOff model.NodeID
	// starting is a node that has not observed its service before observes.
	starting model.NodeID
	observes time.Time
}

func (n *nodes) Status(ctx context.Context, m model.Member, since uint64, wait time.Duration) (model.NodeStatus, error) {
	if m.ID == n.cutOff {
		<-ctx.Done()
		return model.NodeStatus{}, ctx.Err()
	}
	n.g.mu.Lock()
	s := model.NodeStatus{Seq: 1, ID: m.ID, Name: m.Name, BootID: "b", Applied: n.g.index, Term: n.g.Term(), Leader: "n1"}
	n.g.mu.Unlock()
	if m.ID == "n2" {
		s.Offer = n.offer
	}
	if m.ID == n.deaf {
		s.Applied = 0
	}
	if m.ID == n.starting && time.Now().Before(n.observes) {
		s.Seq, s.Services = 2, []model.ServiceStatus{{Instance: model.Instance{Initialised: true, Reason: model.NotObserved}}}
	}
	if since == s.Seq {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return s, ctx.Err()
		}
	}
	return s, nil
}

func (n *nodes) RunStep(_ context.Context, _ model.Member, step, index, term uint64, _ *model.Place) (model.Outcome, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.calls[step]++
	return n.run(step)
}

// lead runs the loop until stop is called.
func lead(g *group, n *nodes, change func(*reconcile.Config)) (loop *reconcile.Loop, stop func()) {
	cfg := reconcile.Config{Self: "n1", Store: g.store, Peers: n, Log: slog.New(slog.DiscardHandler),
		Limits: model.Limits{MaxVoters: 5, DeadAfter: model.Duration(time.Hour), ProvisionTimeout: model.Duration(time.Minute)}}
	if change != nil {
		change(&cfg)
	}
	loop = reconcile.New(cfg)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		loop.Lead(ctx, g)
	}()
	return loop, func() {
		cancel()
		<-done
	}
}

// frozen returns a freeze request, which keeps the planner from proposing anything.
func frozen() state.Command {
	return state.Command{Request: &model.Request{Kind: model.RequestFreeze, By: "test"}}
}

func stepOf(g *group, id uint64) model.Step {
	s, _ := g.store.State()
	st, _ := s.Step(id)
	return st
}

// An operator's request is never committed between a decision of the leader and its commit.
func TestRequestIsNotCommittedBetweenDecisionAndItsCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, bootstrapped()...)
		g.slow = 30 * time.Millisecond
		n := &nodes{g: g, calls: map[uint64]int{}, run: func(id uint64) (model.Outcome, error) { return done(id), nil }}
		loop, stop := lead(g, n, nil)
		defer stop()
		for i := range 60 { // the leader commits no request that it refuses
			kind := []model.RequestKind{model.RequestPause, model.RequestRestart, model.RequestResume}[i%3]
			if err := loop.Propose(t.Context(), g, state.Command{At: time.Now(), Request: &model.Request{Kind: kind, By: "test"}}); err != nil && !errors.Is(err, model.ErrRefused) {
				t.Fatal(err)
			}
			time.Sleep(7 * time.Millisecond)
		}
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.overtaken > 0 || g.index < 50 {
			t.Errorf("%d of %d commands were overtaken by another, want none of more than 50", g.overtaken, g.index)
		}
	})
}

func TestRunStepIsRetriedUntilItReturnsAnOutcome(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, append(bootstrapped(), state.Command{Steps: []model.Step{step("n2", model.OpStart, nil)}}, frozen())...)
		n := &nodes{g: g, calls: map[uint64]int{}}
		n.run = func(id uint64) (model.Outcome, error) {
			if n.calls[id] < 4 {
				return model.Outcome{}, model.ErrUnavailable
			}
			return done(id), nil
		}
		_, stop := lead(g, n, nil)
		defer stop()
		time.Sleep(20 * time.Second)
		if st := stepOf(g, 1); !st.Outcome.Done() || n.calls[1] != 4 {
			t.Errorf("after %d calls the step ended as %+v, want done after 4", n.calls[1], st.Outcome)
		}
	})
}

// Leadership is transferred only to a node that was just seen to receive the Raft log.
func TestLeadershipTransferNeedsANodeThatReceivesTheLog(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name string
		deaf model.NodeID
		want string
		asks bool
	}{
		{"the transfer is attempted if the node receives the log", "", "not here", true},
		{"the transfer fails if the node does not receive the log", "n2", "to n2: that node is not receiving the Raft log", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				to := func(st *model.Step) { st.Args.To = "n2" }
				g := newGroup(t, append(bootstrapped(), state.Command{Steps: []model.Step{step("n1", model.OpTransfer, to)}}, frozen())...)
				_, stop := lead(g, &nodes{g: g, calls: map[uint64]int{}, deaf: tt.deaf}, nil)
				defer stop()
				time.Sleep(20 * time.Second)
				st := stepOf(g, 1)
				if asked := g.count(model.OpTransfer) > 0; asked != tt.asks || st.Open() || !strings.Contains(st.Outcome.Reason, tt.want) {
					t.Errorf("transfer attempted: %v, outcome %+v; want %v and %q", asked, st.Outcome, tt.asks, tt.want)
				}
			})
		})
	}
}

// A new leader waits for an unreachable node's first report for half a lease period if failover is
// automatic, and longer otherwise.
func TestNewLeaderWaitsLessThanALeaseForUnreachableNodes(t *testing.T) {
	t.Parallel()
	promoted := []state.Command{
		{Steps: []model.Step{step("n1", model.OpInitialise, nil)}},
		{Outcomes: []model.Outcome{done(1)}},
		{Transitions: []model.Transition{{Kind: model.TransitionPrimary, Node: "n1", Slot: "db", Epoch: 1}}},
	}
	lease := func(enforced bool) state.Command {
		l := model.Duration(2 * time.Second)
		return state.Command{Transitions: []model.Transition{{Kind: model.TransitionLease, Node: "n1", Lease: &model.Lease{Length: l, Longest: l, Enforced: enforced}}}}
	}
	for _, tt := range []struct {
		name     string
		commands []state.Command
		want     time.Duration
	}{
		{"manual", promoted, 3 * time.Second},
		{"the lease is not enforced yet", append(slices.Clone(promoted), lease(false)), 3 * time.Second},
		{"automatic", append(slices.Clone(promoted), lease(false), lease(true)), time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, append(append(bootstrapped(), tt.commands...), frozen())...)
				loop, stop := lead(g, &nodes{g: g, calls: map[uint64]int{}, cutOff: "n3"}, nil)
				defer stop()
				began := time.Now()
				observing := func(w model.Wait) bool { return w.Code == "observing" }
				for {
					r, ok := loop.Report()
					if ok && !slices.ContainsFunc(r.Decision.Waits, observing) {
						break
					}
					time.Sleep(10 * time.Millisecond)
				}
				if got := time.Since(began).Round(100 * time.Millisecond); got != tt.want {
					t.Errorf("the leader observed for %v, want %v", got, tt.want)
				}
			})
		})
	}
}

func TestReportBeforeTheFirstObservationCountsAsMissing(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name            string
		node            model.NodeID
		observes, plans time.Duration
	}{
		{"a new leader waits for it", "n2", time.Second, time.Second},
		{"but no longer than for any report", "n2", time.Minute, 3 * time.Second},
		{"it waits longer for its own", "n1", 6 * time.Second, 6 * time.Second},
		{"but not forever", "n1", time.Minute, 10 * time.Second},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g, began := newGroup(t, append(bootstrapped(), frozen())...), time.Now()
				loop, stop := lead(g, &nodes{g: g, starting: test.node, observes: began.Add(test.observes)}, nil)
				defer stop()
				r, ok := loop.Report()
				for ; !ok || slices.ContainsFunc(r.Decision.Waits, func(w model.Wait) bool { return w.Code == "observing" }); r, ok = loop.Report() {
					time.Sleep(10 * time.Millisecond)
				}
				// The turn can come at the very end of a second, which polling would round up.
				if got := r.Time.Sub(began).Truncate(time.Second); got != test.plans {
					t.Errorf("the leader observed for %v, want %v", got, test.plans)
				}
				if v := r.View.Nodes[test.node]; v.Reachable != (test.observes <= test.plans) || len(v.Status.Services) > 0 || !v.Starting.Equal(began) {
					t.Errorf("the planner saw %+v", v)
				}
			})
		})
	}
}

func TestRaftMembershipChangesAreSerialized(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, append(bootstrapped(), state.Command{Steps: []model.Step{step("n2", model.OpAdmit, nil), step("n3", model.OpAdmit, nil)}}, frozen())...)
		failed := false
		g.fail = func(model.Op) error {
			if failed {
				return nil
			}
			failed = true
			return errors.New("raft is busy") // for a moment only
		}
		_, stop := lead(g, &nodes{g: g, calls: map[uint64]int{}}, nil)
		defer stop()
		time.Sleep(20 * time.Second)
		for id := uint64(1); id <= 2; id++ {
			if st := stepOf(g, id); !st.Outcome.Done() {
				t.Errorf("step %d: %+v, want done", id, st.Outcome)
			}
		}
		if g.most != 1 {
			t.Errorf("%d changes of the group at the same time", g.most)
		}
		if got := g.count(model.OpAdmit); got != 3 {
			t.Errorf("%d changes, want 3: one was tried again", got)
		}
	})
}

// A step that the leader or a node refuses stays open and is reported until it is allowed.
func TestRefusedStepIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, append(bootstrapped(), state.Command{Steps: []model.Step{step("n2", model.OpAdmit, nil), step("n3", model.OpStart, nil)}}, frozen())...)
		var trusted atomic.Bool
		n := &nodes{g: g, calls: map[uint64]int{}}
		n.run = func(id uint64) (model.Outcome, error) {
			if !trusted.Load() {
				return model.Outcome{}, fmt.Errorf("step %d: %w: nobody signed it there", id, model.ErrRefused)
			}
			return done(id), nil
		}
		loop, stop := lead(g, n, func(c *reconcile.Config) {
			c.Allows = func(_ model.State, st model.Step) error {
				if !trusted.Load() && st.Op == model.OpAdmit {
					return errors.New("nobody signed it here")
				}
				return nil
			}
		})
		defer stop()
		told := func(what string) bool {
			r, _ := loop.Report()
			return slices.ContainsFunc(r.Decision.Waits, func(w model.Wait) bool { return w.Code == "step-refused" && strings.Contains(w.Reason, what) })
		}
		time.Sleep(20 * time.Second)
		if g.count(model.OpAdmit) != 0 || !told("admit on n2 was refused: nobody signed it here") {
			t.Errorf("the leader's own step ran %d times, or its refusal is not reported", g.count(model.OpAdmit))
		}
		if !stepOf(g, 2).Open() || !told("start on n3 was refused: step 2: nobody signed it there") {
			t.Errorf("the node's refusal is not reported; its outcome is %+v", stepOf(g, 2).Outcome)
		}
		trusted.Store(true)
		time.Sleep(20 * time.Second)
		if !stepOf(g, 1).Outcome.Done() || !stepOf(g, 2).Outcome.Done() || told("") {
			t.Errorf("once allowed, the steps ended as %+v and %+v; want both done and no refusal", stepOf(g, 1).Outcome, stepOf(g, 2).Outcome)
		}
	})
}

// apiServer is a fake API server.
type apiServer struct {
	mu      sync.Mutex
	asked   []reconcile.Ask
	reports atomic.Int64
	minimal bool
	err     error
}

func (a *apiServer) Current(context.Context) ([]string, bool, error) {
	return []string{"n1:7440", "n2"}, a.minimal, nil
}
func (a *apiServer) Ask(_ context.Context, ask reconcile.Ask) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.asked = append(a.asked, ask)
	return a.err
}
func (a *apiServer) Report(context.Context, model.Report) error {
	a.reports.Add(1)
	return a.err
}

// Reports are retried after ErrUnsupported, because a proxy may return 404 while the server
// restarts.
func TestReportsAreRetriedAfterErrUnsupported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, append(bootstrapped(), frozen())...)
		api := &apiServer{err: model.ErrUnsupported}
		_, stop := lead(g, &nodes{g: g, calls: map[uint64]int{}}, func(c *reconcile.Config) { c.Hosts = api })
		defer stop()
		time.Sleep(59 * time.Second)
		if got := api.reports.Load(); got != 1 {
			t.Errorf("%d reports in the first minute, want 1", got)
		}
		time.Sleep(time.Minute)
		if got := api.reports.Load(); got != 2 {
			t.Errorf("%d reports in two minutes, want 2", got)
		}
	})
}

func TestHostRequestIsSentOnce(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name      string
		minimal   bool
		inherited bool
		err       error
		asked     int
		done      bool
		lost      []string
	}{
		{"answered", false, false, nil, 1, true, nil},
		{"a request that timed out is not repeated", false, false, errors.New("timed out"), 1, false, nil},
		{"an undelivered request fails with a blocker", true, false, reconcile.Unheard{Err: errors.New("connection refused")}, 1, false, nil},
		{"the server has no provisioner", false, false, fmt.Errorf("%w: no provisioner", model.ErrUnsupported), 1, false, nil},
		{"a previous leader's request is sent again", false, true, nil, 1, true, nil},
		{"a previous leader's request is not sent again to a minimal server", true, true, nil, 0, false, nil},
		{"nor if it destroys a host", false, true, nil, 0, false, []string{"n2"}},
		{"lost hosts are named to a minimal server", true, false, model.ErrUnsupported, 1, false, []string{"n2"}},
		{"but not to one that only looked minimal", true, false, reconcile.Unheard{Err: errors.New("report refused")}, 1, false, []string{"n2"}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, bootstrapped()...)
				request := state.Command{Steps: []model.Step{step("n1", model.OpRequestHosts, func(st *model.Step) { st.Args.Total, st.Args.Lost = 5, test.lost })}}
				api := &apiServer{minimal: test.minimal, err: test.err}
				n := &nodes{g: g, calls: map[uint64]int{}}
				if test.inherited {
					g.commit(t, request)
					g.commit(t, frozen())
					time.Sleep(time.Second)
				}
				loop, stop := lead(g, n, func(c *reconcile.Config) { c.Hosts = api })
				defer stop()
				if !test.inherited {
					time.Sleep(time.Millisecond)
					g.commit(t, request)
					g.commit(t, frozen())
				}
				time.Sleep(20 * time.Second)
				s, _ := g.store.State()
				i := slices.IndexFunc(s.Steps, func(st model.Step) bool { return st.Op == model.OpRequestHosts })
				st := s.Steps[i]
				if len(api.asked) != test.asked || st.Open() || st.Outcome.Done() != test.done {
					t.Errorf("asked %d times, outcome %+v; want %d and done %v", len(api.asked), st.Outcome, test.asked, test.done)
				}
				if unheard := errors.As(test.err, new(reconcile.Unheard)); unheard != (len(st.Outcome.Result.Blockers) > 0) {
					t.Errorf("got blockers %q; the request was undelivered: %t", st.Outcome.Result.Blockers, unheard)
				}
				if test.asked > 0 && (api.asked[0].Total != 5 || api.asked[0].Term != 7) {
					t.Errorf("asked %+v", api.asked[0])
				}
				if test.asked > 0 && (len(api.asked[0].Lost) > 0) != (test.err == model.ErrUnsupported) {
					t.Errorf("named the lost hosts %q to a server that answers %v", api.asked[0].Lost, test.err)
				}
				if r, ok := loop.Report(); !ok || len(r.View.Hosts.Names) != 2 || r.View.Hosts.Names[0] != "n1" {
					t.Errorf("hosts in the view: %+v", r.View.Hosts)
				} else if none := errors.Is(test.err, model.ErrUnsupported); r.View.Hosts.Unmade.IsZero() == none {
					t.Errorf("got Unmade %v, want it set: %v", r.View.Hosts.Unmade, none)
				}
			})
		})
	}
}

func TestAnIdleLeaderCommitsNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, append(bootstrapped(), frozen())...)
		_, stop := lead(g, &nodes{g: g, calls: map[uint64]int{}}, nil)
		defer stop()
		time.Sleep(time.Minute)
		g.mu.Lock()
		before := g.index
		g.mu.Unlock()
		time.Sleep(time.Hour)
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.index != before {
			t.Errorf("%d entries in an idle hour", g.index-before)
		}
	})
}

// flaky is a source that fails once, although its document stays the same.
type flaky struct {
	mu     sync.Mutex
	failed bool
}

func (f *flaky) Fetch(ctx context.Context, etag string) ([]byte, string, error) {
	if etag == "" {
		return []byte("document"), "tag", nil
	}
	f.mu.Lock()
	fail := !f.failed
	f.failed = true
	f.mu.Unlock()
	if fail {
		time.Sleep(time.Minute)
		return nil, etag, errors.New("nobody listens")
	}
	<-ctx.Done() // it has not changed
	return nil, etag, ctx.Err()
}

// The wait for a failing source ends when the source recovers, even if its content is unchanged.
func TestRecoveredSourceIsNoLongerReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, append(bootstrapped(), frozen())...)
		f := &flaky{}
		loop, stop := lead(g, &nodes{g: g, calls: map[uint64]int{}}, func(c *reconcile.Config) {
			c.Source = f
			c.Parse = func([]byte) (model.Accepted, error) {
				return model.Accepted{Document: model.Document{Generation: 9}}, errors.New("it is of no interest here")
			}
		})
		defer stop()
		complains := func() bool {
			r, _ := loop.Report()
			return slices.ContainsFunc(r.Decision.Waits, func(w model.Wait) bool { return w.Code == "source" })
		}
		time.Sleep(time.Minute + 50*time.Millisecond)
		if !complains() {
			t.Error("a failing source is not reported")
		}
		if r, _ := loop.Report(); r.View.Source.Error != "nobody listens" || r.View.Source.Generation != 9 || r.View.Source.Answered.IsZero() {
			t.Errorf("got %+v, want the error and the last fetched generation", r.View.Source)
		}
		time.Sleep(10 * time.Second)
		if complains() {
			t.Error("a source that has recovered is still reported as failing")
		}
	})
}

type failingSource struct{ error }

func (f failingSource) Fetch(context.Context, string) ([]byte, string, error) {
	return nil, "", f.error
}

func TestLeaderNeedsNoLocalDesiredStateFile(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		err                       error
		files, accepted, reported bool
	}{
		{fs.ErrNotExist, true, true, false},
		{fs.ErrNotExist, true, false, true},
		{fs.ErrNotExist, false, true, true}, // such as a token file
		{fs.ErrPermission, true, true, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			commands := bootstrapped()
			if tt.accepted {
				commands = append(commands, state.Command{Accept: &model.Accepted{Digest: "2", Document: model.Document{Generation: 2, Nodes: 2}}})
			}
			g := newGroup(t, append(commands, frozen())...)
			loop, stop := lead(g, &nodes{g: g, calls: map[uint64]int{}}, func(c *reconcile.Config) {
				c.Files, c.Source = tt.files, failingSource{tt.err}
			})
			defer stop()
			time.Sleep(10 * time.Second)
			if r, _ := loop.Report(); (r.View.Source.Error != "") != tt.reported {
				t.Errorf("%+v: got the error %q", tt, r.View.Source.Error)
			}
		})
	}
}

// If each node reads the desired state from a local file, the newest generation wins, whichever
// node leads.
func TestNewestDesiredStateFileWins(t *testing.T) {
	t.Parallel()
	parse := func(raw []byte) (model.Accepted, error) {
		generation, err := strconv.ParseUint(string(raw), 10, 64)
		return model.Accepted{Digest: string(raw), Document: model.Document{Generation: generation, Nodes: 2}}, err
	}
	for _, test := range []struct {
		name       string
		files      bool
		own, offer string
		accepted   uint64
		refused    bool
	}{
		{"the leader's file is used", true, "2", "", 2, false},
		{"another node's newer file is used", true, "2", "3", 3, false},
		{"another node's file is used if the leader's is outdated", true, "1", "3", 3, false},
		{"another node's invalid file is reported", true, "2", "x", 2, true},
		{"other nodes' files are ignored if the source is not a file", false, "2", "3", 2, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, append(bootstrapped(), state.Command{Accept: &model.Accepted{Digest: "2", Document: model.Document{Generation: 2, Nodes: 2}}}, frozen())...)
				loop, stop := lead(g, &nodes{g: g, calls: map[uint64]int{}, offer: []byte(test.offer)}, func(c *reconcile.Config) {
					c.Files, c.Parse, c.Source = test.files, parse, &fixed{raw: []byte(test.own)}
				})
				defer stop()
				time.Sleep(20 * time.Second)
				s, _ := g.store.State()
				if got := s.Accepted.Document.Generation; got != test.accepted || (s.Refused != nil) != test.refused {
					t.Errorf("generation %d is accepted, refused %+v; want %d, %t", got, s.Refused, test.accepted, test.refused)
				}
				if r, ok := loop.Report(); !ok || r.View.Nodes["n2"].Status.Offer != nil {
					t.Error("the report repeats the document of a node's file")
				}
			})
		})
	}
}

// A desired state without a generation is ordered by its file's modification time, so that a new
// leader's older file does not revert the cluster.
func TestOlderDesiredStateFileIsIgnored(t *testing.T) {
	t.Parallel()
	parse := func(raw []byte) (model.Accepted, error) {
		nodes, err := strconv.Atoi(string(raw))
		return model.Accepted{Digest: string(raw), Document: model.Document{Nodes: nodes}}, err
	}
	for after, want := range map[time.Duration]int{-time.Hour: 4, time.Hour: 3} {
		synctest.Test(t, func(t *testing.T) {
			g := newGroup(t, append(bootstrapped(), state.Command{Accept: &model.Accepted{Digest: "4", Document: model.Document{Nodes: 4}}}, frozen())...)
			_, stop := lead(g, &nodes{g: g, calls: map[uint64]int{}}, func(c *reconcile.Config) {
				c.Files, c.Parse, c.Source = true, parse, &fixed{raw: []byte("3"), edited: time.Now().Add(after)}
			})
			defer stop()
			time.Sleep(20 * time.Second)
			if s, _ := g.store.State(); s.Accepted.Document.Nodes != want {
				t.Errorf("file modified %s after the accepted desired state: got %d nodes, want %d", after, s.Accepted.Document.Nodes, want)
			}
		})
	}
}

// fixed is a source that never changes.
type fixed struct {
	raw    []byte
	edited time.Time
}

func (f *fixed) Edited() time.Time { return f.edited }

func (f *fixed) Fetch(ctx context.Context, etag string) ([]byte, string, error) {
	if etag == "" {
		return f.raw, "1", nil
	}
	<-ctx.Done()
	return nil, etag, ctx.Err()
}
