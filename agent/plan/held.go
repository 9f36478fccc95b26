package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// hearFor is how long the primary that came up waits for what others hold that are
// expected to say it in a moment, and how long after a try it is compared anew.
const hearFor = 5 * time.Second

// more tells whether a holds more than b of what this cluster's primaries wrote.
// Positions compare within one history; of two histories the newer one counts. What
// is of a history that nobody recorded never counts as more: it may be anyone's.
// Where b is, which may have begun it a moment ago, the positions have to tell.
func (x *situation) more(a, b ferryman.Instance) bool {
	a, b = x.truly(a), x.truly(b)
	newer, older := x.s.Order(a.History), x.s.Order(b.History)
	switch {
	case !a.Initialised || !b.Initialised:
		return a.Initialised && !b.Initialised
	case a.History == b.History || newer > 0 && older == 0:
		return a.Position > b.Position
	}
	return newer > older
}

// truly gives who has not got to where its history began the one that this went on from:
// a replica takes on the history of its primary before it has caught up.
func (x *situation) truly(in ferryman.Instance) ferryman.Instance {
	for _, st := range x.s.Ledger {
		if st.Op != ferryman.OpPromote || !st.Outcome.Done() || st.Outcome.Result.History != in.History {
			continue
		}
		if in.Position < st.Outcome.Result.Position {
			in.History = cmp.Or(st.Args.History, x.s.Preceding(in.History), in.History)
		}
		break // later promotions only resumed this history after a restart
	}
	return in
}

// says tells that a node's instance can be asked now what it holds.
func (x *situation) says(n upgrade.Node) (ferryman.Instance, bool) {
	svc, ok := n.View.Status.Service(x.s.Primary.Slot)
	return svc.Instance, ok && n.View.Reachable && svc.Instance.Running && !unready(svc.Instance)
}

// unready tells that an instance still loads or copies what it is to hold.
func unready(in ferryman.Instance) bool { return in.Work != nil && in.History == "" }

// stillFor is how long what an instance works at may stand still until it counts as
// one that does not work.
const stillFor = 30 * time.Second

// works tells that something moves on a node whose length grows with the data.
func (x *situation) works(n upgrade.Node) bool {
	for _, s := range n.View.Status.Services {
		if s.Instance.Work != nil && n.View.Reachable && x.now.Sub(n.View.Moved) < stillFor {
			return true
		}
	}
	return false
}

// spared names a member that has all that the primary was seen to have written, so
// that nothing is lost by not waiting for that one.
func (x *situation) spared() string {
	w := x.v.Written
	for _, n := range x.nodes {
		if in, ok := x.says(n); ok && !n.Primary && w.Epoch == x.s.Primary.Epoch && in.History == w.History && in.Position >= w.Position &&
			n.Member.Want == ferryman.WantActive && in.Refuses == "" && n.Settings.Promotable() {
			return n.Name()
		}
	}
	return ""
}

// expected names a member that has not said what it holds and is likely to in a
// moment: a host that comes back with the others, or a database that starts.
func (x *situation) expected() string {
	for _, n := range x.nodes {
		if _, ok := x.says(n); ok || n.Primary || n.Member.Witness || n.Member.Lost || len(n.Member.Services) == 0 {
			continue
		}
		quiet := x.silent(n)
		if n.View.Reachable {
			quiet = x.since(later(n.View.DownSince, n.Member.Joined))
		}
		if quiet < hearFor {
			return n.Name()
		}
	}
	return ""
}

// own is the recorded primary's instance with all that it is known to hold: what it proved in a
// step may be newer than how it was seen last.
func (x *situation) own() ferryman.Instance {
	in := x.primaryService().Instance
	in.Position = x.reached(x.s.Primary.Node, in)
	return in
}

// fullest returns the most advanced member, if it is ahead of the primary. That is a member which
// is never promoted only if its data cannot be done without.
func (x *situation) fullest() (best upgrade.Node, found bool) {
	most := x.own()
	// The failover that chose the primary has already judged the nodes that it passed over.
	judged := x.s.Primary.History == "" && !x.restartedSinceChosen()
	for _, promotable := range []bool{true, false} {
		for _, n := range x.nodes {
			in, ok := x.says(n)
			switch {
			case !ok || n.Primary || n.Member.Witness || n.Member.Lost || n.Settings.Promotable() != promotable:
			case judged && (!promotable || x.failsToPromote(n.ID())), x.mayPassOver(n, most):
			case x.more(in, most),
				found && promotable && in.History == most.History && in.Position == most.Position && preferred(n, best):
				best, most, found = n, in, true
			}
		}
	}
	return best, found
}

