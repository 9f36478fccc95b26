package reconcile_test

import (
	"flag"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/model"
)

var worldHosts = flag.Bool("world.hosts", false, "add turns and stops of the whole cluster to the worlds with one primary")

// hostWork is a host's part in turns, in a stop of the whole cluster and in rotations.
type hostWork struct {
	boots  int
	token  string // of the command that holds or awaits the turn; empty if none runs
	broken bool   // the next command fails
	hostSecrets
}

func (w *world) enableHostWork() {
	if w.hasHostWork = w.kind <= kindStops && w.format == state.Format; w.hasHostWork {
		w.doc.Hosts.Timeout = model.Duration(3 * time.Minute) // the default outlasts a run
	}
}

var withHostWork = onlyIf(func(w *world) bool { return w.hasHostWork })

var hostIncidentTypes = slices.Concat([]incidentType{
	onNode("ask-for-turn", 400, withHostWork, func(w *world, n *simNode) { w.askForTurn(n, model.TurnRequest{}) }),
	onNode("kill-command", 30, withHostWork, func(_ *world, n *simNode) { n.token = "" }),
	onNode("break-command", 20, withHostWork, func(_ *world, n *simNode) { n.broken = true }),
	onCluster("publish-pass", 60, withHostWork, func(w *world) {
		w.doc.Hosts.Generation++
		w.publish()
	}),
	onCluster("publish-stop", 40, withHostWork, func(w *world) { w.publishStopped(true) }),
	onCluster("publish-start", 200, withHostWork, func(w *world) { w.publishStopped(false) }),
},
	requests(20, withHostWork, true, model.RequestCancelTurn),
	requests(20, withHostWork, false, model.RequestAbortHosts),
	requests(100, withHostWork, false, model.RequestContinueHosts),
)

// withHostIncidents leaves other worlds the same types, so that their seeds keep their meaning.
func (w *world) withHostIncidents(types []incidentType) []incidentType {
	if w.hasAgentStops() {
		types = slices.Concat(types, stopIncidentTypes)
	}
	if w.hasRotations() {
		types = slices.Concat(types, rotationIncidentTypes)
	}
	if w.server != nil {
		types = slices.Concat(types, templateIncidentTypes)
	}
	if w.hasHostWork {
		return slices.Concat(types, hostIncidentTypes)
	}
	return types
}

func (w *world) publishStopped(stopped bool) {
	if w.doc.Stopped != stopped {
		w.doc.Stopped = stopped
		w.publish()
	}
}

func (w *world) showHost(n *simNode, st *model.NodeStatus) {
	if !w.hasHostWork {
		return
	}
	st.Host = &model.HostStatus{Boot: strconv.Itoa(n.boots), UpdateProgram: true}
	if n.token == "" {
		st.Host.AbandonedTurn = w.state.Turns[n.id].Token
	}
}

// askForTurn starts a command on n that updates the host and then reboots it.
func (w *world) askForTurn(n *simNode, turn model.TurnRequest) bool {
	if n.token != "" || !n.up() {
		return false
	}
	turn.Token = fmt.Sprint(n.name, "-", w.turns)
	if !w.request(model.Request{Kind: model.RequestTurn, Node: n.name, BootID: strconv.Itoa(n.boots), Turn: turn}) {
		return false
	}
	n.token = turn.Token
	return true
}

// runCommands advances the commands that hold turns. Like a real one, each reads the leader's
// state.
func (w *world) runCommands() {
	for _, n := range w.nodes {
		if n.token == "" || !n.up() || w.leader == nil || !w.linked(w.leader, n) || len(w.asks) > 0 {
			continue
		}
		t := w.state.Turns[n.id]
		r := model.Request{Node: n.name, Turn: model.TurnRequest{Token: n.token}}
		switch {
		case t.Token != n.token:
			n.token = ""
		case t.Phase != model.TurnGranted || w.rng.IntN(3) > 0:
		case n.broken || t.Failure != "":
			r.Kind, r.Reason, n.token, n.broken = model.RequestEndTurn, "the command failed", "", false
			w.request(r)
		case t.Reboot:
			w.rebootInTurn(n, t)
		default:
			r.Kind, r.Turn.Reboot = model.RequestAdvanceTurn, true
			w.request(r)
		}
	}
}

