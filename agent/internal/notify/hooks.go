package notify

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"ferryman/agent/hooks"
	"ferryman/agent/state"
	"ferryman/internal/wait"
	"ferryman/model"
)

// This file derives hook events from the replicated state and the runner's status, and
// reports failed hooks as cluster events. Package hooks runs the programs.

const (
	// catchUpPoll is how often the notifier checks whether the state has become current.
	catchUpPoll = 500 * time.Millisecond
	// reportTimeout bounds the attempts to report one failed hook, for example without a leader.
	reportTimeout = time.Minute
	reportRetry   = time.Second
	// recentContact is how old a message from the leader may be to show that the state is current.
	recentContact = 2 * time.Second
)

// HookConfig holds the dependencies of a Notifier.
type HookConfig struct {
	Hooks   []hooks.Hook
	Self    model.Member
	Cluster string // the cluster's name
	DataDir string
	Store   *state.Store
	Runner  interface { // a runner.Runner
		Status() model.NodeStatus
		Changed(seq uint64) <-chan struct{}
	}
	CaughtUp func() bool
	// HoldsLease reports whether this node's lease is running, and LeaderContact when the node last
	// heard from a Raft leader.
	HoldsLease    func() bool
	LeaderContact func() time.Time
	// Request sends a request to the leader.
	Request func(context.Context, model.Request) error
	Log     *slog.Logger
}

// HookNotifier runs this node's hooks. A nil Notifier does nothing.
type HookNotifier struct {
	cfg      HookConfig
	teller   *hooks.Teller
	failures chan string
	// mu is held from reading the state until it is published, so that hooks never see it regress.
	mu sync.Mutex
}

// NewHookNotifier returns a Notifier, or nil if the node has no hooks or no services.
func NewHookNotifier(cfg HookConfig) *HookNotifier {
	if len(cfg.Hooks) == 0 || len(cfg.Self.Services) == 0 {
		return nil
	}
	for _, h := range cfg.Hooks {
		if err := h.Check(); err != nil {
			cfg.Log.Warn("a hook program cannot be executed", "run", h.Program(), "error", err)
		}
	}
	var slots []string
	for _, s := range cfg.Self.Services {
		slots = append(slots, s.Slot)
	}
	n := &HookNotifier{cfg: cfg, failures: make(chan string, 16)}
	n.teller = hooks.New(hooks.Config{
		Hooks: cfg.Hooks, Slots: slots, Node: cfg.Self.Name, Cluster: cfg.Cluster,
		File: filepath.Join(cfg.DataDir, "hooks.json"), Log: cfg.Log, Confirmed: n.confirmed,
		Failed: func(_, message string) {
			select {
			case n.failures <- message:
			default: // it is still logged
			}
		},
	})
	return n
}

// Problem returns how the hooks conflict with the desired state in s, or "".
func (n *HookNotifier) Problem(s model.State) string {
	if n == nil || !n.cfg.CaughtUp() {
		return ""
	}
	return hooks.DescribeUncertifiedAddress(n.cfg.Hooks, s.TLSPolicy())
}

// confirmed implements hooks.Config.Confirmed. It returns false during a pause or a failover.
func (n *HookNotifier) confirmed() bool {
	s, _ := n.cfg.Store.State()
	switch l := s.Primary.Lease; {
	case !n.publish() || s.Unmanaged != nil || s.Failover != nil:
		return false
	case l.IsEnforced():
		return n.cfg.HoldsLease()
	}
	return time.Since(n.cfg.LeaderContact()) < recentContact
}

// Run publishes changes to the hooks until ctx is done.
func (n *HookNotifier) Run(ctx context.Context) {
	if n == nil {
		return
	}
	var workers sync.WaitGroup
	defer workers.Wait()
	workers.Go(func() { n.teller.Run(ctx) })
	workers.Go(func() { n.reportFailures(ctx) })
	for ctx.Err() == nil {
		changed, seq := n.cfg.Store.Changed(), n.cfg.Runner.Status().Seq
		var retry <-chan time.Time
		if !n.publish() {
			retry = time.After(catchUpPoll)
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-n.cfg.Runner.Changed(seq):
		case <-retry:
		}
	}
}

// publish passes on the facts of every service. It returns false while the state is still stale
// after a restart.
func (n *HookNotifier) publish() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.cfg.CaughtUp() {
		return false
	}
	s, _ := n.cfg.Store.State()
	for _, svc := range n.cfg.Runner.Status().Services {
		if facts, ok := serviceFacts(s, n.cfg.Self.ID, svc); ok {
			n.teller.See(svc.Slot, facts)
		}
	}
	return true
}

// BeforeStep runs the before_ hooks for st and waits for at most half of the step's deadline. A
// switchover waits for half of writeBudget, and any other fence never waits.
func (n *HookNotifier) BeforeStep(ctx context.Context, st model.Step) {
	stops := []model.Op{model.OpFence, model.OpStop, model.OpMajorFence}
	if n == nil || !slices.Contains(stops, st.Op) || !n.publish() {
		return
	}
	if st.Op == model.OpMajorFence {
		n.teller.Warn(st.Service, hooks.BeforeUpgrade)(ctx, st.Deadline.Std()/4)
		n.teller.Warn(st.Service, hooks.BeforeSwitchover)(ctx, st.Deadline.Std()/4)
		return
	}
	self, limit := n.cfg.Self.ID, cmp.Or(st.Deadline, model.DefaultStepDeadline).Std()/2
	n.warnIf(st.Service, hooks.BeforeUpgrade, func(s model.State) bool {
		return st.Op == model.OpStop && isUpdating(s, self, st.Service)
	})(ctx, limit)
	status, _ := n.cfg.Runner.Status().Service(st.Service)
	await := n.warnIf(st.Service, hooks.BeforeSwitchover, func(s model.State) bool {
		limit = min(limit, s.Policy().WriteBudget.Std()/2)
		if st.Op == model.OpStop {
			return status.Instance.Writable && isStoppingInPlace(s, self, st.Service)
		}
		return !st.Args.Kill && isSwitchingOver(s, self, st.Service) && st.ID >= s.Switchover.FirstStep
	})
	await(ctx, limit)
}