// restartedSinceChosen reports whether the primary was started during its epoch. It may then have
// less than when it was chosen.
func (x *situation) restartedSinceChosen() bool {
	start := x.lastDone(x.s.Primary.Node, x.s.Primary.Slot, ferryman.OpStart)
	return start != nil && start.Outcome.Ended.After(x.s.Primary.Since)
}

// startingAhead names a member that is starting and is known, from its disk or its last fence, to
// be ahead of the restarted primary. It returns "" if there is none.
func (x *situation) startingAhead() string {
	if !x.restartedSinceChosen() {
		return ""
	}
	for _, n := range x.serve {
		svc, _ := n.View.Status.Service(x.s.Primary.Slot)
		in, up := x.says(n)
		if up || n.Primary || !n.View.Reachable || !svc.Traits.TellsDown || !n.Settings.Promotable() ||
			x.since(later(n.View.DownSince, n.View.Moved)) >= stillFor {
			continue
		}
		if fence := x.lastDone(n.ID(), svc.Slot, ferryman.OpFence); fence != nil && in.History == "" {
			in.History, in.Position = fence.Outcome.Result.History, fence.Outcome.Result.Position
		}
		if in.History != "" && x.more(in, x.own()) {
			return n.Name()
		}
	}
	return ""
}

// preferred reports whether a is a better primary than the equally advanced b.
func preferred(a, b upgrade.Node) bool {
	score := func(n upgrade.Node) []int {
		unfit := slices.ContainsFunc(n.View.Status.Services, func(s ferryman.ServiceStatus) bool {
			return s.Instance.Refuses != "" || s.Unit.Unfit != ""
		})
		return []int{rank(n.Member.Want == ferryman.WantActive), rank(!unfit),
			n.Settings.FailoverPriority, rank(!n.Leader)}
	}
	return slices.Compare(score(a), score(b)) > 0
}

// yields hands the epoch of a primary that came up with less than another holds to
// that one. Both answer and neither accepts writes, so that nothing is in doubt: a
// switchover proves it. True when nothing else is to be done with the primary.
func (x *situation) yields(p *proposal, n upgrade.Node) bool {
	// Who was chosen under this leader, and has had no writes yet, was compared when
	// it was chosen: to wait for the host that was lost would only cost writes.
	chosen := x.s.Primary.History == "" && x.s.Primary.Since.After(x.v.Since)
	// Nor can anybody hold more than one that was fenced and ran on ever since.
	in := x.primaryService().Instance
	ran := in.Fenced && in.Role == ferryman.RolePrimary
	if name := x.expected(); name != "" && !chosen && !ran {
		p.wait("comparing", n.ID(), "the primary %s has come up and accepts writes when %s has said what it holds, or for %s has not", n.Name(), name, hearFor)
		return true
	}
	to, found := x.fullest()
	if !found {
		name := x.startingAhead()
		if name != "" {
			p.wait("comparing", n.ID(), "the primary %s restarted with less data than %s, which is still starting", n.Name(), name)
		}
		return name != ""
	}
	own, _ := x.says(n)
	other, _ := x.says(to)
	why := fmt.Sprintf("%s came up with %s, and %s holds %s", n.Name(), holding(own), to.Name(), holding(other))
	take := fmt.Sprintf("`ferryman failover %s --primary-is-dead` has it take the place", to.Name())
	need, heard := x.s.Required(), 0
	for _, id := range x.s.Holders() {
		if o, ok := x.node(id); ok {
			if in, ok := x.says(o); ok && (in.Unobservable == "" || in.History != "") {
				heard++
			}
		}
	}
	leaves := to.Member.Want == ferryman.WantLeaving // then it is the primary until the others have what it holds
	switch {
	case x.gaining(n.ID()): // a fence would run after that step, too late to save anything
		p.wait("step", n.ID(), "%s, but %s is already being made writable", why, n.Name())
	case !to.Settings.Promotable():
		p.wait("primary-behind", n.ID(), "%s, but is never promoted; change its nodeSettings, or %s", why, take)
	case to.Member.Want == ferryman.WantMaintenance, leaves && x.s.Format < ferryman.FormatKeys:
		p.wait("primary-behind", n.ID(), "%s, which is wanted %s; end that, or %s", why, to.Member.Want, take)
	case heard < need:
		p.wait("primary-behind", n.ID(), "%s; others may hold more that was acknowledged: %d of the members have said what they hold, and %d must; bring them back, or %s", why, heard, need, take)
	case x.triedLately(n.ID()) || x.triedLately(to.ID()):
		p.wait("primary-behind", n.ID(), "%s, which could not take its place a moment ago; that is tried again", why)
	default:
		p.move(ferryman.Transition{Kind: ferryman.MoveBeginSwitchover, Node: to.ID(), By: why, Lost: leaves})
	}
	return true
}

