package search

import (
	"cmp"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"ferryman/agent/plan"
	"ferryman/agent/state"
	"ferryman/model"
)

const operator = "an operator"

var requestKinds = map[string]model.RequestKind{
	"rollout abort": model.RequestAbort, "rollout undo": model.RequestUndo,
	"rollout continue": model.RequestContinue, "rollout lift": model.RequestLift,
	"rollout pause": model.RequestPause, "rollout resume": model.RequestResume,
	"pause": model.RequestUnmanage, "resume": model.RequestManage,
	"freeze": model.RequestFreeze, "unfreeze": model.RequestUnfreeze,
	"restart": model.RequestRestart, "restart --cancel": model.RequestCancelRestart,
	"reinit": model.RequestReinit, "reinit --cancel": model.RequestCancelReinit,
	"switchover": model.RequestSwitchover, "failover": model.RequestFailover,
	"leave": model.RequestLeave, "rollout undo --major": model.RequestUndoMajor,
	"rollout release-reserve": model.RequestReleaseReserve, "hosts abort": model.RequestAbortHosts,
	"hosts continue": model.RequestContinueHosts, "hosts cancel": model.RequestCancelTurn,
}

var errNotModeled = errors.New("the command is not modeled")

// parseCommand returns the request for a command line. Its kind is empty if it is not modeled.
func (c *cluster) parseCommand(line string) model.Request {
	r := model.Request{By: operator}
	var words []string
	for word := range strings.FieldsSeq(line) {
		switch {
		case number(model.NodeID(word)) > 0:
			r.Node = word
		case word == "NODE":
			r.Node = string(names[c.bestReplica()])
		case strings.HasPrefix(word, "db/"):
			r.Release = word
		case word == "--primary-is-dead":
			r.Dead = true
		case word == "--accept-data-loss":
			r.AcceptLoss = true
		case word == "--accept-outage":
			r.Turn.AcceptOutage = true
		case word == "--authoritative":
			r.Resume.Authoritative = true
		case word != "--yes":
			words = append(words, word)
		}
	}
	if r.Kind = requestKinds[strings.Join(words, " ")]; r.Kind == model.RequestRestart && r.Node != "" {
		r.Kind = model.RequestRestartNode
	}
	return r
}

func (c *cluster) bestReplica() int {
	best := &server{}
	for s := range c.all {
		if s != c.primary() && !c.hosts[s.node].agentDown && s.stage < halted && s.position() >= best.position() {
			best = s
		}
	}
	return best.node
}

// runCommand does what the command line and the leader do with a command. After an error, c
// must be discarded.
func (c *cluster) runCommand(line string) error {
	if c.view.Self == "" {
		return errUnreachable
	}
	r := c.parseCommand(line)
	switch r.Kind {
	case "":
		return errNotModeled
	case model.RequestLeave: // membership is fixed, so only its acceptance is checked
		return cmp.Or(c.commit(state.Command{Request: &r}), errNotModeled)
	case model.RequestAbort, model.RequestUndo:
		c.excuses |= mayRollBack
		if r.Kind == model.RequestUndo {
			c.excuses |= mayQuarantine | mayNeedOperator
		}
	case model.RequestCancelTurn:
		c.excuses |= mayHaltHosts
	case model.RequestUndoMajor:
		c.excuses |= mayRollBack | mayQuarantine
	case model.RequestReleaseReserve:
		c.excuses |= mayGiveUp
	case model.RequestPause, model.RequestFreeze, model.RequestUnmanage:
		if c.excuses |= mayNeedOperator; c.major {
			c.excuses |= mayGiveUp
		}
	case model.RequestContinue: // skips the bake, so a bad release may reach the primary
		if !c.major {
			c.excuses |= mayBeDown
		}
	case model.RequestReinit, model.RequestRestartNode:
		if err := c.commit(state.Command{Request: &r}); err != nil {
			return err
		}
		report := model.Report{Time: c.now, State: c.state, View: c.view}
		return plan.CheckNodeRequest(report, r.Kind, model.NodeID(r.Node))
	case model.RequestManage:
		for s := range c.all {
			if !c.roles && s.writable && s != c.primary() || string(names[s.node]) == r.Node {
				r.Node, r.Resume.History = string(names[s.node]), s.history
			}
		}
	}
	if r.Dead {
		c.primary().stop() // the operator ensures that the primary really is dead
		c.excuses |= mayFailOver
		if c.major {
			c.excuses |= mayGiveUp
		}
	}
	if r.Kind == model.RequestFailover && r.AcceptLoss {
		c.excuses |= mayFailOver
	} else if r.AcceptLoss || r.Resume.Authoritative {
		c.excuses |= mayLoseWrites
	}
	return c.commit(state.Command{Request: &r})
}

