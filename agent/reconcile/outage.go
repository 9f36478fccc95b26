package reconcile

import (
	"cmp"
	"slices"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/agent/state/ancestry"
	"ferryman/model"
)

// recordOutageAfter is how long a write outage must last before it is recorded in the Raft log. A
// normal switchover finishes sooner, and so is not prolonged by an extra commit.
const recordOutageAfter = 2 * time.Second

// firstWritesWithin is the time after the choice of the first primary in which an outage is taken
// for the rest of the bootstrap.
const firstWritesWithin = 5 * time.Second

// longestElection is how long a cluster with a quorum can be without a leader.
const longestElection = 10 * time.Second

// outageTracker remembers since when clients have been unable to write.
type outageTracker struct {
	last model.Writes
	// sawWrites reports that this leader saw writes work, and so saw any later outage begin.
	sawWrites bool
	// noQuorum reports that the current outage began long before there was a leader.
	noQuorum bool
	// forming reports that the cluster has not had its first writes, so that it has no downtime.
	forming bool
	// periods are the current outage and the finished ones that are not committed yet. They are
	// valid once counting is set.
	periods  []model.Outage
	counting bool
}

// observe returns the availability of writes, with the time at which an outage began.
func (o *outageTracker) observe(s model.State, v model.View, now time.Time) model.Writes {
	w := assess.Writes(model.Report{Time: now, State: s, View: v})
	switch {
	case w.Status == model.WritesAvailable:
		o.sawWrites = true
	case (o.last.Code == "no-primary" || o.last.Code == model.CodeStandby) && s.Primary.Epoch > 0:
		w.Since = now // the bootstrap does not count as an outage
	case w.Status == o.last.Status:
		w.Since, w.OrEarlier = o.last.Since, o.last.OrEarlier
	case s.Outage != nil && s.Outage.Status == w.Status: // AssessWrites used the recorded time
	case w.Since.IsZero():
		w.Since, w.OrEarlier = now, !o.sawWrites || o.last.Status == model.WritesUnknown
	default:
		w.OrEarlier = !o.sawWrites
	}
	o.forming = w.Status != model.WritesAvailable && (o.forming || isForming(s, v))
	// A switchover's steps have more exact times.
	if w.Status == model.WritesUnavailable && w.OrEarlier && !o.sawWrites && !o.forming && s.Switchover == nil {
		if at := writesLastSeen(s, v); !at.IsZero() && at.Before(w.Since) {
			if at.Before(s.Primary.Since) { // until then, another primary was serving or known to be down
				at = s.Primary.Since
			}
			w.Since, w.OrEarlier, o.noQuorum = at, false, v.Since.Sub(at) > longestElection
		}
	}
	if o.noQuorum = o.noQuorum && w.Status == model.WritesUnavailable; o.noQuorum {
		w.Reason = "the agents had no quorum, as when hosts are down; afterwards, " + w.Reason
	}
	o.last = w
	return w
}

// isForming reports whether the cluster is not meant to accept writes yet.
func isForming(s model.State, v model.View) bool {
	for _, n := range v.Nodes {
		for _, svc := range n.Status.Services {
			if svc.Traits.Primaries == 1 && s.Primary.Epoch == 0 {
				return true
			}
		}
	}
	_, deployed := s.Complete[model.PartDatabase]
	return !deployed || s.Standby != nil || s.Topology != nil && !s.Topology.Created
}

// writesLastSeen returns when the nodes last saw writes work, or zero if they cannot tell. A node
// that has not reported may have served for longer, unless it needs a lease to do so.
func writesLastSeen(s model.State, v model.View) (latest time.Time) {
	if primary := v.Nodes[s.Primary.Node]; primary.Reachable {
		return primary.Status.WritesSeen
	}
	for id := range s.Members {
		n := v.Nodes[id]
		writable := slices.ContainsFunc(n.Status.Services, func(svc model.ServiceStatus) bool { return svc.LastKnown().Writable })
		if !n.Reachable && !s.Primary.Lease.IsEnforced() || n.Reachable && writable {
			return time.Time{}
		}
		if n.Status.WritesSeen.After(latest) {
			latest = n.Status.WritesSeen
		}
	}
	return latest
}

// finished returns the outages that have ended and are not in s yet. Call it after change. It omits
// brief periods of unknown availability, such as a restart of the primary's agent.
func (o *outageTracker) finished(s model.State, now time.Time) (ended []model.Outage) {
	if o.forming {
		o.periods = nil
		return nil
	}
	record := func(w model.Writes) {
		w.Reason = model.LastLines(w.Reason, 300)
		o.periods = assess.RecordWrites(o.periods, w, now)
	}
	until := s.OutagesUntil()
	// State.Outage outlasts a period of unavailability that was followed by an unknown status.
	if w := s.Outage; !o.counting && w != nil && (!until.After(w.Since) || s.Outages[len(s.Outages)-1].Status != w.Status) {
		record(*w)
	}
	o.counting = true
	record(o.last)
	o.periods = slices.DeleteFunc(o.periods, func(p model.Outage) bool {
		brief := p.Status == model.WritesUnknown && p.To.Sub(p.From) < recordOutageAfter
		// Leadership moves when the first replica joins, so this leader may not have seen forming.
		bootstrap := s.Primary.Epoch == 1 && p.From.Sub(s.Primary.Since) < firstWritesWithin
		return !p.To.IsZero() && (brief || bootstrap || !p.To.After(until) || !p.To.After(p.From))
	})
	return slices.DeleteFunc(slices.Clone(o.periods), func(p model.Outage) bool { return p.To.IsZero() })
}

// change returns the availability of writes if it should be committed now, or nil.
func (o *outageTracker) change(s model.State, v model.View, now time.Time) *model.Writes {
	w, recorded := o.observe(s, v, now), model.WritesAvailable
	if s.Outage != nil {
		recorded = s.Outage.Status
	}
	_, deployed := s.Complete[model.PartDatabase]
	switch {
	case !deployed || s.Standby != nil:
		return nil
	case w.Status == recorded && (s.Outage == nil || !s.Outage.OrEarlier || w.OrEarlier):
		return nil
	case w.Status == model.WritesUnknown && recorded == model.WritesUnavailable:
		return nil // an unknown status does not end the outage
	case w.Status != model.WritesAvailable && now.Sub(w.Since) < recordOutageAfter:
		return nil
	}
	return &w
}

// stalledSince returns a node's NodeView.StalledSince after a new status.
func stalledSince(
	old model.NodeView, seen statusResult, p model.Primary, head model.Written,
) time.Time {
	before, _ := old.Status.Service(p.Slot)
	svc, _ := seen.status.Service(p.Slot)
	in := svc.Instance
	behind := head.Epoch == p.Epoch && in.History == head.History && !ancestry.Reaches(in.Place(), head.Place())
	if !behind || in.Role != model.RoleReplica || in.Place() != before.Instance.Place() {
		return time.Time{}
	}
	if in.Unobservable != "" {
		return time.Time{} // its position is only a lower bound
	}
	return cmp.Or(old.StalledSince, seen.at)
}
