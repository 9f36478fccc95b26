package plan

import (
	"fmt"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// primary keeps one instance writable: it makes the first primary, revives the
// recorded one in place, replaces it when it is lost, fences a stray one, and
// drives a switchover. It also keeps the lease under which all that is safe.
func primary(x *situation) (p proposal) {
	if !x.single {
		return p
	}
	fenceStrays(x, &p)
	dropped(x, &p)
	switch {
	case x.s.Primary.Epoch == 0:
		first(x, &p)
		return p
	case x.s.Failover != nil:
		failover(x, &p)
		return p
	case x.replaces(&p):
	case x.s.Switchover != nil:
		switchover(x, &p)
	default:
		revive(x, &p)
		record(x, &p)
		relieve(x, &p)
		durable(x, &p)
		commitSyncSet(x, &p)
	}
	leases(x, &p)
	return p
}

// fenceStrays takes the writes from any instance that is not the recorded
// primary. That gives up power, so it needs no one's leave.
func fenceStrays(x *situation, p *proposal) {
	if x.s.Primary.Epoch == 0 {
		return
	}
	for _, n := range x.nodes {
		if n.Primary || !n.View.Reachable {
			continue
		}
		for _, svc := range n.View.Status.Services {
			if !svc.Instance.Writable || svc.Traits.Primaries != 1 {
				continue
			}
			if sw := x.s.Switchover; sw != nil && sw.Committed && sw.From == n.ID() {
				continue // its fence was proven; the report is older
			}
			p.wait("stray-primary", n.ID(), "%s accepts writes although the primary of epoch %d is %s; it is fenced", n.Name(), x.s.Primary.Epoch, x.name(x.s.Primary.Node))
			x.again(p, ferryman.Step{Op: ferryman.OpFence, Node: n.ID(), Service: svc.Slot, Args: ferryman.Args{Epoch: svc.Instance.Epoch}}, 0)
		}
	}
}

// first makes the node on which the database was initialised, or adopted, the
// first primary. An adopted one may have had epochs before.
func first(x *situation, p *proposal) {
	if !x.s.Initialised || x.s.Accepted == nil {
		return
	}
	for _, n := range x.nodes { // also one that leaves
		if n.ID() != x.s.Founder {
			continue
		}
		for _, svc := range n.View.Status.Services {
			if n.View.Reachable && svc.Traits.Primaries == 1 && svc.Instance.Initialised && svc.Instance.Running {
				goal := ferryman.Goal{Generation: x.s.Accepted.Document.Generation, Target: svc.Selected,
					Release: x.s.Accepted.Document.Releases[ferryman.ReleaseKey(x.engine, svc.Selected.Version)]}
				p.move(ferryman.Transition{Kind: ferryman.MovePrimary, Node: n.ID(), Slot: svc.Slot, Epoch: svc.Instance.Epoch + 1, Goal: goal})
				return
			}
		}
	}
	p.wait("no-primary", x.s.Founder, "the database was begun on %s, which does not answer with it; bring it back, or name another node's with `ferryman adopt`", x.name(x.s.Founder))
}

// revive gives the recorded primary its writes back in place, after a restart.
// Nobody else can have got them: that takes a newer epoch. But what it holds may be
// older than what it wrote, and then another takes its place.
func revive(x *situation, p *proposal) {
	n, ok := x.node(x.s.Primary.Node)
	if !ok {
		return
	}
	svc := x.primaryService()
	fenced := svc.Instance.Fenced && svc.Instance.Epoch >= x.s.Primary.Epoch // an older fence ends with the promotion
	confirms := svc.Instance.SyncReplicas
	if to := x.sync(ferryman.Database.Guarantees); to != nil && !fenced && !svc.Instance.Writable && svc.Traits.Can(ferryman.OpSync) {
		confirms = max(confirms, to.Replicas) // the promotion brings that along
	}
	switch {
	case !n.View.Reachable && x.enforced():
		p.wait("primary-lost", n.ID(), "the primary %s does not answer for %s; it is replaced when its lease has run out", n.Name(), x.silent(n).Round(time.Second))
	case !n.View.Reachable:
		p.wait("primary-lost", n.ID(), "the primary %s does not answer (failover is manual): bring its host back, or make sure that it accepts no writes and run `ferryman failover --primary-is-dead`", n.Name())
	case mayBeServing(svc.Instance) && x.s.Primary.History != "":
		p.wait("unobservable", n.ID(), "the agent cannot query the primary %s, which is alive and is left running: %s", n.Name(), svc.Instance.Unobservable)
	case !svc.Instance.Running || svc.Instance.Writable && svc.Instance.Adoption == nil: // an adopted one has writes, and has to learn whose it is
	case unready(svc.Instance):
		p.wait("working", n.ID(), "the primary %s %s; it accepts writes after that", n.Name(), svc.Instance.Work)
	case !svc.Instance.Writable && x.yields(p, n): // of one that writes, the others are only seen later
	case !svc.Instance.Initialised:
		p.wait("primary-empty", n.ID(), "the primary %s has no database any more; restore its data directory from a backup or from what was set aside", n.Name())
	case x.onForeignHistory(svc):
		p.wait("foreign-history", n.ID(), "the primary %s is on history %s, which this cluster did not start, and is not promoted; "+
			"to keep these data run `ferryman pause` and `ferryman resume --authoritative %[1]s --yes`, otherwise `ferryman failover NODE --primary-is-dead`",
			n.Name(), svc.Instance.History)
	case confirms < x.s.Primary.SyncReplicas: // it came up with other parameters: committed before a write is acknowledged by them
		p.move(ferryman.Transition{Kind: ferryman.MoveSyncReplicas, Node: n.ID(), Epoch: x.s.Primary.Epoch, SyncReplicas: confirms})
	case fenced:
		x.resumes(p, n, ferryman.OpUnfence)
	default:
		x.resumes(p, n, ferryman.OpPromote)
	}
}

// onForeignHistory reports whether the primary's data are on a history that no promotion by this
// cluster can have started. An engine that does not read its history from disk may invent one at
// every start, so it is not judged.
func (x *situation) onForeignHistory(svc ferryman.ServiceStatus) bool {
	history := svc.Instance.History
	if !svc.Traits.TellsDown || x.s.Primary.History == "" || history == "" || x.s.Order(history) > 0 {
		return false
	}
	unreported := false
	for _, st := range x.tried(x.s.Primary.Node, svc.Slot, ferryman.OpPromote, 0) {
		if st.Args.History == history {
			return false
		}
		unreported = !st.Outcome.Done()
	}
	return !unreported
}

// relieve has a primary hand over that has its writes and answers them with errors,
// such as one whose disk is full: nothing is lost by that.
func relieve(x *situation, p *proposal) {
	n, ok := x.node(x.s.Primary.Node)
	svc := x.primaryService()
	if !ok || !n.View.Reachable || !svc.Instance.Writable || svc.Instance.Refuses == "" {
		return
	}
	to, why, ok := upgrade.Successor(x.nodes, x.s.Primary, x.primaryService(), svc.Selected)
	switch {
	case !ok:
		p.wait("refuses-writes", n.ID(), "the primary %s answers writes with an error (%s), and nobody can take its place: %s", n.Name(), svc.Instance.Refuses, why)
	case !x.enforced() || !x.automatic():
		p.wait("refuses-writes", n.ID(), "the primary %s answers writes with an error (%s): mend that, or `ferryman switchover %s` (failover is manual)", n.Name(), svc.Instance.Refuses, to.Name())
	case x.unwell(n) < 2*x.s.Primary.Lease.Length.Std() || x.triedLately(n.ID()) || x.triedLately(to.ID()):
		p.wait("refuses-writes", n.ID(), "the primary %s answers writes with an error (%s), and hands over to %s if that lasts", n.Name(), svc.Instance.Refuses, to.Name())
	default:
		p.move(ferryman.Transition{Kind: ferryman.MoveBeginSwitchover, Node: to.ID(), By: n.Name() + " answers writes with an error: " + svc.Instance.Refuses})
	}
}

// record has it committed which history the primary writes, where that is not
// what its promotion told: one may begin another by itself, as Redis does with
// its first replica, and only who holds what is committed may take its place.
func record(x *situation, p *proposal) {
	n, ok := x.node(x.s.Primary.Node)
	in := x.primaryService().Instance
	if ok && n.View.Reachable && in.Running && in.Writable && in.Epoch == x.s.Primary.Epoch && in.History != "" && in.History != x.s.Primary.History && !x.gaining(n.ID()) {
		p.move(ferryman.Transition{Kind: ferryman.MoveHistory, Node: n.ID(), Epoch: x.s.Primary.Epoch, History: in.History})
	}
}

// switchover moves the primary as one unit: fence the old, prove that the new
// has every acknowledged write, commit the epoch, promote. Before the commit
// it can go back, after it only forward; no pause stops it in between.
func switchover(x *situation, p *proposal) {
	sw := x.s.Switchover
	switch {
	case sw.Committed:
		forward(x, p, sw)
	case sw.Back != "":
		back(x, p, sw)
	default:
		towards(x, p, sw)
	}
}

func towards(x *situation, p *proposal, sw *ferryman.Switchover) {
	giveUp := func(reason string) {
		p.move(ferryman.Transition{Kind: ferryman.MoveBackSwitchover, Reason: reason})
	}
	from, _ := x.node(sw.From)
	to, ok := x.node(sw.To)
	if !ok || to.Member.Want == ferryman.WantLeaving && !x.ahead(to) {
		giveUp("its successor left")
		return
	}
	if !to.Settings.Promotable() {
		giveUp(to.Name() + " is never promoted (nodeSettings)")
		return
	}
	if elapsed := x.since(sw.Began); elapsed >= x.policy.SwitchoverTimeout.Std() {
		giveUp("it took longer than switchoverTimeout " + x.policy.SwitchoverTimeout.String() + colon(x.mayStop(from).Reason))
		return
	}
	fences := x.tried(sw.From, sw.Slot, ferryman.OpFence, sw.FirstStep)
	if len(fences) == 0 {
		if why := upgrade.CannotSucceed(to, x.s.Primary, x.primaryService()); why != "" && !x.ahead(to) {
			if own := x.own(); own.Running && !own.Writable { // it gets its writes back sooner without a switchover
				giveUp(from.Name() + " accepts no writes, and " + to.Name() + " holds no more than it does: " + why)
				return
			}
			p.wait("switchover-candidate", to.ID(), "the switchover waits for its successor: %s", why)
			return
		}
		if !from.View.Reachable {
			giveUp(from.Name() + " does not answer")
			return
		}
		if g := x.mayStop(from); !g.Open() {
			p.wait(g.Code, sw.From, "the switchover stops the database of %s, and waits: %s", from.Name(), g.Reason)
			return
		}
		passed, why := x.checkCandidate(p, sw, to)
		if why != "" {
			giveUp(why)
			return
		}
		if checkpointed := x.quickStop(p, sw); !passed || !checkpointed {
			return
		}
		p.step(ferryman.Step{Op: ferryman.OpFence, Node: sw.From, Service: sw.Slot, Attempt: 1, Deadline: x.heldUp(), Args: ferryman.Args{Epoch: x.s.Primary.Epoch}})
		return
	}
	fence := fences[len(fences)-1]
	if elapsed := x.since(fence.Since); elapsed >= x.heldUp().Std() {
		giveUp("writes were held up for longer than writeBudget " + x.heldUp().String())
		return
	}
	fenced, verified := x.s.SwitchoverProof()
	switch {
	case verified == nil && x.sinceFenced(fence) >= x.policy.WriteBudget.Std():
		giveUp(to.Name() + " could not prove that it has everything within writeBudget " + x.policy.WriteBudget.String())
	case fence.Open():
		p.wait("step", sw.From, "fence runs on %s", from.Name())
		x.beforehand(p, sw, fence)
	case fenced == nil:
		giveUp(from.Name() + " could not be fenced: " + fence.Outcome.Reason)
	case x.better(sw, fenced.Result) != "":
		giveUp(x.better(sw, fenced.Result))
	case verified != nil:
		held := fenced.Result // which was proven, or more
		if svc, _ := to.View.Status.Service(sw.Slot); svc.Instance.Position > held.Position || x.s.Order(svc.Instance.History) > x.s.Order(held.History) {
			held.History, held.Position = svc.Instance.History, svc.Instance.Position
		}
		missing := x.lacks(held.History, held.Position)
		if w := x.v.Written; missing != "" && w.History == held.History && !x.gaveWay(sw) {
			giveUp(fmt.Sprintf("%s was fenced at position %d of history %s, and was seen to write up to %d: that fence proves nothing", from.Name(), fenced.Result.Position, w.History, w.Position))
			return
		}
		if x.v.Written.Epoch != x.s.Primary.Epoch && x.gaveWay(sw) { // it was fenced with less than it wrote
			missing = x.mayLack()
		}
		p.move(ferryman.Transition{Kind: ferryman.MovePrimary, Node: sw.To, Slot: sw.Slot, Epoch: x.s.Primary.Epoch + 1, Reason: missing, Lost: missing != ""})
	default:
		verifies := x.tried(sw.To, sw.Slot, ferryman.OpVerify, fence.ID)
		if n := len(verifies); n > 0 && !verifies[n-1].Open() {
			giveUp(to.Name() + " could not prove that it has everything: " + verifies[n-1].Outcome.Reason)
			return
		}
		if len(verifies) > 0 {
			p.wait("step", sw.To, "verify runs on %s", to.Name())
			return
		}
		args := ferryman.Args{Position: fenced.Result.Position, History: fenced.Result.History}
		if in, ok := x.says(to); ok && x.s.Format >= ferryman.FormatKeys && x.s.Order(args.History) > 0 && x.s.Order(x.truly(in).History) > x.s.Order(args.History) {
			args.Position, args.History = in.Position, in.History // it went on from before that, and was recorded
		}
		p.step(ferryman.Step{Op: ferryman.OpVerify, Node: sw.To, Service: sw.Slot, Attempt: 1, Deadline: x.policy.WriteBudget, Args: args})
	}
}

// back lets the old primary accept writes again, if it was told to stop.
func back(x *situation, p *proposal, sw *ferryman.Switchover) {
	fences := x.tried(sw.From, sw.Slot, ferryman.OpFence, sw.FirstStep)
	if len(fences) == 0 {
		p.move(ferryman.Transition{Kind: ferryman.MoveEndSwitchover})
		return
	}
	fence := fences[len(fences)-1]
	if fence.Open() {
		p.wait("step", sw.From, "the switchover goes back when it is known how the fence ended on %s", x.name(sw.From))
		return
	}
	n, ok := x.node(sw.From)
	if ok && x.failedSinceFence(n, fence) {
		// An open switchover would block the failover or rollout that fixes this primary.
		p.move(ferryman.Transition{Kind: ferryman.MoveEndSwitchover})
		return
	}
	for _, st := range x.tried(sw.From, sw.Slot, ferryman.OpUnfence, fence.ID) {
		if st.Outcome.Done() {
			if !ok || x.restored(p, n) {
				p.move(ferryman.Transition{Kind: ferryman.MoveEndSwitchover})
			}
			return
		}
	}
	if ok && !n.View.Reachable {
		p.wait("unreachable", sw.From, "the switchover goes back when %s answers again", n.Name())
		return
	}
	x.again(p, ferryman.Step{Op: ferryman.OpUnfence, Node: sw.From, Service: sw.Slot, Args: ferryman.Args{Epoch: x.s.Primary.Epoch}}, fence.ID)
}

// failedSinceFence reports whether the primary of an aborted switchover is down or hung although
// it has been restarted, or an unfence has failed, since the fence.
func (x *situation) failedSinceFence(n upgrade.Node, fence ferryman.Step) bool {
	if !n.View.Reachable || x.primaryService().Instance.Running || x.gaining(n.ID()) {
		return false
	}
	start := x.lastClosed(n.ID(), fence.Service, ferryman.OpStart, fence.ID)
	unfence := x.lastClosed(n.ID(), fence.Service, ferryman.OpUnfence, fence.ID)
	return start != nil || unfence != nil && !unfence.Outcome.Done()
}

// forward promotes the new primary, whatever it takes.
func forward(x *situation, p *proposal, sw *ferryman.Switchover) {
	for _, st := range x.tried(sw.To, sw.Slot, ferryman.OpPromote, sw.FirstStep) {
		if st.Outcome.Done() {
			p.move(ferryman.Transition{Kind: ferryman.MoveEndSwitchover})
			return
		}
	}
	n, ok := x.node(sw.To)
	if ok && !n.View.Reachable {
		p.wait("primary-lost", sw.To, "%s became the primary of epoch %d and does not answer; it is promoted when it does", n.Name(), x.s.Primary.Epoch)
	}
	if svc := x.primaryService(); ok && n.View.Reachable && !svc.Instance.Running {
		p.wait("primary-down", sw.To, "%s became the primary of epoch %d and its database does not run; it is promoted when it does", n.Name(), x.s.Primary.Epoch)
		return // the lane is left to the rule that starts it
	} else if _, found := x.fullest(); ok && n.View.Reachable && (found || x.startingAhead() != "") && !svc.Instance.Writable && !x.gaining(sw.To) {
		// It was started since it proved that it has everything.
		p.move(ferryman.Transition{Kind: ferryman.MoveEndSwitchover})
		return
	}
	op, args, in := ferryman.OpPromote, ferryman.Args{Epoch: x.s.Primary.Epoch}, x.primaryService().Instance
	if n.View.Reachable && in.Fenced && in.Epoch >= x.s.Primary.Epoch {
		op = ferryman.OpUnfence // its lease ran out before it was promoted
	} else if x.gaveWay(sw) {
		args.History, args.Position = in.History, x.reached(sw.To, in)
	}
	x.again(p, ferryman.Step{Op: op, Node: sw.To, Service: sw.Slot, Args: args}, sw.FirstStep)
}

// gaveWay reports whether the old primary of a switchover has not been writable since it was last
// started, so that it may have less than it once wrote. An unfence does not count: it does not
// make a restarted server writable.
func (x *situation) gaveWay(sw *ferryman.Switchover) bool {
	start := x.lastDone(sw.From, sw.Slot, ferryman.OpStart)
	if w := x.v.Written; w.Epoch == x.s.Primary.Epoch {
		if sw.Began.Sub(w.At) > hearFor {
			return true // covers a start by hand, which leaves no step
		}
		if start != nil && w.At.After(start.Outcome.Ended) {
			return false
		}
	}
	promote := x.lastDone(sw.From, sw.Slot, ferryman.OpPromote)
	return start != nil && (promote == nil || start.ID > promote.ID)
}

// since measures a duration as this leader does: from the committed time or
// from the beginning of its term, whichever came later.
func (x *situation) since(t time.Time) time.Duration {
	if x.v.Since.After(t) {
		t = x.v.Since
	}
	return x.now.Sub(t)
}
