package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// The bounds of flapping: after maxFailovers within failoverWindow the next one
// is a person's to decide.
const (
	maxFailovers   = 3
	failoverWindow = 10 * time.Minute
)

// surveyFor is how long a failover waits for an answer that it can do without,
// surveyAgain how old one is that is asked for again, if it may be another now.
const (
	surveyFor   = 2 * time.Second
	surveyAgain = 10 * time.Second
)

// replaces begins a failover when the primary is lost.
func (x *situation) replaces(p *proposal) bool {
	why := x.lost(p)
	if why == "" {
		return false
	}
	recent := 0
	for _, at := range x.s.Failovers {
		if x.now.Sub(at) < failoverWindow {
			recent++
		}
	}
	if recent >= maxFailovers {
		p.wait("flapping", x.s.Primary.Node, "the primary %s is lost (%s), and is the one after %d failovers within %s: find out why they end, then `ferryman failover` lets it be replaced",
			x.name(x.s.Primary.Node), why, recent, failoverWindow)
		return false
	}
	p.move(ferryman.Transition{Kind: ferryman.MoveBeginFailover, Node: x.s.Primary.Node, Reason: why})
	return true
}

// unwell is how long the primary has not been healthy, as far as this leader saw.
func (x *situation) unwell(n upgrade.Node) time.Duration {
	if n.View.DownSince.IsZero() {
		return 0
	}
	return min(x.now.Sub(n.View.DownSince), x.since(x.s.Primary.Since))
}

// behind says that another holds more than the primary that came up again: what
// a crash left of its data is not all that it acknowledged.
func (x *situation) behind(id ferryman.NodeID, svc ferryman.ServiceStatus) string {
	history := x.s.Primary.History
	for _, o := range x.serve {
		s, ok := o.View.Status.Service(svc.Slot)
		if !ok || o.ID() == id || history == "" || s.Instance.History != history {
			continue
		}
		if svc.Instance.History != history || s.Instance.Position > svc.Instance.Position {
			return fmt.Sprintf("it came up with %d of history %s, and %s holds %d of %s", svc.Instance.Position, svc.Instance.History, o.Name(), s.Instance.Position, history)
		}
	}
	return ""
}

// ended tells that a service was started and ended: not by a restart of its host,
// nor has its agent only not looked yet.
func ended(s ferryman.ServiceStatus) bool { return !s.Up() && s.Unit.StartID != "" }

// endedOften tells that the service was started again lately and did not last, or
// that repair leaves it alone for that.
func (x *situation) endedOften(node ferryman.NodeID, s ferryman.ServiceStatus) bool {
	starts := x.restarts(node, s)
	if len(starts) > 0 && starts[len(starts)-1].Outcome.Ended.Before(x.s.Primary.Since) {
		return false // it was chosen since as the best there is: no other is sought
	}
	if _, rest := x.rests(node, s); rest > 0 {
		return true
	}
	recent := 0
	for _, st := range starts {
		if st.Rule == ferryman.RuleRepair && x.now.Sub(st.Outcome.Ended) < time.Minute {
			recent++
		}
	}
	return recent >= 2
}

// failover replaces a lost primary: it sees to it that the old one accepts no
// writes, asks the others what they hold, and commits the epoch of the one that
// holds most. The rule then promotes that one as it does any primary.
func failover(x *situation, p *proposal) {
	f := x.s.Failover
	if f.Proof == "" {
		x.fence(p, f)
		return
	}
	if !x.survey(p, f) {
		return
	}
	x.succeed(p, f)
}

