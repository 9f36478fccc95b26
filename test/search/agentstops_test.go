package search

import (
	"strconv"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/state"
	"ferryman/model"
)

// Announced stops of agents, as by `systemctl stop ferryman`, excuse nothing.
var (
	agentStops    = onEachNode("the agent on %s is told to stop", 0, (*cluster).announceStop)
	allAgentsStop = []event{{"all agents are told to stop", 0, func(c *cluster) bool {
		return c.announceStop(1) && c.announceStop(2) && c.announceStop(3)
	}}}
)

// stopTimeout is how long a stopping agent waits for the leader.
const stopTimeout = 10 * time.Second

func (c *cluster) announceStop(n int) bool {
	h := &c.hosts[n]
	if c.view.Self == "" || h.agentDown || !h.exitsBy.IsZero() {
		return false
	}
	h.exitsBy, c.stopAnnounced = c.now.Add(stopTimeout), true
	return c.commit(state.Command{Request: &model.Request{Kind: model.RequestMaintain, Node: string(names[n]),
		By: string(names[n]), For: model.Duration(3 * time.Minute), BootID: strconv.Itoa(h.boots)}}) == nil
}

// exitStoppingAgent ends one agent that need not wait any longer, and reports whether it did.
func (c *cluster) exitStoppingAgent() bool {
	for _, n := range c.nodes {
		h := &c.hosts[n]
		if h.exitsBy.IsZero() || c.view.Self != "" && c.now.Before(h.exitsBy) && !c.isRelieved(n) {
			continue
		}
		c.log(minor, "the agent on "+string(names[n])+" exits")
		if h.exitsBy = (time.Time{}); !h.agentDown {
			h.agentDown, h.returns = true, c.now.Add(30*time.Second)
		}
		c.elect()
		p := c.primary()
		switch unattended := c.view.Self == "" || c.hosts[p.node].agentDown; {
		case c.excuses != 0 || c.state.Unmanaged != nil || !unattended:
		case !p.writable:
			c.fail("stopped agents leave no writable primary", "%s exits last", names[n])
		case c.byDefault && p.sync.Replicas > 0:
			c.fail("stopped agents leave commits that depend on a replica", "%s exits last", names[n])
		}
		return true
	}
	return false
}

// isRelieved repeats the rule by which a stopping agent exits.
func (c *cluster) isRelieved(n int) bool {
	if c.format >= model.FormatSuspension {
		return c.state.Members[names[n]].IsStopAcknowledged()
	}
	return plan.WhyAgentNeeded(model.Report{State: c.state, View: c.view, Time: c.now}, names[n]) == ""
}
