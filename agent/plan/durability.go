package plan

import (
	"slices"
	"time"

	"ferryman"
	"ferryman/upgrade"
)

// sync has an instance acknowledge a write once as many replicas hold it; nil where the document
// leaves that to the database's parameters. Who leaves counts no more, so that nothing is on its
// disk alone when it has left.
func (x *situation) sync(replicas func(ferryman.Database) int) *ferryman.Sync {
	if !x.single || x.s.Accepted == nil || x.s.Accepted.Document.Database.Durability == "" {
		return nil
	}
	to := &ferryman.Sync{Replicas: replicas(x.s.Accepted.Document.Database)}
	for _, n := range x.serve {
		for _, svc := range n.Member.Services {
			if svc.Slot == x.s.Primary.Slot && (n.Primary || n.Settings.Synchronous()) {
				to.Of = append(to.Of, svc.Address)
			}
		}
	}
	slices.Sort(to.Of)
	return to
}

// stays is what other parameters leave as it is.
func (x *situation) stays(st ferryman.Step) *ferryman.Sync {
	to := x.sync(ferryman.Database.Guarantees)
	if primary := x.primaryService(); to != nil && st.Node == x.s.Primary.Node && st.Service == x.s.Primary.Slot {
		if !primary.Traits.Can(ferryman.OpSync) {
			return nil
		}
		if primary.Instance.Unobservable == "" {
			to.Replicas = primary.Instance.SyncReplicas
		}
	}
	return to
}

// durable has the primary wait for as many replicas as the document wants. Where it prefers writes
// to go on, those that are not there are not waited for, and count again once they hold all.
func durable(x *situation, p *proposal) {
	n, ok := x.node(x.s.Primary.Node)
	svc := x.primaryService()
	if !ok || x.s.Accepted == nil || !n.View.Reachable || !svc.Instance.Writable || x.gaining(n.ID()) {
		return
	}
	db := x.s.Accepted.Document.Database
	now, wanted, there := svc.Instance.SyncReplicas, db.Confirms(), x.confirm()
	to := x.sync(ferryman.Database.Confirms)
	switch {
	case to == nil:
		return
	case !svc.Traits.Can(ferryman.OpSync):
		p.wait("durability", n.ID(), "the document has durability %s, and %s cannot wait for replicas: leave it out, or write local", db.Durability, x.engine)
		return
	case svc.Instance.Unobservable != "":
		x.lowerUnobserved(p, n, to)
		return
	case db.Durability == ferryman.DurabilityPreferred:
		to.Replicas = min(wanted, there, max(now, x.holdAll("")))
	}
	if now != to.Replicas || now > 0 && svc.Instance.SyncOf != nil && !slices.Equal(svc.Instance.SyncOf, to.Of) {
		x.again(p, ferryman.Step{Op: ferryman.OpSync, Node: n.ID(), Service: svc.Slot, Deadline: ferryman.Duration(time.Minute), Args: ferryman.Args{Sync: to}}, 0)
	}
	switch {
	case now < wanted:
		p.wait("unprotected-writes", n.ID(), "%s acknowledges writes that are on %d replicas and not on %d%s: if it is lost, so may be the last of them", n.Name(), now, wanted, x.sinceSync(n))
	case there < wanted && db.Durability == ferryman.DurabilityRequired:
		p.wait("writes-wait", n.ID(), "writes on %s wait: durability is required, and %d of the %d replicas are there that have to hold each", n.Name(), there, wanted)
	}
}

