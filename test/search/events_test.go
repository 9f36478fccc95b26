package search

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"ferryman/model"
)

// An event comes from outside the cluster. Apply reports whether it can happen in the given state.
type event struct {
	name    string
	excuses excuse
	apply   func(*cluster) bool
}

// inject returns the state after e, or nil if e cannot happen.
func (c cluster) inject(e event) *cluster {
	c.now = c.now.Add(time.Millisecond)
	if c.excuses |= e.excuses; e.excuses != 0 {
		c.owed = 0
	}
	c.log(injected, e.name)
	if !e.apply(&c) {
		return nil
	}
	c.react()
	return &c
}

// desired is a new desired state, with a value for the parameter unless that is empty.
func desired(version, value string) event {
	e := event{name: "publish version " + version}
	if value != "" {
		e.name += " with p=" + value
	}
	e.apply = func(c *cluster) bool {
		if c.crashes(version) || value == badValue || version == c.rejected {
			c.excuses |= mayRollBack | mayHalt | mayNeedOperator | mayFailOver
		}
		if c.major {
			c.excuseMajorChange(version)
		}
		if isOneWay(version) {
			c.excuses |= mayNeedOperator | mayHalt
		} else if isOneWay(c.state.Accepted.Document.Database.Version) {
			c.excuses |= mayBlameRelease
		}
		c.publish(func(d *model.Document) {
			var parameters map[string]string
			if value != "" {
				parameters = map[string]string{parameter: value}
			}
			if d.Database.Version = version; c.roles {
				d.Database.Roles = maps.Clone(roleCounts)
				d.Database.Roles["data"] = model.RoleSpec{Count: 2, Parameters: &parameters}
			} else {
				d.Database.Parameters = parameters
			}
		})
		return c.view.Self != ""
	}
	return e
}

func publish(versions ...string) (events []event) {
	for _, v := range versions {
		events = append(events, desired(v, ""))
	}
	return events
}

// commands are operator commands, without the leading "ferryman".
func commands(lines ...string) (events []event) {
	for _, line := range lines {
		events = append(events, event{name: "ferryman " + line, apply: func(c *cluster) bool {
			return c.runCommand(line) == nil
		}})
	}
	return events
}

// onEachNode returns an event for each node. name is a format string for the node's name.
func onEachNode(name string, excuses excuse, apply func(c *cluster, n int) bool) (events []event) {
	for _, n := range founders {
		events = append(events, event{fmt.Sprintf(name, names[n]), excuses, func(c *cluster) bool {
			if c.major {
				c.excuses |= mayGiveUp
			}
			return !c.hosts[n].agentDown && slices.Contains(c.nodes, n) && apply(c, n)
		}})
	}
	return events
}

// powerOff stops a host for d, or until it is repaired if d is zero.
func (c *cluster) powerOff(n int, d time.Duration) bool {
	h := &c.hosts[n]
	c.disturb(n)
	if h.off, h.agentDown, h.holder = true, true, (holder{}); d > 0 {
		h.returns = c.now.Add(d)
	}
	for s := range c.on(n) {
		s.stop()
		s.starts, s.crashed = 0, false
	}
	return true
}

// stopAgent stops the agent of a host for 30 seconds.
func (c *cluster) stopAgent(n int) bool {
	c.disturb(n)
	c.hosts[n].agentDown, c.hosts[n].returns = true, c.now.Add(30*time.Second)
	return true
}

func (c *cluster) crashServers(n int) (crashed bool) {
	c.disturb(n)
	for s := range c.on(n) {
		crashed = crashed || s.running
		s.crash()
	}
	return crashed
}

// lag keeps servers from receiving anything for a few seconds, while clients commit some writes.
func (c *cluster) lag(writes int, servers ...*server) bool {
	for _, s := range servers {
		if s.catchesUp = c.now.Add(3 * time.Second); !s.connected {
			return false
		}
	}
	for range writes {
		if !c.write(c.primary()) {
			return false
		}
	}
	return true
}

// The outcomes that a transient or lasting fault makes acceptable on any node. See disturb for the
// additional ones on a node that a rollout has updated.
const (
	transient = mayFailOver | mayHaltHosts
	lasting   = transient | mayNeedOperator
)

// isUpdated reports whether the open rollout has begun to change the databases of node n.
func (c *cluster) isUpdated(n int) bool {
	r := c.state.Rollout
	return r.Open() && (r.Updates[names[n]].Part == model.PartDatabase ||
		slices.ContainsFunc(r.Part(model.PartDatabase).Finished, func(u model.FinishedUpdate) bool { return u.Node == names[n] }))
}