// ahead tells that a node may take the place of the primary that came up although it
// does not stream from it: it holds more.
func (x *situation) ahead(n upgrade.Node) bool {
	own := x.own()
	in, ok := x.says(n)
	tells := own.Running || x.primaryService().Traits.TellsDown && own.History != "" // its fence may have stopped it
	return ok && tells && !own.Writable && x.more(in, own)
}

// better says that somebody else holds more than the primary did when it was fenced: it
// had come up with less than it wrote, and who holds most is to take its place.
func (x *situation) better(sw *ferryman.Switchover, fenced ferryman.Result) string {
	own := ferryman.Instance{Initialised: true, History: fenced.History, Position: fenced.Position}
	to, _ := x.node(sw.To)
	next, _ := x.says(to)
	for _, n := range x.nodes {
		if in, ok := x.says(n); ok && n.ID() != sw.From && n.ID() != sw.To && x.more(in, own) && x.more(in, next) && !x.mayPassOver(n, next) {
			return fmt.Sprintf("%s holds %s, and %s was fenced with %s", n.Name(), holding(in), x.name(sw.From), holding(own))
		}
	}
	return ""
}

// lacks says what the primary was seen to have written and the next one does not
// hold, since when, and what becomes of it; empty when nothing is known to be missing.
func (x *situation) lacks(history string, position uint64) string {
	w, from := x.v.Written, x.name(x.s.Primary.Node)
	if w.Epoch == 0 || w.Epoch != x.s.Primary.Epoch || w.History == history && w.Position <= position {
		return ""
	}
	what := fmt.Sprintf("what %s wrote in history %s, up to position %d", from, w.History, w.Position)
	if w.History == history {
		what = fmt.Sprintf("%d of what %s wrote, from position %d of history %s", w.Position-position, from, position, history)
	}
	return fmt.Sprintf("MISSING is %s, as seen at %s; what %s still holds of it is set aside there when it follows", what, w.At.UTC().Format("15:04:05 MST"), from)
}

// unseen says that the next one may lack what the primary wrote last, where this leader
// never saw it write: it began to lead when the primary was lost. Not so where who has
// answered shows that nothing is missing: the primary itself, or as many as hold between
// them all that was acknowledged.
func (x *situation) unseen(next ferryman.Held, survey []ferryman.Held) string {
	if x.v.Written.Epoch == x.s.Primary.Epoch {
		return ""
	}
	heard, most, proven := x.answeredHolders(survey), true, false
	for _, h := range survey {
		most = most && !x.more(holds(h), holds(next))
		if h.Node == x.s.Primary.Node && !x.more(holds(next), holds(h)) {
			proven = true
		}
	}
	if need := x.s.Required(); most && (proven || need > 0 && heard >= need) {
		return ""
	}
	return x.mayLack()
}

func (x *situation) mayLack() string {
	return fmt.Sprintf("what %s wrote last may be MISSING: how much, and since when, is not known, as this leader began at %s and never saw it write", x.name(x.s.Primary.Node), clock(x.v.Since))
}

func holding(in ferryman.Instance) string {
	if !in.Initialised {
		return "no data"
	}
	return fmt.Sprintf("%d of history %s", in.Position, in.History)
}

// triedLately tells that a fence or a proof of a switchover failed there just now.
func (x *situation) triedLately(id ferryman.NodeID) bool {
	for _, st := range x.s.Ledger {
		if st.Rule == ferryman.RulePrimary && st.Node == id && !st.Open() && !st.Outcome.Done() && x.now.Sub(st.Outcome.Ended) < hearFor {
			return true
		}
	}
	return false
}
