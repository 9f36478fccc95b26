package agent

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"ferryman"
	"ferryman/agent/hooks"
	"ferryman/agent/runner"
	"ferryman/internal/guardctl"
)

// hooked shows the user's programs what this node sees and knows of its services.
type hooked struct {
	n      *node
	teller *hooks.Teller
	failed chan string
	// looking is held from reading the state until it was shown: what is shown never goes back.
	looking sync.Mutex
}

// openHooks has nothing where no program wants to hear anything.
func (n *node) openHooks() {
	if len(n.cfg.Hooks) == 0 || len(n.services) == 0 {
		return
	}
	h := &hooked{n: n, failed: make(chan string, 16)}
	var slots []string
	for _, s := range n.services {
		slots = append(slots, s.Slot)
	}
	for _, one := range n.cfg.Hooks {
		if err := one.Check(); err != nil {
			n.log.Warn("a hook cannot be run as it is", "run", one.Program(), "error", err)
		}
	}
	h.teller = hooks.New(hooks.Config{
		Hooks: n.cfg.Hooks, Slots: slots, Node: n.cfg.Node.Name, Cluster: ferryman.ClusterName(n.identity.Self().Cluster),
		File: filepath.Join(n.cfg.DataDir, "hooks.json"), Log: n.log,
		Failed: func(_, text string) {
			select {
			case h.failed <- text:
			default: // the log has it
			}
		},
	})
	n.hooked = h
	if k, ok := n.guard.Guard.(*guardctl.Controller); ok {
		k.SetCluster(ferryman.ClusterName(n.identity.Self().Cluster))
	}
}

// run shows what changes until ctx ends.
func (h *hooked) run(ctx context.Context) {
	var telling sync.WaitGroup
	defer telling.Wait()
	telling.Go(func() { h.teller.Run(ctx) })
	telling.Go(func() { h.report(ctx) })
	for ctx.Err() == nil {
		moved, seen := h.n.store.Changed(), h.n.runner.Status().Seq
		var again <-chan time.Time
		if !h.look() {
			again = time.After(touchAgain)
		}
		select {
		case <-ctx.Done():
		case <-moved:
		case <-h.n.runner.Changed(seen):
		case <-again:
		}
	}
}

// look shows how every service is now. It returns false while that cannot be said: after a restart
// the state is older than what this node knew.
func (h *hooked) look() bool {
	h.looking.Lock()
	defer h.looking.Unlock()
	if !h.n.caughtUp.Load() {
		return false
	}
	s, _ := h.n.store.State()
	for _, svc := range h.n.runner.Status().Services {
		if facts, ok := hookFacts(s, h.n.id, svc); ok {
			h.teller.See(svc.Slot, facts)
		}
	}
	return true
}

// before has the user's programs told what a step is about to do, and waits for them for no more
// than half of the step's time. A fence that is no part of a switchover waits for nobody.
func (h *hooked) before(ctx context.Context, st ferryman.Step) {
	if h == nil || st.Op != ferryman.OpFence && st.Op != ferryman.OpStop || !h.look() {
		return
	}
	h.looking.Lock()
	s, _ := h.n.store.State()
	wait := func(context.Context, time.Duration) {}
	switch {
	case st.Op == ferryman.OpStop && carried(s, h.n.id, st.Service):
		wait = h.teller.Warn(st.Service, hooks.BeforeUpgrade)
	case st.Op == ferryman.OpFence && !st.Args.Kill && handsOver(s, h.n.id, st.Service) && st.ID >= s.Switchover.FirstStep:
		wait = h.teller.Warn(st.Service, hooks.BeforeSwitchover)
	}
	h.looking.Unlock()
	wait(ctx, cmp.Or(st.Deadline, ferryman.DefaultStepDeadline).Std()/2)
}

// handsOver tells that a switchover from the service may still go on, and is not decided.
func handsOver(s ferryman.State, id ferryman.NodeID, slot string) bool {
	sw := s.Switchover
	return sw != nil && sw.From == id && sw.Slot == slot && !sw.Committed && sw.Back == ""
}

// carried tells that the service is on its way to another version, or to a restart.
func carried(s ferryman.State, id ferryman.NodeID, slot string) bool {
	if !s.Rollout.Open() {
		return false
	}
	p, ok := s.Rollout.Passages[id]
	return ok && p.Part == ferryman.PartDatabase && (p.Service == "" || p.Service == slot)
}

// hookFacts is what the user's programs may know of a service; false while there is nothing to
// know.
func hookFacts(s ferryman.State, id ferryman.NodeID, svc ferryman.ServiceStatus) (hooks.Facts, bool) {
	single := svc.Traits.Primaries == 1
	if svc.Instance.Reason == runner.NotObserved || single && s.Primary.Epoch == 0 {
		return hooks.Facts{}, false
	}
	p, in := s.Primary, svc.Instance
	f := hooks.Facts{
		Up: svc.Up() || in.Running, StartID: svc.Unit.StartID, Role: ferryman.RoleReplica, Version: in.Version, Parameters: fingerprint(svc.Launched.Parameters),
		HandsOver: handsOver(s, id, svc.Slot), Carried: carried(s, id, svc.Slot),
	}
	here := !single || s.Unmanaged != nil || p.Node == id && p.Slot == svc.Slot
	switch {
	case here && f.Up && in.Version == "": // it has not answered yet, such as after a restart of this agent
		return f, false
	case here && f.Up && in.Writable:
		f.Role = ferryman.RolePrimary
	}
	if !single {
		return f, true
	}
	if s.Switchover == nil && s.Failover == nil && p.History != "" {
		f.Epoch = p.Epoch
	}
	for _, one := range s.Members[p.Node].Services {
		if one.Slot == p.Slot {
			f.Primary = one.Address
		}
	}
	for _, e := range slices.Backward(s.Events) {
		switch e.Kind {
		case "switchover":
			f.Moved = hooks.AfterSwitchover
		case "failover":
			f.Moved = hooks.AfterFailover
		default:
			continue
		}
		f.Why = e.Text
		break
	}
	return f, true
}

// fingerprint tells one set of parameters from another: they may hold what nobody has to keep.
func fingerprint(parameters map[string]string) string {
	if len(parameters) == 0 {
		return ""
	}
	raw, _ := json.Marshal(parameters) // text, in the order of the keys
	sum := sha256.Sum256(raw)
	return hex.EncodeToString(sum[:8])
}

const (
	// reportLimit bounds how long a program's failure is worth an event, and reportAgain is the
	// pause between two tries: there may be no leader just then.
	reportLimit = time.Minute
	reportAgain = time.Second
)

// report makes the failures of programs events of the cluster.
func (h *hooked) report(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case text := <-h.failed:
			limited, cancel := context.WithTimeout(ctx, reportLimit)
			for limited.Err() == nil {
				err := control{h.n}.Request(limited, ferryman.Request{Kind: ferryman.RequestNote, Node: string(h.n.id), By: h.n.cfg.Node.Name, Reason: text})
				if err == nil || errors.Is(err, ferryman.ErrRefused) {
					break
				}
				pause(limited, reportAgain)
			}
			cancel()
		}
	}
}
