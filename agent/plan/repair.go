package plan

import (
	"slices"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// repair brings up services that should run and do not, on nodes that no
// rollout carries and that are not on their way out: a new node's first start
// is the same as a crashed one's, only with more of it missing.
func repair(x *situation) (p proposal) {
	for _, n := range x.nodes {
		pg, carried := x.passages()[n.ID()]
		stays := n.Member.Want == ferryman.WantActive || n.Member.Want == ferryman.WantLeaving && (n.Primary || x.single && x.founder(n) || x.ill() != "" || x.needed(n) != "") || // what it holds may be needed
			n.Member.Want == ferryman.WantMaintenance && x.enforced() && !n.Primary && running(n) // who handed over before it stops follows first
		if n.Suffrage == "" {
			continue // it cannot read a step before it is admitted
		}
		if !stays || !n.View.Reachable || !n.View.Known {
			continue
		}
		for _, svc := range n.Member.Services {
			if carried && pg.Part == ferryman.PartDatabase && (pg.Service == "" || pg.Service == svc.Slot) && !x.comesBack(n) {
				continue // its passage sees to it
			}
			if st, ok := n.View.Status.Service(svc.Slot); ok {
				x.mend(&p, x.unit(n, svc.Slot), st)
			} else {
				p.wait("no-service", n.ID(), "%s does not report its service %s", n.Name(), svc.Slot)
			}
		}
	}
	return p
}

// mend proposes the first thing that a service lacks.
func (x *situation) mend(p *proposal, n upgrade.Node, s ferryman.ServiceStatus) {
	made := !x.s.Initialised && len(x.tried(n.ID(), s.Slot, ferryman.OpInitialise, 0)) > 0 // perhaps: it may not have told
	if s.Traits.Primaries == 1 && !x.s.Initialised && !made && s.Instance.Initialised && !s.Up() {
		p.wait("found-down", n.ID(), "%s holds a database that this cluster did not make, and it is down. The agent starts none that is not adopted: start it as it was started before, or name its own configuration in database.config_file, restart the agent, and `ferryman adopt %s`", n.Name(), n.Name())
		return
	}
	want, ok := x.installed(s)
	if !ok {
		p.wait("no-document", n.ID(), "%s waits for a desired state that says what to run", n.Name())
		return
	}
	target := want.Target
	if target.Version != "" && s.Selected.Version == "" && x.unheardPrimary() {
		p.wait("no-primary", n.ID(), "%s is installed when it is known what the primary %s runs, which it has to follow", n.Name(), x.name(x.s.Primary.Node))
		return
	}
	runs := upgrade.Selects(s, target) && s.Up() && s.Instance.Running
	if in := s.Instance; runs && in.Unsaved != "" && in.Initialised && in.Adoption == nil && x.keeps(p, n, s) { // what is not adopted is left alone
		return
	}
	f := x.facts(n, want, x.started(n.ID(), s.Slot))
	f.GivesWay = x.givesWay(n, s)
	next := upgrade.Service(n, s, f)
	next = x.escalate(p, n, s, next)
	st := ferryman.Step{Op: next.Op, Node: n.ID(), Service: next.Service, Args: next.Args}
	since := uint64(0)
	switch {
	case next.Done && s.Traits.Primaries == 1 && x.s.Primary.Epoch == 0:
		x.initialise(p, n, s)
		return
	case next.Done:
		return
	case next.Switchover:
		x.switchAway(p, n, target)
		return
	case next.Wait != "":
		if next.Code == "no-answer" && s.Launched.Equal(ferryman.Target{}) {
			next.Wait += "; if it runs since before there was an agent, `ferryman setup` says what keeps the two apart"
		}
		p.wait(next.Code, n.ID(), "%s", next.Wait)
		return
	case x.s.Failover != nil && needsPrimary(next.Op):
		p.wait("failover", n.ID(), "%s follows when the failover has ended", n.Name())
		return
	}
	switch next.Op {
	case ferryman.OpStart:
		if x.dataReplaced(n, s) {
			since = x.s.LastStep + 1 // earlier failures were those of the old data
		}
		if !x.dataReplaced(n, s) && x.flapping(p, n, s) || x.early(p, n, s) {
			return
		}
		if !x.single && x.s.Overtaken() && x.s.Rollout.Supersedable() {
			p.wait("supersede", n.ID(), "%s on %s is started when generation %d has begun", s.Slot, n.Name(), x.s.Accepted.Document.Generation)
			return
		}
		if x.givenUp(n) {
			p.wait("versions", n.ID(), "%s on %s ends again and again with %s, and is started when it is carried to another version", s.Slot, n.Name(), s.Selected.Version)
			return
		}
	case ferryman.OpStage:
		st.Args.Release, st.Args.Keep = &want.Release, x.policy.KeepVersions
	case ferryman.OpFollow:
		if copied := x.lastClosed(n.ID(), s.Slot, ferryman.OpClone, 0); copied != nil && copied.Outcome.Done() {
			since = copied.ID // what failed before was for want of those data
		}
	}
	x.again(p, st, since)
}

// started is the step that started a service's process; zero where none did.
func (x *situation) started(node ferryman.NodeID, service string) uint64 {
	if st := x.lastClosed(node, service, ferryman.OpStart, 0); st != nil && st.Outcome.Done() {
		return st.ID
	}
	return 0
}

// early holds a service back that needs one of an earlier tier, while none of those runs.
func (x *situation) early(p *proposal, n upgrade.Node, s ferryman.ServiceStatus) bool {
	for _, tier := range x.tiers[:max(0, slices.Index(x.tiers, s.Tier))] {
		there, runs := false, false
		for _, o := range x.nodes {
			for _, svc := range o.View.Status.Services {
				there = there || svc.Tier == tier
				runs = runs || svc.Tier == tier && o.View.Reachable && svc.Up() && svc.Instance.Running
			}
		}
		if there && !runs {
			p.wait("tier", n.ID(), "%s on %s is started when a service of tier %s runs, which comes before it", s.Slot, n.Name(), tier)
			return true
		}
	}
	return false
}

// keepEvery is how often a service is configured anew that does not keep its data.
const keepEvery = time.Minute

// keeps has a service keep what it acknowledges: to take the parameters that it runs
// with once more sees to that, unless it is at it. True when nothing else is to be done
// with it now.
func (x *situation) keeps(p *proposal, n upgrade.Node, s ferryman.ServiceStatus) bool {
	if w := s.Instance.Work; w != nil {
		p.wait("unsaved", n.ID(), "what %s acknowledged a moment ago may not outlive a loss of power: %s (it %s)", n.Name(), s.Instance.Unsaved, w)
		return false
	}
	if last := x.lastClosed(n.ID(), s.Slot, ferryman.OpConfigure, 0); !s.Traits.Can(ferryman.OpConfigure) || x.changing() != "" || last != nil && x.now.Sub(last.Outcome.Ended) < keepEvery {
		p.wait("unsaved", n.ID(), "what %s acknowledged a moment ago may not outlive a loss of power: %s", n.Name(), s.Instance.Unsaved)
		return false
	}
	t := s.Launched
	x.again(p, ferryman.Step{Op: ferryman.OpConfigure, Node: n.ID(), Service: s.Slot,
		Args: ferryman.Args{Engine: x.engine, Version: t.Version, RestartGeneration: t.RestartGeneration, Parameters: t.Parameters}}, 0)
	return true
}

// unheardPrimary tells that nothing is known yet of the recorded primary, and that
// it may still be heard.
func (x *situation) unheardPrimary() bool {
	n, ok := x.node(x.s.Primary.Node)
	return ok && x.s.Failover == nil && x.awaited(n)
}

// installed is what a service is started with: what it was switched to, once
// some rollout was complete; otherwise what is complete, or else wanted first.
func (x *situation) installed(s ferryman.ServiceStatus) (ferryman.Goal, bool) {
	complete, known := x.s.Complete[ferryman.PartDatabase]
	switch {
	case x.s.Accepted == nil:
		return ferryman.Goal{}, false
	case known && x.drifted(s):
		return complete, true
	case s.Up() || known && s.Selected.Version != "":
		return ferryman.Goal{Target: s.Selected}, true
	case known:
		return x.newcomers(complete), true
	}
	if r := x.s.Rollout; r.Open() && !r.Parts[ferryman.PartDatabase].Status.Done() {
		return r.Parts[ferryman.PartDatabase].To, true // also where a newer document waits for its end
	}
	return x.s.Desired(ferryman.PartDatabase), true
}

// drifted tells that a service is not what the cluster runs although no rollout
// is open: its node was away while others were carried.
func (x *situation) drifted(s ferryman.ServiceStatus) bool {
	complete, known := x.s.Complete[ferryman.PartDatabase]
	return known && x.s.Accepted != nil && !x.s.Rollout.Open() && !x.s.Stale() &&
		!s.Selected.Equal(ferryman.Target{}) && !upgrade.Selects(s, complete.Target)
}

// newcomers is what a new node installs: the last complete version, unless
// nobody runs that any more; then the primary's, which it has to follow.
func (x *situation) newcomers(complete ferryman.Goal) ferryman.Goal {
	primary := x.primaryService()
	if primary.Selected.Version == "" {
		return complete
	}
	for _, n := range x.serve {
		for _, s := range n.View.Status.Services {
			if s.Selected.Version == complete.Target.Version {
				return complete
			}
		}
	}
	known := []ferryman.Goal{x.s.Desired(ferryman.PartDatabase)}
	for i := range x.s.Past {
		known = append(known, x.s.Past[i].Part(ferryman.PartDatabase).To)
	}
	for _, k := range known {
		if k.Target.Version == primary.Selected.Version {
			return k
		}
	}
	return complete
}

// flapping holds a service back that was started and died again and again: it
// would only hide what is wrong.
func (x *situation) flapping(p *proposal, n upgrade.Node, s ferryman.ServiceStatus) bool {
	recent, rest := x.rests(n.ID(), s)
	if rest > 0 {
		p.wait("flapping", n.ID(), "%s on %s ended %d times within ten minutes (%s); it is started again in %s", s.Slot, n.Name(), recent, s.Unit.Result, rest.Round(time.Second))
		return true
	}
	return false
}

// rests says how often a service was started lately, and how long it is left
// alone now because it did not last. One that was not started since its host was
// did not end by itself.
func (x *situation) rests(node ferryman.NodeID, s ferryman.ServiceStatus) (recent int, rest time.Duration) {
	if s.Unit.StartID == "" {
		return 0, 0
	}
	var last time.Time
	for _, st := range x.restarts(node, s) {
		if x.now.Sub(st.Outcome.Ended) < 10*time.Minute {
			recent++
			last = st.Outcome.Ended
		}
	}
	return recent, max(0, backoff(recent-1)-x.now.Sub(last))
}

// restarts are the starts of a service that had ended by itself. One whose fence is a stop also
// ends in good order where a switchover or its guard has it end, and that says nothing against it.
func (x *situation) restarts(node ferryman.NodeID, s ferryman.ServiceStatus) []ferryman.Step {
	return slices.DeleteFunc(x.tried(node, s.Slot, ferryman.OpStart, 0), func(st ferryman.Step) bool {
		return st.Open() || s.Traits.FenceStops && st.Outcome.Done() && st.Outcome.Reason == "" // which says how it had ended
	})
}

// initialise makes the first database, once, on the first node that is ready.
func (x *situation) initialise(p *proposal, n upgrade.Node, s ferryman.ServiceStatus) {
	if x.s.Initialised {
		return
	}
	t := s.Selected
	st := ferryman.Step{Op: ferryman.OpInitialise, Node: n.ID(), Service: s.Slot,
		Args: ferryman.Args{Engine: x.engine, Version: t.Version, RestartGeneration: t.RestartGeneration, Parameters: t.Parameters}}
	for _, o := range x.serve {
		if x.awaited(o) {
			p.wait("unheard", o.ID(), "the database is made when it is known whether %s holds one: it %s", o.Name(), o.Down)
			return
		}
		if other, ok := o.View.Status.Service(s.Slot); ok && other.Instance.Initialised {
			if last := x.lastClosed(o.ID(), s.Slot, ferryman.OpInitialise, 0); last != nil && last.Outcome.Status == ferryman.StatusTimedOut {
				// It may be the one that was to be made there: to make it again says so, or is
				// refused.
				if o.ID() == n.ID() {
					x.again(p, st, 0)
				} else {
					p.wait("unheard", o.ID(), "%s was told to make the database and did not say how that went; it is asked again", o.Name())
				}
				return
			}
			p.wait("foreign-data", o.ID(), "%s holds a database that this cluster did not make; `ferryman adopt %s` makes it the cluster's, or move its data directory away", o.Name(), o.Name())
			return
		}
	}
	begun := func(o ferryman.Step) bool { return o.Op == ferryman.OpInitialise && o.Open() }
	if slices.ContainsFunc(x.s.Ledger, begun) || slices.ContainsFunc(p.steps, begun) || !x.mayBootstrap(p, n) {
		return
	}
	x.again(p, st, 0)
}

func (x *situation) failedLast(node ferryman.NodeID, service string, op ferryman.Op) bool {
	tried := x.tried(node, service, op, 0)
	return len(tried) > 0 && !tried[len(tried)-1].Open() && !tried[len(tried)-1].Outcome.Done()
}

func running(n upgrade.Node) bool {
	for _, s := range n.View.Status.Services {
		if !s.Up() || !s.Instance.Running {
			return false
		}
	}
	return true
}