// lowerUnobserved keeps an unobservable primary from waiting for more replicas than it must. Its
// own report is incomplete, so its setting is taken from the step history, and is never raised.
func (x *situation) lowerUnobserved(p *proposal, n upgrade.Node, to *ferryman.Sync) {
	primary := x.s.Primary
	if x.s.Accepted.Document.Database.Durability == ferryman.DurabilityPreferred {
		to.Replicas = min(to.Replicas, x.confirm())
	}
	current := primary.SyncReplicas
	if last := x.lastDone(n.ID(), primary.Slot, ferryman.OpSync); last != nil && last.Args.Sync != nil {
		current = max(current, last.Args.Sync.Replicas)
	}
	// A step lowers the committed count even if it then fails.
	if to.Replicas < current || x.failedLast(n.ID(), primary.Slot, ferryman.OpSync) && to.Replicas == current {
		x.again(p, ferryman.Step{Op: ferryman.OpSync, Node: n.ID(), Service: primary.Slot,
			Deadline: ferryman.Duration(time.Minute), Args: ferryman.Args{Sync: to}}, 0)
	}
}

// sinceSync says since when the primary waits for as many replicas as it does.
func (x *situation) sinceSync(n upgrade.Node) string {
	last := x.lastClosed(n.ID(), x.s.Primary.Slot, ferryman.OpSync, 0)
	if last == nil || !last.Outcome.Done() {
		return ""
	}
	return ", since " + clock(last.Outcome.Ended)
}

// confirm counts the replicas that can confirm what the primary writes. One whose agent alone went
// silent still can; a host that did is not seen on the connection for long.
func (x *situation) confirm() (there int) {
	primary := x.primaryService().Instance
	for _, n := range x.serve {
		s, ok := n.View.Status.Service(x.s.Primary.Slot)
		streaming := s.Instance.Streaming || !n.View.Reachable || s.Instance.Unobservable != ""
		connected := slices.Contains(primary.Replicas, s.Address) || primary.Unobservable != "" && s.Instance.Healthy
		if ok && !n.Primary && n.Settings.Synchronous() && connected && streaming && x.silent(n) < x.ttl().Std() {
			there++
		}
	}
	return there
}

// isSynchronous reports whether a replica's copy of a write counts toward durability: the replica
// is in the committed synchronous set, and is not about to leave it.
func (x *situation) isSynchronous(n upgrade.Node) bool {
	if x.s.Primary.SyncReplicas > 0 && slices.Contains(x.s.Asynchronous, n.ID()) {
		return false
	}
	return n.Settings.Synchronous() || x.s.Accepted.Document.Database.Durability == ""
}

// commitSyncSet keeps State.Asynchronous in line with the replicas that the primary waits for. A
// member is left out only once enough others have every write that it may have confirmed.
func commitSyncSet(x *situation, p *proposal) {
	primary, in := x.s.Primary, x.primaryService().Instance
	if !x.primaryIsHealthy() || in.SyncReplicas == 0 || x.s.Format < ferryman.FormatControls {
		return
	}
	managed := x.s.Accepted != nil && x.s.Accepted.Document.Database.Durability != "" && in.SyncOf != nil
	var excluded []ferryman.NodeID
	for _, n := range x.nodes {
		if n.Primary || n.Settings.Synchronous() || n.Member.Witness {
			continue
		}
		counted := slices.ContainsFunc(n.Member.Services, func(s ferryman.Service) bool {
			return slices.Contains(in.SyncOf, s.Address) || slices.Contains(in.SyncOf, "*")
		})
		switch {
		case !managed:
			p.wait("durability", n.ID(), "%s may act as a synchronous replica despite its nodeSettings: "+
				"the synchronous set is managed only with database.durability", n.Name())
		case !counted && (slices.Contains(x.s.Asynchronous, n.ID()) || x.holdAll("") >= in.SyncReplicas):
			excluded = append(excluded, n.ID())
		}
	}
	if in.SyncReplicas == primary.SyncReplicas && !slices.Equal(excluded, x.s.Asynchronous) {
		p.move(ferryman.Transition{Kind: ferryman.MoveSyncReplicas, Node: primary.Node, Epoch: primary.Epoch,
			SyncReplicas: primary.SyncReplicas, Asynchronous: excluded})
	}
}