// fence waits until the old primary accepts no writes: for the receipt of its
// own node, or until no lease can run.
func (x *situation) fence(p *proposal, f *ferryman.Failover) {
	if !x.automatic() && f.By == "" && len(x.tried(f.From, f.Slot, ferryman.OpFence, f.FirstStep)) == 0 {
		p.move(ferryman.Transition{Kind: ferryman.MoveBackFailover, Reason: "failover.mode is manual now"})
		return
	}
	fences := x.tried(f.From, f.Slot, ferryman.OpFence, f.FirstStep)
	if f.Dead || slices.ContainsFunc(fences, func(st ferryman.Step) bool { return st.Args.Kill && st.Outcome.Done() }) {
		p.move(ferryman.Transition{Kind: ferryman.MoveFenced, Node: f.From})
		return
	}
	if lease := x.s.Primary.Lease; lease != nil {
		rest := lease.Over() - x.v.Lease.Quiet.Std()
		if x.v.Lease.Closed == f.FirstStep && rest <= 0 {
			p.move(ferryman.Transition{Kind: ferryman.MoveFenced, Node: f.From, Expired: true})
			return
		}
		p.wait("lease", f.From, "the failover waits until no lease of %s can run any more, which is in %s", x.name(f.From), max(0, rest).Round(time.Millisecond))
	}
	if n, ok := x.node(f.From); ok && n.View.Reachable {
		x.cancelOn(p, f.From, f.Slot, 0)
		x.again(p, ferryman.Step{Op: ferryman.OpFence, Node: f.From, Service: f.Slot, Args: ferryman.Args{Epoch: x.s.Primary.Epoch, Kill: true}, Deadline: x.policy.WriteBudget}, f.FirstStep)
	}
}

// survey asks every instance that answers what it holds, also of those that
// leave; true when no answer is waited for any more: all are there, or enough to
// know that nothing better can come. The old primary is waited for only if it
// has just answered.
func (x *situation) survey(p *proposal, f *ferryman.Failover) bool {
	waiting, answers := false, slices.ContainsFunc(x.tried(f.From, f.Slot, ferryman.OpFence, f.FirstStep), func(st ferryman.Step) bool { return st.Outcome.Done() })
	for _, n := range x.nodes {
		svc, ok := n.View.Status.Service(f.Slot)
		if n.Member.Witness || n.Member.Lost || n.Suffrage == "" {
			continue
		}
		if !ok {
			waiting = waiting || !n.View.Known && n.ID() != f.From && len(n.Member.Services) > 0 && x.silent(n) < surveyFor // this leader is new
			continue
		}
		tells := svc.Instance.Running || svc.Traits.TellsDown && svc.Instance.History != ""
		if !n.View.Reachable || !tells {
			waiting = waiting || n.ID() != f.From && svc.Instance.Running && x.silent(n) < surveyFor // it may only be late
			continue
		}
		question := ferryman.Step{Op: ferryman.OpPreflight, Node: n.ID(), Service: f.Slot, Deadline: x.policy.WriteBudget,
			Args: ferryman.Args{Engine: x.engine, Epoch: x.s.Primary.Epoch + 1, Alone: true}}
		asked := x.asked(question, f.Survey)
		switch last := len(asked) - 1; {
		case last < 0 || !asked[last].Open() && (!asked[last].Outcome.Done() || x.outdated(asked[last], svc.Instance)):
			x.cancelOn(p, n.ID(), f.Slot, f.Survey)
			x.again(p, question, f.Survey)
			enough := 2
			if x.fuller(svc.Instance) {
				enough = attempts
			}
			answered := slices.ContainsFunc(asked, func(st ferryman.Step) bool { return st.Outcome.Done() })
			waiting = waiting || len(asked) < enough && !answered && (n.ID() != f.From || answers) && !x.occupied(p, n.ID(), f.Slot)
		case asked[last].Open():
			patient := surveyFor
			if x.fuller(svc.Instance) {
				patient = x.policy.WriteBudget.Std()
			}
			waiting = waiting || x.since(asked[last].Since) < patient && (n.ID() != f.From || answers)
		}
	}
	if waiting && x.s.Required() > 0 && f.By == "" { // a person may take less than all, but never less than there is
		best, why := x.candidate(f, x.s.Survey())
		waiting = why != "" || best == f.From || // which may have come up with less than it acknowledged
			x.awaitsHigherPriority(best, x.s.Survey())
	}
	if waiting {
		p.wait("survey", "", "the failover asks the others what they hold")
	}
	return !waiting
}