var (
	namesCommand      = regexp.MustCompile("`ferryman ([^`]+)`")
	namesDesiredState = regexp.MustCompile(`(?i)\bpublish|(change|correct|fix) the desired state`)
	namesLostHost     = regexp.MustCompile(`unreachable|bring .* back`)
	namesRepair       = regexp.MustCompile(`[;,] (or )?(add|bring|repair|fix|start|set) `)
)

// standingWaits are the codes of the waits that can last until an operator acts. Every other wait
// ends at a deadline, or refers to an operation that reports its own wait.
var standingWaits = []string{
	"blocked", "budget", "group", "halted", "paused", "primary-behind", "repair-exhausted",
	"switchover-candidate", "unreachable", "versions", "zone",
	"hosts-halted", "shutdown-refused", "stopped", "turn-consent", "turn-overdue",
}

// checkAdvice checks that each standing wait says how to end it.
func (c *cluster) checkAdvice() {
	for _, w := range c.waits {
		advises := namesCommand.MatchString(w.Reason) || namesDesiredState.MatchString(w.Reason) ||
			namesRepair.MatchString(w.Reason)
		if slices.Contains(standingWaits, w.Code) && !advises {
			c.fail("wait "+w.Code+" names no remedy", "%s", w.Reason)
		}
	}
}

// remedies returns the operator actions that the planner's wait messages recommend. It fails the
// search if a recommended command is refused both on its own and after the commands that precede it
// in the same message.
func (c *cluster) remedies() (remedies []event) {
	add := func(e event) {
		if !slices.ContainsFunc(remedies, func(o event) bool { return o.name == e.name }) {
			remedies = append(remedies, e)
		}
	}
	for _, n := range nodes {
		if c.namesRepair(n) {
			add(event{name: "repair " + string(names[n]), apply: func(c *cluster) bool { return c.repair(n) }})
		}
	}
	for _, w := range c.waits {
		if strings.Contains(w.Reason, "without `stopped: true`") {
			add(starts[0])
		} else if namesDesiredState.MatchString(w.Reason) {
			add(desired(c.fixedVersion(), ""))
		}
		var lines []string
		for _, match := range namesCommand.FindAllStringSubmatch(w.Reason, -1) {
			line, trial := match[1], *c
			err := trial.runCommand(line)
			if errors.Is(err, errNotModeled) {
				continue
			}
			lines = append(lines, line)
			if err == nil {
				add(commands(line)[0])
			} else if all := inSequence(lines); c.inject(all) != nil {
				add(all)
			} else {
				c.fail("wait "+w.Code+" names a command that is refused", "`ferryman %s`: %v", line, err)
			}
		}
	}
	return remedies
}

func inSequence(lines []string) event {
	return event{name: "ferryman " + strings.Join(lines, ", then "), apply: func(c *cluster) bool {
		return !slices.ContainsFunc(lines, func(line string) bool { return c.runCommand(line) != nil })
	}}
}

// namesRepair reports whether a wait names node n and what is wrong with it. Without a quorum there
// are no waits, and every command reports the unreachable nodes.
func (c *cluster) namesRepair(n int) bool {
	h := &c.hosts[n]
	return h.agentDown && c.view.Self == "" || slices.ContainsFunc(c.waits, func(w model.Wait) bool {
		return strings.Contains(w.Reason, string(names[n])) && (h.agentDown && namesLostHost.MatchString(w.Reason) ||
			h.failing != "" && strings.Contains(w.Reason, errBrokenHost.Error()))
	})
}

// fixedVersion returns a working version that can read the data of every server.
func (c *cluster) fixedVersion() string {
	if c.major {
		return strconv.Itoa(c.currentMajor()) + ".2"
	}
	for s := range c.all {
		if s.converted || isOneWay(s.selected.Version) {
			return "oneway-fix"
		}
	}
	return "fix"
}
