package plan

import (
	"slices"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// This file has the rules for per-node settings that restrict or rank promotion.

// catchUpPair returns the most advanced replica and the best candidate, if a synchronous failover
// has its quorum and is blocked only because that replica is never promoted.
func (x *situation) catchUpPair(f *ferryman.Failover, survey []ferryman.Held) (source, target upgrade.Node, ok bool) {
	if x.s.Required() == 0 || x.answeredHolders(survey) < x.s.Required() {
		return source, target, false
	}
	var newest *ferryman.Held
	for _, h := range survey {
		n, _ := x.node(h.Node)
		in, running := x.says(n)
		switch {
		case h.Node == f.From || !running || h.Rank == 0 || len(h.Blockers) > 0:
		case n.Settings.Promotable():
			if !in.Diverged && n.Member.Want != ferryman.WantMaintenance {
				return source, n, newest != nil && x.more(holds(*newest), holds(h))
			}
		case newest == nil && slices.Contains(x.s.Holders(), h.Node):
			source, newest = n, &h
		}
	}
	return source, target, false
}

// answeredHolders counts the answers in a survey that are from the synchronous set.
func (x *situation) answeredHolders(survey []ferryman.Held) (count int) {
	holders := x.s.Holders()
	for _, h := range survey {
		if slices.Contains(holders, h.Node) {
			count++
		}
	}
	return count
}

// catchUp has a failover's candidate replicate from a replica that is ahead and is never promoted.
// The survey then asks the candidate again. It reports whether that is in progress; after repeated
// attempts it keeps trying and reports false, so that the operator is asked.
func (x *situation) catchUp(p *proposal, f *ferryman.Failover, survey []ferryman.Held) bool {
	source, target, ok := x.catchUpPair(f, survey)
	if !ok {
		return false
	}
	p.wait("catching-up", target.ID(), "%s is fetching the last writes from %s, which is ahead and is never promoted",
		target.Name(), source.Name())
	tried := x.tried(target.ID(), f.Slot, ferryman.OpFollow, f.Survey)
	if last := newest(tried); last == nil || x.now.Sub(last.Outcome.Ended) >= backoff(len(tried)) {
		svc, _ := source.View.Status.Service(f.Slot)
		x.again(p, ferryman.Step{Op: ferryman.OpFollow, Node: target.ID(), Service: f.Slot,
			Deadline: ferryman.Duration(time.Minute),
			Args:     ferryman.Args{Engine: x.engine, From: svc.Address, Epoch: x.s.Primary.Epoch}}, f.Survey)
	}
	return len(tried) <= attempts
}

// awaitsHigherPriority reports whether a running node that outranks best has yet to answer.
func (x *situation) awaitsHigherPriority(best ferryman.NodeID, survey []ferryman.Held) bool {
	return slices.ContainsFunc(x.serve, func(n upgrade.Node) bool {
		_, running := x.says(n)
		return running && !n.Primary && n.Settings.Promotable() &&
			n.Settings.FailoverPriority > x.s.Settings(best).FailoverPriority &&
			!slices.ContainsFunc(survey, func(h ferryman.Held) bool { return h.Node == n.ID() })
	})
}

// mayPassOver reports whether next may become writable although n, which is never promoted, is
// ahead.
func (x *situation) mayPassOver(n upgrade.Node, next ferryman.Instance) bool {
	in, _ := x.says(n)
	switch {
	case n.Settings.Promotable() || !next.Initialised:
		return false
	case x.s.Primary.SyncReplicas > 0:
		return !slices.Contains(x.s.Holders(), n.ID())
	}
	return in.Position <= next.Position+uint64(x.maxLag())
}

func (x *situation) maxLag() ferryman.Bytes {
	return x.s.Accepted.Document.WithDefaults().Database.Failover.MaxLagBytes
}

// mayBootstrap reports whether the first database may be created on n, which makes n the primary.
func (x *situation) mayBootstrap(p *proposal, n upgrade.Node) bool {
	if !n.Settings.Promotable() {
		p.wait("no-primary", n.ID(), "%s is never promoted, and waits for another node to create the database", n.Name())
		return false
	}
	return !slices.ContainsFunc(x.serve, func(o upgrade.Node) bool {
		return o.Settings.Promotable() && o.Settings.FailoverPriority > n.Settings.FailoverPriority &&
			o.View.Reachable && o.Suffrage != "" && o.Member.Want == ferryman.WantActive && running(o)
	})
}

// passedOver describes the data that a replica which is never promoted has beyond next, or is "".
func (x *situation) passedOver(next ferryman.Held, survey []ferryman.Held) string {
	for _, h := range survey {
		if !x.s.Settings(h.Node).Promotable() && x.more(holds(h), holds(next)) {
			return "writes are MISSING that reached only " + x.name(h.Node) + " (never promoted)"
		}
	}
	return ""
}