// fuller tells that an instance is seen to hold more than any that has answered, or a
// history that is not recorded: the primary may have begun it just before it was lost.
func (x *situation) fuller(in ferryman.Instance) bool {
	return in.History != "" && x.s.Order(in.History) == 0 || !slices.ContainsFunc(x.s.Survey(), func(h ferryman.Held) bool {
		return !x.more(in, ferryman.Instance{Initialised: true, History: h.History, Position: h.Position})
	})
}

// outdated tells that an instance may answer otherwise by now: it could not
// become the primary, or is seen to hold something else than it said.
func (x *situation) outdated(answer ferryman.Step, now ferryman.Instance) bool {
	if x.lastClosed(answer.Node, answer.Service, ferryman.OpFollow, answer.ID) != nil {
		return true // see catchUp
	}
	r := answer.Outcome.Result
	old := x.now.Sub(answer.Outcome.Ended) >= surveyAgain || x.startedSince(answer) && !unready(now)
	return old && (len(r.Blockers) > 0 || r.History != now.History || r.Position != now.Position)
}

func (x *situation) startedSince(st ferryman.Step) bool {
	return x.started(st.Node, st.Service) > st.ID
}

// shrunk says that an instance crashed after it had answered, and came up with less.
func (x *situation) shrunk(f *ferryman.Failover, n upgrade.Node, h ferryman.Held) string {
	in, ok := x.says(n)
	if !ok || !x.more(holds(h), in) {
		return ""
	}
	for _, st := range x.tried(h.Node, f.Slot, ferryman.OpPreflight, f.Survey) {
		if st.Args.Alone && st.Outcome.Done() && !x.startedSince(st) {
			return ""
		}
	}
	return fmt.Sprintf("%s came up with %s since it answered, and is asked again", n.Name(), holding(in))
}

// holds is an answer as an instance, for comparing.
func holds(h ferryman.Held) ferryman.Instance {
	return ferryman.Instance{Initialised: h.History != "", History: h.History, Position: h.Position}
}

// occupied tells that an instance does something that is not withdrawn, for
// longer than an answer is waited for: a copy of all data, which takes hours.
func (x *situation) occupied(p *proposal, node ferryman.NodeID, service string) bool {
	return slices.ContainsFunc(x.s.Ledger, func(st ferryman.Step) bool {
		withdrawn := slices.ContainsFunc(p.cancel, func(o ferryman.Outcome) bool { return o.Step == st.ID })
		return st.Open() && st.Node == node && st.Service == service && !withdrawn && x.since(st.Since) >= surveyFor
	})
}

// cancelOn withdraws what an instance does for the old primary, but for what
// replaces its data or its process.
func (x *situation) cancelOn(p *proposal, node ferryman.NodeID, service string, since uint64) {
	for _, st := range x.s.Ledger {
		if !st.Open() || st.Node != node || st.Service != service || st.ID >= since && since > 0 && st.Args.Alone {
			continue
		}
		switch st.Op {
		case ferryman.OpFollow, ferryman.OpVerify, ferryman.OpPreflight, ferryman.OpCheckpoint, ferryman.OpDrain, ferryman.OpUndrain, ferryman.OpRewind:
			p.cancel = append(p.cancel, ferryman.Outcome{Step: st.ID, Status: ferryman.StatusCancelled, Ended: x.now, Reason: "the primary is lost"})
		}
	}
}

