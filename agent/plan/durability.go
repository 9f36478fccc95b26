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
			if svc.Slot == x.s.Primary.Slot {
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
		to.Replicas = primary.Instance.SyncReplicas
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
		if ok && !n.Primary && slices.Contains(primary.Replicas, s.Address) && (s.Instance.Streaming || !n.View.Reachable) && x.silent(n) < x.ttl().Std() {
			there++
		}
	}
	return there
}