// warnIf queues e if it applies to the current state, and returns the function that waits for it.
func (n *HookNotifier) warnIf(slot string, e hooks.Event, applies func(model.State) bool) func(context.Context, time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if s, _ := n.cfg.Store.State(); applies(s) {
		return n.teller.Warn(slot, e)
	}
	return func(context.Context, time.Duration) {}
}

// reportFailures records failed hooks as cluster events.
func (n *HookNotifier) reportFailures(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case message := <-n.failures:
			n.report(ctx, message)
		}
	}
}

func (n *HookNotifier) report(ctx context.Context, message string) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	self := n.cfg.Self
	note := model.Request{Kind: model.RequestNote, Node: string(self.ID), By: self.Name, Reason: message}
	for ; ctx.Err() == nil; wait.Sleep(ctx, reportRetry) {
		if err := n.cfg.Request(ctx, note); err == nil || errors.Is(err, model.ErrRefused) {
			return
		}
	}
}

// isSwitchingOver reports whether a switchover from the service is open and undecided.
func isSwitchingOver(s model.State, id model.NodeID, slot string) bool {
	sw := s.Switchover
	return sw != nil && sw.From == id && sw.Slot == slot && !sw.Committed && sw.Back == ""
}

// isStoppingInPlace reports whether a rollout or a host's turn is stopping the primary without a
// switchover. Hooks see a switchover all the same, so that those that pause clients work for both.
func isStoppingInPlace(s model.State, id model.NodeID, slot string) bool {
	return s.Primary.Node == id && s.Primary.Slot == slot && slices.ContainsFunc(s.Steps, func(st model.Step) bool {
		return st.Open() && st.Op == model.OpStop && st.Node == id && st.Service == slot &&
			(st.Rule == model.RuleUpgrade || st.Rule == model.RuleHosts)
	})
}

// isStoppedForMajor reports whether a major upgrade, or its undo, has stopped the primary or is
// about to. Hooks see this as a switchover that lasts until a node accepts writes, so hooks that
// pause clients work for both.
func isStoppedForMajor(s model.State, id model.NodeID, in model.Instance) bool {
	m := s.Major
	return m != nil && m.Source == id && m.Epoch == s.Primary.Epoch && !m.Fenced.IsZero() &&
		(m.BlocksWrites() || !in.Writable)
}

// isUpdating reports whether a rollout is upgrading or restarting the service.
func isUpdating(s model.State, id model.NodeID, slot string) bool {
	if m := s.Major; m.Holds(id) && !m.Fenced.IsZero() && !m.IsReserve(id) {
		return slot == s.Primary.Slot
	}
	if !s.Rollout.Open() {
		return false
	}
	p, ok := s.Rollout.Updates[id]
	return ok && p.Part == model.PartDatabase && (p.Service == "" || p.Service == slot)
}

// serviceFacts returns a service's state for hooks, or false if it has not been observed yet.
func serviceFacts(s model.State, id model.NodeID, svc model.ServiceStatus) (hooks.Facts, bool) {
	if s.Standby != nil {
		return hooks.Facts{Standby: true, Role: model.RoleReplica}, true
	}
	singlePrimary := svc.Traits.Primaries == 1
	if svc.AwaitsObservation() || singlePrimary && s.Primary.Epoch == 0 {
		return hooks.Facts{}, false
	}
	p, in := s.Primary, svc.Instance
	f := hooks.Facts{
		Up: svc.Up() || in.Running, StartID: svc.Unit.StartID, Role: model.RoleReplica,
		Version: in.Version, Parameters: fingerprint(svc.Launched.Parameters),
		HandsOver: isSwitchingOver(s, id, svc.Slot) || isStoppedForMajor(s, id, in) || isStoppingInPlace(s, id, svc.Slot),
		Updating:  isUpdating(s, id, svc.Slot),
	}
	mayBePrimary := !singlePrimary || s.Unmanaged != nil || p.Node == id && p.Slot == svc.Slot
	switch {
	case mayBePrimary && f.Up && in.Version == "": // no answer yet, for example after an agent restart
		return f, false
	case mayBePrimary && f.Up && in.Writable:
		f.Role = model.RolePrimary
	}
	if !singlePrimary {
		return f, true
	}
	f.Reopening = p.Node == id && p.Slot == svc.Slot && f.Role != model.RolePrimary
	if s.Switchover == nil && s.Failover == nil && p.History != "" {
		f.Epoch = p.Epoch
	}
	for _, one := range s.Members[p.Node].Services {
		if one.Slot == p.Slot {
			f.Primary = one.Address
		}
	}
	for _, e := range slices.Backward(s.Events) {
		switch {
		case e.Kind == "switchover", e.Code == model.EventMajorCommitted, e.Code == model.EventMajorUndone:
			f.Moved = hooks.AfterSwitchover
		case e.Kind == "failover":
			f.Moved = hooks.AfterFailover
		default:
			continue
		}
		f.Why = e.Text
		break
	}
	return f, true
}

// fingerprint identifies a set of parameters without storing them, since they may contain secrets.
func fingerprint(parameters map[string]string) string {
	if len(parameters) == 0 {
		return ""
	}
	raw, _ := json.Marshal(parameters) // sorts the keys
	sum := sha256.Sum256(raw)
	return hex.EncodeToString(sum[:8])
}