// succeed commits the epoch of the instance that holds most, if that is enough.
func (x *situation) succeed(p *proposal, f *ferryman.Failover) {
	survey := x.s.Survey()
	var told []string
	for _, h := range survey {
		told = append(told, fmt.Sprintf("%s holds %d of history %s", x.name(h.Node), h.Position, h.History))
	}
	best, why := x.candidate(f, survey)
	if why == "" {
		why = x.lagging(f, survey, best)
	}
	if why != "" && x.catchUp(p, f, survey) {
		return
	}
	if why != "" {
		p.wait("failover-candidate", "", "nobody can take the place of %s by itself: %s (%s); bring more nodes back, or accept the loss with `ferryman failover NODE --primary-is-dead`",
			x.name(f.From), why, strings.Join(append(told, x.unheard(survey)...), "; "))
		return
	}
	missing := ""
	for _, h := range survey {
		if h.Node == best {
			missing = cmp.Or(x.lacks(h.History, h.Position), x.unsent(f, h, survey), x.passedOver(h, survey), x.unseen(h, survey))
		}
	}
	if missing != "" {
		told = append(told, missing)
	}
	p.move(ferryman.Transition{Kind: ferryman.MovePrimary, Node: best, Slot: f.Slot, Epoch: x.s.Primary.Epoch + 1, Lost: missing != "",
		Reason: fmt.Sprintf("%s; %s; %s", f.Why, f.Proof, strings.Join(told, "; "))})
}

// candidate is the best that may become the primary, or why there is none. Of
// equals the one that runs, does not lead Raft and is not being carried is taken.
func (x *situation) candidate(f *ferryman.Failover, survey []ferryman.Held) (best ferryman.NodeID, why string) {
	var score []int
	var barred string
	for _, h := range survey {
		n, ok := x.node(h.Node)
		if !ok || f.To != "" && h.Node != f.To || n.Member.Want == ferryman.WantMaintenance || n.Member.Lost {
			continue
		}
		no := cmp.Or(x.s.CannotReplace(h.Node), x.promotedByHand(f, h), x.shrunk(f, n, h), x.untold(f, h, survey), x.outdone(f, h, survey), x.older(f, h, survey))
		if svc, _ := n.View.Status.Service(f.Slot); no == "" && x.s.Primary.Lease != nil {
			no = svc.Unit.Unfit // it would wait for a lease that it does not ask for
		}
		if no != "" && !n.Settings.Promotable() {
			barred = no
			continue
		}
		if no != "" {
			why = cmp.Or(why, no) // that of the one that holds most
			continue
		}
		_, up := x.says(n) // a stopped server may come up with less than it reported
		s := []int{rank(n.Member.Want == ferryman.WantActive), rank(up), rank(h.Node != f.From),
			n.Settings.FailoverPriority, rank(!n.Carried), rank(!n.Leader)}
		if slices.Compare(s, score) > 0 {
			best, score = h.Node, s
		}
		if f.By != "" {
			break // a person takes less, and then the most that there is
		}
	}
	if best != "" {
		return best, ""
	}
	return "", cmp.Or(why, barred, "none of the others answers")
}

// rank orders true before false in a score.
func rank(b bool) int {
	if b {
		return 1
	}
	return 0
}

// promotedByHand returns an objection if a replica is on a history on which it was fenced as a
// stray primary. An operator who wants its data has to name it.
func (x *situation) promotedByHand(f *ferryman.Failover, h ferryman.Held) string {
	fence := x.lastDone(h.Node, f.Slot, ferryman.OpFence)
	if h.Node == f.From || h.Node == f.To || x.s.Order(h.History) > 0 ||
		fence == nil || h.History == "" || fence.Outcome.Result.History != h.History {
		return ""
	}
	return fmt.Sprintf("%s is on history %s, which this cluster did not start", x.name(h.Node), h.History)
}

