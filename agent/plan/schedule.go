package plan

import (
	"fmt"
	"slices"

	"ferryman"
	"ferryman/upgrade"
)

// scheduledSwitchover begins the scheduled switchover when it is due. It drops one that is
// overdue, because an interruption outside the chosen time is worse than none.
func scheduledSwitchover(x *situation) (p proposal) {
	scheduled := x.s.Scheduled
	if scheduled == nil || x.now.Before(scheduled.At) {
		return p
	}
	drop := func(format string, args ...any) {
		p.move(ferryman.Transition{Kind: ferryman.MoveDropSchedule, Reason: fmt.Sprintf(format, args...)})
	}
	switch to, obstacle := x.switchoverCandidate(scheduled.To); {
	case x.s.Primary.Node != scheduled.From:
		drop("%s is no longer the primary", x.name(scheduled.From))
	case x.now.Sub(scheduled.At) > ferryman.ScheduleGrace:
		drop("it could not begin within %s%s", ferryman.ScheduleGrace, colon(obstacle))
	case obstacle != "":
		p.wait("schedule", scheduled.To, "the scheduled switchover is waiting: %s", obstacle)
	default:
		p.move(ferryman.Transition{Kind: ferryman.MoveRunSchedule, Node: to})
	}
	return p
}

// switchoverCandidate returns the node to switch over to, or why there is none now. If named is
// set, only that node is considered.
func (x *situation) switchoverCandidate(named ferryman.NodeID) (ferryman.NodeID, string) {
	primary := x.primaryService()
	_, member := x.s.Members[named]
	switch {
	case x.changing() != "":
		return "", "a " + x.changing() + " is in progress"
	case !x.v.Nodes[x.s.Primary.Node].Reachable || !primary.Instance.Writable:
		return "", "the primary is unreachable or not accepting writes"
	case named != "" && !member:
		return "", "the candidate has left the cluster"
	}
	nodes := slices.DeleteFunc(slices.Clone(x.nodes), func(n upgrade.Node) bool {
		return named != "" && n.ID() != named
	})
	for i, n := range nodes {
		if r, ok := x.s.NodeRequests[n.ID()]; ok {
			nodes[i].Down = "its " + r.Command() + " is pending"
		}
	}
	to, why, ok := upgrade.Successor(nodes, x.s.Primary, primary, primary.Selected)
	if !ok {
		return "", why
	}
	return to.ID(), ""
}