// disturb records a fault on node n. Ferryman cannot tell whether a new release has caused the
// faults of an updated node. It may blame the release from the second such fault on, but not for
// the first.
func (c *cluster) disturb(n int) {
	if !c.isUpdated(n) {
		return
	}
	if c.excuses&updateDisturbed != 0 {
		c.excuses |= mayBlameRelease
	}
	c.excuses |= updateDisturbed
}

// blameBrokenHosts allows the rollout to fail if a host has a lasting fault, and has either been
// updated already or cannot stage or check the release.
func (c *cluster) blameBrokenHosts() {
	for _, n := range c.nodes {
		h := &c.hosts[n]
		broken := h.agentDown && h.returns.IsZero() || h.failing != "" && c.excuses&mayNeedOperator != 0
		if broken && (c.isUpdated(n) || h.failing == model.OpStage || h.failing == model.OpPreflight) {
			c.excuses |= mayBlameRelease
		}
	}
}

var (
	crashes     = onEachNode("the database on %s crashes", transient, (*cluster).crashServers)
	lateCrashes = onEachNode("the database on %s crashes, and the report is late", transient, func(c *cluster, n int) bool {
		ready := c.readySteps()
		if len(ready) == 0 || ready[0].Node == names[n] || !c.crashServers(n) {
			return false
		}
		c.hosts[n].late = true
		c.finish(ready[0])
		return true
	})
	reboots = onEachNode("%s is off for 30 s", transient, func(c *cluster, n int) bool {
		return c.powerOff(n, 30*time.Second)
	})
	hostFailures = onEachNode("%s fails", lasting, func(c *cluster, n int) bool { return c.powerOff(n, 0) })
	agentOutages = onEachNode("the agent on %s is down for 30 s", transient, (*cluster).stopAgent)
	// Failsafe keeps the primary serving without a quorum, so these events must cause no failover.
	quorumLosses = []event{{"the replicas' agents are down for 30 s", 0, func(c *cluster) bool {
		for _, n := range c.nodes {
			if names[n] != c.state.Primary.Node {
				c.stopAgent(n)
			}
		}
		return true
	}}}
	laggingReplicas = onEachNode("%s lags by a write", 0, func(c *cluster, n int) bool { return c.lag(1, &c.servers[n-1]) })
	stalledPair     = []event{{"both replicas stall", 0, func(c *cluster) bool { return c.lag(0, &c.servers[1], &c.servers[2]) }}}
	// Both replicas can lag at once only if replication is asynchronous.
	laggingPairs     = slices.Concat(pairsLagging(maxLag), pairsLagging(maxLag+1))
	primaryFailure   = []event{{"the primary fails", lasting, func(c *cluster) bool { return c.powerOff(c.primary().node, 0) }}}
	laggingFailovers = onEachNode("the primary fails while %s lags", lasting, func(c *cluster, n int) bool {
		s, p := &c.servers[n-1], c.primary()
		if p == nil || !s.connected {
			return false
		}
		s.connected = false
		return c.write(p) && c.powerOff(p.node, 0)
	})
	blackout = []event{{"all hosts lose power", transient, func(c *cluster) bool {
		for _, n := range c.nodes {
			c.powerOff(n, time.Second)
		}
		if c.major {
			c.excuses |= mayGiveUp
		}
		return true
	}}}
	leaderChange = []event{{"the Raft leader changes", 0, func(c *cluster) bool {
		next := names[c.nodes[(slices.Index(c.nodes, number(c.view.Self))+1)%len(c.nodes)]]
		c.lead(next)
		return !c.elastic || c.view.Raft[next] == model.Voter
	}}}
	quietPeriod = []event{{"ten minutes pass", 0, func(c *cluster) bool {
		converged := c.whyNotConverged() == ""
		c.sleep(10 * time.Minute)
		return converged
	}}}
	windowCloses = []event{{"the maintenance window closes", 0, (*cluster).closeWindow}}
	hostsReturn  = []event{{"the failed host returns", 0, func(c *cluster) bool {
		return slices.ContainsFunc(c.nodes, c.repair)
	}}}

	stepFailures = onEachNode("the step on %s fails once", 0, func(c *cluster, n int) bool {
		c.disturb(n)
		ok := c.failStep(n)
		c.hosts[n].failing = ""
		return ok
	})
	brokenSteps = onEachNode("the step on %s fails from now on", 0, func(c *cluster, n int) bool {
		ok := c.failStep(n)
		if c.hosts[n].failing != model.OpCheckpoint { // an optimization must never block the goal
			c.excuses |= lasting
		}
		return ok
	})

	// manualPromotions are Redis's FAILOVER TO, or a shutdown followed by pg_promote.
	manualPromotions = onEachNode("%s is promoted by hand", lasting|mayBlameRelease|mayBeDown, func(c *cluster, n int) bool {
		s, p := &c.servers[n-1], c.primary()
		if !s.connected || !p.writable {
			return false
		}
		if c.makeWritable(s); c.fenceStops {
			p.stop()
		} else {
			p.promoted, p.writable, p.source = false, false, n
		}
		return true
	})

	// lateCrashLoop is a bug that appears only after its version has reached the primary.
	lateCrashLoop = []event{{"the version on n1 begins to crash", lasting | mayBlameRelease | mayBeDown, func(c *cluster) bool {
		c.crashing = c.servers[0].launched.Version
		return true
	}}}
	newFeatureUsed = []event{{"the data begin to need version 2", lasting | mayBlameRelease, func(c *cluster) bool {
		c.rejected = "1"
		return c.whyNotConverged() == ""
	}}}
	authoritativeResume = []event{{"pause, then resume with the primary as authoritative", lasting | mayBlameRelease, func(c *cluster) bool {
		return c.primary().writable && c.runCommand("pause") == nil &&
			c.runCommand("resume --authoritative "+string(c.state.Primary.Node)) == nil
	}}}
	// This event leaves three versions in use: the old one, the one being rolled out, and a new
	// one.
	lateThirdVersion = []event{{"publish version 3 before the rollout of version 2 ends", 0, func(c *cluster) bool {
		for s := range c.all {
			if s.selected.Version != "2" {
				return false
			}
		}
		return c.state.Rollout.Open() && desired("3", "").apply(c)
	}}}
	historyTrimmed = []event{{"the step history is trimmed", 0, func(c *cluster) bool {
		idle := !slices.ContainsFunc(c.state.Steps, model.Step.Open)
		c.state.Steps = nil
		return idle
	}}}
	closedStepsTrimmed = []event{{"the closed steps are trimmed", 0, func(c *cluster) bool {
		c.state.Steps = slices.DeleteFunc(slices.Clone(c.state.Steps), func(st model.Step) bool { return !st.Open() })
		return true
	}}}
	agentRestart = []event{{"publish a restart of the agents", 0, func(c *cluster) bool {
		if m := c.state.Major; m != nil && m.Undo != nil { // the desired state still names the undone version
			c.excuses |= mayNeedOperator | mayHalt
		}
		c.publish(func(d *model.Document) { d.Agent.RestartGeneration++ })
		return c.view.Self != ""
	}}}

	faults = slices.Concat(crashes, lateCrashes, reboots, hostFailures, agentOutages, laggingFailovers, blackout,
		leaderChange, stepFailures, brokenSteps)
	requests = commands("rollout abort", "rollout undo", "rollout continue", "rollout pause", "restart", "pause",
		"freeze", "restart n1", "restart n2", "reinit n2", "reinit n3", "switchover n2", "switchover n3")
)