// untold says who has data and answered before it could tell which, where it takes that one to be
// sure of all that was acknowledged. It is asked again.
func (x *situation) untold(f *ferryman.Failover, h ferryman.Held, survey []ferryman.Held) (why string) {
	holders, told := x.s.Holders(), 0
	for _, o := range survey {
		svc, _ := x.v.Nodes[o.Node].Status.Service(f.Slot)
		switch {
		case !slices.Contains(holders, o.Node):
		case o.History == "" && len(o.Blockers) > 0 && svc.Instance.Initialised:
			why = x.name(o.Node) + " may hold an acknowledged write, and cannot tell yet: " + o.Blockers[0]
		case o.History != "" && o.Rank == 0 && x.s.Order(o.History) == 0 && svc.Instance.Initialised:
			// Its position does not show how much it had confirmed before it branched off.
			why = x.name(o.Node) + " may hold an acknowledged write, and is on a history that this cluster did not start"
		case !x.s.Settings(o.Node).Promotable() && x.more(holds(o), holds(h)):
		default:
			told++
		}
	}
	if f.By != "" || h.Node == f.From || told >= x.s.Required() {
		return ""
	}
	return why
}

// outdone says who holds more than one that has the newest history and has not caught up
// with where that began, or that the old primary does and runs. A person who names one takes it.
func (x *situation) outdone(f *ferryman.Failover, h ferryman.Held, survey []ferryman.Held) string {
	if from, _ := x.node(f.From); f.By == "" && x.unsent(f, h, survey) != "" && x.primaryService().Instance.Running && from.View.Reachable &&
		!x.failsToPromote(f.From) {
		return from.Name() + " runs, and holds more than " + x.name(h.Node)
	}
	if f.To != "" || x.truly(holds(h)).History == h.History {
		return ""
	}
	for _, o := range survey {
		if len(o.Blockers) == 0 && x.more(holds(o), holds(h)) {
			return fmt.Sprintf("%s has not caught up with where history %s began, and %s holds more of what came before", x.name(h.Node), h.History, x.name(o.Node))
		}
	}
	return ""
}

// unsent says what the old primary has answered to hold beyond another, in the same history.
func (x *situation) unsent(f *ferryman.Failover, h ferryman.Held, survey []ferryman.Held) string {
	for _, o := range survey {
		if o.Node == f.From && len(o.Blockers) == 0 && o.History == h.History && o.Position > h.Position {
			return fmt.Sprintf("MISSING is %d of what %s wrote, from position %d of history %s; it is set aside there when it follows",
				o.Position-h.Position, x.name(o.Node), h.Position, h.History)
		}
	}
	return ""
}

// older says who is seen to hold more than the old primary, which may have come up with
// less than it acknowledged, and has not answered: that one is asked until it does.
func (x *situation) older(f *ferryman.Failover, h ferryman.Held, survey []ferryman.Held) string {
	if h.Node != f.From || f.By != "" {
		return ""
	}
	for _, n := range x.nodes {
		in, ok := x.says(n)
		answered := slices.ContainsFunc(survey, func(o ferryman.Held) bool { return o.Node == n.ID() })
		if ok && !answered && !n.Member.Witness && !n.Member.Lost && x.more(in, ferryman.Instance{Initialised: true, History: h.History, Position: h.Position}) {
			return fmt.Sprintf("%s came up with %d of history %s, and %s is seen to hold more and has not answered yet", x.name(h.Node), h.Position, h.History, n.Name())
		}
	}
	return ""
}

// lagging returns an objection if replication is asynchronous and best lacks more than maxLagBytes.
// An operator who requests the failover accepts that.
func (x *situation) lagging(f *ferryman.Failover, survey []ferryman.Held, best ferryman.NodeID) string {
	if f.By != "" || x.s.Primary.SyncReplicas > 0 || x.s.Accepted == nil {
		return ""
	}
	var most, has uint64
	history := cmp.Or(x.s.Primary.History, x.s.Primary.Before)
	if last := x.primaryService().Instance; last.History == history && best != f.From {
		most = last.Position
	}
	for _, h := range survey {
		if h.Node == best {
			has = h.Position
		} else if h.History == history && !x.s.Settings(h.Node).Promotable() {
			most = max(most, h.Position)
		}
	}
	if limit := x.maxLag(); most > has && most-has > uint64(limit) {
		return fmt.Sprintf("%s lacks %d of what %s had when it was seen last, and maxLagBytes is %s",
			x.name(best), most-has, x.name(f.From), limit)
	}
	return ""
}