func (w *world) rebootInTurn(n *simNode, t model.Turn) {
	w.log("%s reboots in its turn", n.name)
	// A failover may choose a host that has its turn, if no other has all writes.
	if n.db.writable && !w.state.ConsentsTo(t) && w.state.Primary.Since.Before(t.Granted) {
		w.violated("turn", "the primary %s reboots without consent", n.name)
	}
	w.noteFault("reboots in a turn")
	n.save()
	w.powerOff(n)
	n.wakes = w.now.Add(time.Second + w.upTo(20*time.Second))
}

// hostEffect applies a step that concerns a host or the stop of the cluster.
func (w *world) hostEffect(n *simNode, st model.Step) (res model.Result, fail string) {
	switch st.Op {
	case model.OpHostUpdate:
		if n.token != "" {
			return model.Result{Blockers: []string{"another command holds the turn"}}, "another command holds the turn"
		}
		if !w.askForTurn(n, model.TurnRequest{Task: st.Op, Pass: w.state.HostPolicy().Generation}) {
			return res, "the turn was refused"
		}
	case model.OpCheckShutdown:
		if w.volatile {
			res.Blockers = []string{"the data are only in memory"}
		}
	case model.OpShutdown:
		for _, replica := range w.nodes {
			w.stream(replica)
		}
		n.save()
		n.stopDB()
	}
	return res, ""
}

// checkHostWork checks a commit against the rules for turns and for a stopped cluster.
func (w *world) checkHostWork(before model.State) {
	s, active := &w.state, 0
	for id, t := range s.Turns {
		if t.Phase != model.TurnWaiting {
			active++
		}
		if halt := before.HostsHalt; t.Phase == model.TurnGranted && before.Turns[id].Phase != t.Phase && halt != nil && halt.Node != id {
			w.violated("turn", "%s is granted its turn despite a halt", s.NodeName(id))
		}
	}
	if active > 1 {
		w.violated("turn", "%d hosts have their turn", active)
	}
	if before.Pass.Open() && !s.Pass.Open() && s.Pass.Aborted == "" {
		w.counts["passes complete"]++
	}
	if before.Shutdown.KeepsStopped() && s.Shutdown.KeepsStopped() {
		if s.Shutdown.Phase != before.Shutdown.Phase {
			w.counts["clusters stopped"]++
		}
		for id := before.LastStep + 1; id <= s.LastStep; id++ {
			if st, _ := s.Step(id); st.Op == model.OpStart || st.Op == model.OpPromote || st.Op == model.OpRequestHosts {
				w.violated("stopped", "step %d (%s) was committed in a stopped cluster", id, st.Op)
			}
		}
	}
}

func (w *world) hostsUnsettled() string {
	switch s := &w.state; {
	case len(s.Turns) > 0 || s.Pass.Open() || s.HostsHalt != nil:
		return "work on the hosts is unfinished"
	case s.Shutdown != nil || s.WantsStop():
		return "the cluster is stopped"
	}
	return ""
}

func TestWorldWithHostWork(t *testing.T) {
	counts := map[string]int{}
	for i := *worldFrom + 1; i <= *worldFrom+*worldSeeds; i++ {
		w := newWorld(seedOf(i))
		if w.enableHostWork(); !w.hasHostWork {
			continue
		}
		if err := catchViolation(w.runRandomly); err != nil {
			t.Errorf("%v\nreplay: go test ./agent/reconcile -run 'TestWorld$' -world.hosts -world.seed %d -v", err, w.seed)
		}
		for what, n := range w.counts {
			counts[what] += n
		}
	}
	if *worldSeeds >= 100 {
		requireEveryRequest(t, counts, true)
	}
	for _, what := range []string{"reboots in a turn", "passes complete", "clusters stopped"} {
		if t.Logf("%8d %s", counts[what], what); counts[what] == 0 && *worldSeeds >= 100 {
			t.Errorf("no seed had any %s", what)
		}
	}
}
