package plan

import (
	"fmt"

	"ferryman"
	"ferryman/agent/plan/internal/facts"
	"ferryman/upgrade"
)

// runScheduledSwitchover begins the scheduled switchover when it is due. It drops one that is
// overdue, because an interruption outside the chosen time is worse than none.
func runScheduledSwitchover(c *facts.Cluster, p *proposal) {
	scheduled := c.State.Scheduled
	if scheduled == nil || c.Now.Before(scheduled.At) {
		return
	}
	drop := func(format string, args ...any) {
		p.move(ferryman.Transition{Kind: ferryman.MoveDropSchedule, Reason: fmt.Sprintf(format, args...)})
	}
	switch to, obstacle := c.SwitchoverCandidate(scheduled.To); {
	case c.State.Primary.Node != scheduled.From:
		drop("%s is no longer the primary", c.Name(scheduled.From))
	case c.Now.Sub(scheduled.At) > ferryman.ScheduleGrace:
		drop("it could not begin within %s%s", ferryman.ScheduleGrace, upgrade.Detail(obstacle))
	case obstacle != "":
		p.wait("schedule", scheduled.To, "the scheduled switchover is waiting: %s", obstacle)
	default:
		p.move(ferryman.Transition{Kind: ferryman.MoveRunSchedule, Node: to})
	}
}