// unheard are the members that may hold something and did not say.
func (x *situation) unheard(survey []ferryman.Held) (out []string) {
	for _, id := range x.s.Holders() {
		if !slices.ContainsFunc(survey, func(h ferryman.Held) bool { return h.Node == id }) {
			n, _ := x.node(id)
			out = append(out, x.name(id)+" has not said"+colon(why(n)))
		}
	}
	return out
}

func why(n upgrade.Node) string {
	if n.Down != "" {
		return n.Down
	}
	return "it has not answered yet"
}

// ill says why no copy of the data may be given up now: the primary is lost, and
// what it acknowledged may be on any of the others; or all that there is may be,
// where it does not answer or came up without its data.
func (x *situation) ill() string {
	primary, reachable := x.primaryService().Instance, x.v.Nodes[x.s.Primary.Node].Reachable
	switch {
	case x.s.Primary.Epoch == 0:
	case !reachable || !primary.Initialised: // of one that is down it is what was known before
		return "the primary " + x.name(x.s.Primary.Node) + " is not there, and all that is left of its data may be"
	case x.s.Primary.SyncReplicas > 0 && !(primary.Running && primary.Writable):
		return "the primary " + x.name(x.s.Primary.Node) + " does not accept writes, and what it acknowledged may be there only"
	}
	return ""
}

// needed says why the database of a node that leaves is not stopped yet: there are
// others to follow the primary, and none of them does, so that this is its only copy.
func (x *situation) needed(n upgrade.Node) string {
	if !x.single || x.s.Primary.Epoch == 0 || n.Primary || !running(n) {
		return ""
	}
	waits := ""
	for _, o := range x.serve {
		s, ok := o.View.Status.Service(x.s.Primary.Slot)
		switch {
		case o.Primary:
		case ok && o.View.Reachable && s.Instance.Streaming && upgrade.Follows(s, x.primaryService(), x.s.Primary):
			return ""
		case waits == "":
			waits = "no other follows the primary " + x.name(x.s.Primary.Node) + " yet; " + o.Name() + colon(o.Down)
		}
	}
	return waits
}

// holdsMore says why a member whose database is down may still not be given up:
// it may hold acknowledged writes that too few of those who stay hold as well.
// Not so once they have all that the primary had when it no longer sent n anything.
func (x *situation) holdsMore(n upgrade.Node) string {
	stay := 0
	for _, o := range x.serve {
		if o.ID() != n.ID() && !o.Primary && x.isSynchronous(o) {
			stay++
		}
	}
	need := min(x.s.Primary.SyncReplicas, stay)
	if need == 0 {
		return ""
	}
	for _, svc := range n.Member.Services {
		if slices.Contains(x.primaryService().Instance.Replicas, svc.Address) {
			return "its database still follows the primary"
		}
	}
	if all := x.holdAll(n.ID()); all < need {
		return fmt.Sprintf("it may hold acknowledged writes that too few others hold; %d of those who stay must have caught up with the primary, and %d have", need, all)
	}
	return ""
}

// holdAll counts those who stay, n aside, and hold all that the primary does.
func (x *situation) holdAll(n ferryman.NodeID) (all int) {
	primary := x.primaryService().Instance
	if primary.History != x.s.Primary.History || primary.Unobservable != "" { // its position is only a lower bound
		return 0
	}
	for _, o := range x.serve {
		if s, ok := o.View.Status.Service(x.s.Primary.Slot); ok && o.ID() != n && !o.Primary && o.View.Reachable && s.Instance.Streaming &&
			x.isSynchronous(o) && s.Instance.History == primary.History && s.Instance.Position >= primary.Position {
			all++
		}
	}
	return all
}