// pairsLagging returns events that leave one replica some writes behind, and the other one more.
func pairsLagging(writes int) []event {
	return onEachNode("both replicas lag by "+strconv.Itoa(writes)+" writes, and %s by another", 0, func(c *cluster, n int) bool {
		return n > 1 && c.lag(1, &c.servers[n-1]) && c.lag(writes, &c.servers[1], &c.servers[2])
	})
}

// closeWindow simulates the end of a maintenance window, by giving the cluster a window that has
// just closed. The window reopens only after the rollout's progress deadline would have expired.
func (c *cluster) closeWindow() bool {
	const closed = 8 * time.Minute
	accepted, end := *c.state.Accepted, c.now.Sub(origin).Truncate(time.Second)
	accepted.Document.Rollout.Windows = []model.Window{{Start: end + closed, End: end}}
	c.state.Accepted, c.reopens = &accepted, origin.Add(end+closed)
	return true
}

func (c *cluster) isOutsideWindow() bool { return c.now.Before(c.reopens) }

// failStep makes the operation that node n is running fail from now on.
func (c *cluster) failStep(n int) bool {
	for _, st := range c.readySteps() {
		if st.Node == names[n] && c.hosts[n].failing == "" && !st.Op.ByLeader() {
			c.hosts[n].failing = st.Op
			c.finish(st)
			return true
		}
	}
	return false
}

// repair fixes a host, and reports whether it was broken.
func (c *cluster) repair(n int) bool {
	h := &c.hosts[n]
	if h.destroyed {
		return false
	}
	broken := h.agentDown || h.failing != "" || h.full || h.bare
	if h.failing, h.full, h.bare = "", false, false; h.agentDown {
		h.boot()
	}
	return broken
}
