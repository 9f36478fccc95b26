package search

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"

	"ferryman/agent/plan"
	"ferryman/agent/plan/judge"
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
	"restore": model.RequestRestore, "restore --cancel": model.RequestCancelRestore,
}

var errNotModeled = errors.New("the command is not modeled")

// parseCommand returns the request for a command line. Its kind is empty if it is not modeled.
func (c *cluster) parseCommand(line string) model.Request {
	var r model.Request
	var words []string
	for word := range strings.FieldsSeq(line) {
		switch {
		case number(model.NodeID(word)) > 0 || word == model.AnyNode:
			r.Node = word
		case strings.HasPrefix(word, "db/"):
			r.Release = word
		case word == "--primary-is-dead":
			r.Dead = true
		case word == "--accept=lost-writes":
			r.Consent = model.ConsentTo(model.CostLostWrites)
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

// runCommand runs a command of a scenario.
func (c *cluster) runCommand(line string) error { return c.send(c.parseCommand(line)) }

// send does what the command line and the leader do with a request. After an error, c must be
// discarded.
func (c *cluster) send(r model.Request) error {
	if c.view.Self == "" {
		return errUnreachable
	}
	if r.By = operator; r.Node == model.AnyNode {
		r.Node = string(names[c.bestReplica()])
	}
	switch r.Kind {
	case "":
		return errNotModeled
	case model.RequestLeave:
		if !c.elastic { // only its acceptance is checked
			return cmp.Or(c.commit(state.Command{Request: &r}), errNotModeled)
		}
		verdict := judge.Request(c.state, c.view, c.now, r)
		if err := verdict.Err(); err != nil {
			return err
		}
		if slices.ContainsFunc(verdict.Costs, func(cost model.Cost) bool { return cost.Kind == model.CostWeakQuorum }) {
			c.excuses |= mayBeDown // after one more fault
		}
		if !c.provisioned { // somebody has to add a node
			c.excuses |= mayNeedOperator
		}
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
	case model.RequestRestore:
		c.excuses |= mayBeDown // if the restored node fails, the operator must repeat the restore
		if err := judge.Request(c.state, c.view, c.now, r).Err(); err != nil {
			return err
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
	if r.Consent != "" {
		c.owed = 0
	}
	if r.Dead {
		c.primary().stop() // the operator ensures that the primary really is dead
		if c.excuses |= mayFailOver; r.Consent == "" {
			c.excuses |= mayNeedOperator
		}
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
		if slices.Contains(standingWaits, w.Code) && w.Remedy == (model.Remedy{}) {
			c.fail("wait "+w.Code+" names no remedy", "%s", w.Reason)
		}
	}
}

// remedies returns the alternatives that the planner's waits offer, as far as they are modeled. It
// fails the search if a request is refused after the actions that precede it.
func (c *cluster) remedies() (remedies []event) {
	if c.view.Self == "" { // there are no waits, but every command reports the unreachable nodes
		return []event{{name: "repair the hosts", apply: func(c *cluster) bool { return c.repairAll(func(int) bool { return true }) }}}
	}
	waits := c.waits
	if c.elastic || c.tight { // the leader's report adds whether a node can be spared, and the consents
		waits = judge.Waits(c.state, c.view, c.now, waits)
	}
	for _, w := range waits {
		for _, option := range w.Remedy.Options() {
			name, trial := strings.TrimPrefix(model.NewRemedy(option...).String(), "; "), *c
			switch err := trial.takeAll(option); {
			case errors.Is(err, errNotModeled):
			case err != nil:
				c.fail("wait "+w.Code+" names a command that is refused", "%s: %v", name, err)
			case !slices.ContainsFunc(remedies, func(e event) bool { return e.name == name }):
				remedies = append(remedies, event{name: name, apply: func(c *cluster) bool { return c.takeAll(option) == nil }})
			}
		}
	}
	return remedies
}

// takeAll takes actions in order. It returns errNotModeled if none of them has an effect.
func (c *cluster) takeAll(actions []model.Action) error {
	result := errNotModeled
	for _, a := range actions {
		changed := false
		switch a.Kind {
		case model.ActionRequest:
			if a.Request.Node == model.AnyNode {
				a.Request.Node = string(names[c.bestReplica()])
			}
			if r := a.Request; r.Revoke || r.Kind == model.RequestFailover && (r.Dead || r.Node != "") { // the command asks
				a.Request.Consent = a.Request.Consent.With(model.CostLostWrites)
			}
			if err := cmp.Or(judge.Request(c.state, c.view, c.now, a.Request).Err(), c.send(a.Request)); err != nil {
				return err
			}
			changed = true
		case model.ActionBringBack, model.ActionRepair:
			changed = c.repairAll(func(n int) bool {
				return (a.Kind == model.ActionRepair || c.hosts[n].agentDown) && (a.Node == string(names[n]) || a.Node == "" && c.isNamed(n))
			})
		case model.ActionAddNode:
			changed = c.elastic && c.addHost("")
		case model.ActionPublish:
			changed = a.Key == "stopped" && starts[0].apply(c) ||
				(a.Key == "" || a.Key == "database.version") && desired(c.fixedVersion(), "").apply(c)
		case model.ActionWait:
			return errNotModeled // the search has waited already
		}
		if changed {
			result = nil
		}
	}
	return result
}

// repairAll repairs the hosts that match, and reports whether any was broken.
func (c *cluster) repairAll(match func(n int) bool) (repaired bool) {
	for _, n := range c.nodes {
		repaired = match(n) && c.repair(n) || repaired
	}
	return repaired
}

// isNamed reports whether an operator can tell from the waits that node n needs attention, if a
// remedy does not say which node it concerns.
func (c *cluster) isNamed(n int) bool {
	return slices.ContainsFunc(c.waits, func(w model.Wait) bool { return strings.Contains(w.Reason, string(names[n])) })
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
