package fleet

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/agent/plan/effect"
	"ferryman/model"
	"ferryman/render"
)

// codeSource is the wait code of a leader that cannot get the desired state.
const codeSource = "source"

// codeDataLoss is the code of a problem that repeats a recent event about lost writes.
const codeDataLoss = "data-loss"

// lossMatters is how long an event that reports data loss keeps a cluster out of HealthOK.
const lossMatters = 24 * time.Hour

// operatorWaits are the wait codes that are unlikely to clear by themselves, each with the command
// that helps, if there is one.
var operatorWaits = map[string]string{
	"agent-lost": "", "cannot-start": "", "dead": "ferryman leave", "dns": "", "durability": "",
	"failover-candidate": "ferryman failover", "finalize": "ferryman rollout continue", "flapping": "",
	"foreign-data": "", "foreign-history": "", "no-candidate": "", "not-streaming": "",
	"other-process": "", "preflight": "ferryman rollout status", "promotion-cancelled": "",
	"major-approval": "ferryman rollout status", "put-back": "", "redistribution": "ferryman restart",
	"repair-exhausted": "ferryman reinit", codeSource: "", "step-refused": "", "stray-primary": "",
	"primary-isolated": "ferryman failover", "two-voters": "", "unprotected-writes": "", "unsaved": "",
	"hosts-halted": "ferryman hosts continue", "hosts-not-enabled": "", "shutdown-refused": "",
	"unverified-source": "", "provisioner": "", "host-limit": "", "incompatible-host": "ferryman rollout abort",
	"host-kept": "ferryman hosts release", "turn-consent": "ferryman hosts status", "turn-overdue": "ferryman hosts status",
}

type findings []Problem

func (f *findings) add(health Health, code, node, text, command string) {
	*f = append(*f, Problem{Health: health, Code: clip(code, maxWord), Node: clip(node, maxWord),
		Text: clip(model.Brief(text), maxText), Command: command})
}

// problems returns what needs attention in r, whose summary so far is s.
func problems(r model.Report, s Summary) []Problem {
	var f findings
	if IsObserving(r) {
		f.add(HealthBusy, "writes-unknown", "", "a new Raft leader is collecting the status of all nodes", "")
	} else {
		f.writes(s.Writes, r)
	}
	f.rollout(s.Rollout)
	f.major(r)
	if work := render.HostWork(r); work != "" {
		f.add(HealthBusy, "hosts", r.State.NodeName(r.State.ActiveTurn()), work, "ferryman hosts status")
	}
	f.state(r)
	for _, m := range members(r) {
		f.node(r, m)
	}
	for _, w := range r.Decision.Waits {
		if command, ok := operatorWaits[w.Code]; ok {
			f.add(HealthWarning, w.Code, r.State.NodeName(w.Node), w.Reason, command)
		}
	}
	for _, b := range []*model.BackupStatus{r.Backups, r.SecondBackups} {
		for _, text := range cmp.Or(b, &model.BackupStatus{}).Problems {
			f.add(HealthWarning, "backup", "", text, "")
		}
	}
	f.attention(r)
	f.gaps(r)
	return f
}

// IsObserving reports whether writes are unknown only because a new leader has not asked the nodes
// yet. That takes a few seconds at most, and follows every planned transfer of leadership too.
func IsObserving(r model.Report) bool {
	return assess.Writes(r).Status == model.WritesUnknown &&
		slices.ContainsFunc(r.Decision.Waits, func(w model.Wait) bool { return w.Code == "observing" })
}

func (f *findings) writes(w model.Writes, r model.Report) {
	health := HealthCritical
	primary, _ := r.View.Nodes[r.State.Primary.Node].Status.Service(r.State.Primary.Slot)
	switch {
	case w.Status == model.WritesAvailable, w.Code == model.CodeStandby:
		return
	case w.Code == "switchover", w.Code == model.CodeStopped, w.Code == "major-upgrade" && isPlannedDowntime(r):
		health = HealthBusy
	case w.Code == model.CodeReadOnlyDefault && !primary.LastKnown().AtLimit:
		health = HealthWarning
	case w.Status == model.WritesUnknown && awaitsAgentUpdate(r):
		health = HealthBusy
	}
	f.add(health, "writes-"+string(w.Status), "", w.Reason, "ferryman status")
}

// awaitsAgentUpdate reports whether writes are unknown only because a rollout is restarting an
// agent, which leaves its database running.
func awaitsAgentUpdate(r model.Report) bool {
	if !r.State.Rollout.Open() {
		return false
	}
	r.Writes, r.View.Nodes = model.Writes{}, maps.Clone(r.View.Nodes)
	for id, update := range r.State.Rollout.Updates {
		v, member := r.View.Nodes[id]
		_, overdue := r.View.UnplannedAbsence(&r.State, id, r.Time)
		switch {
		case !member || update.Part != model.PartAgents || v.Reachable || overdue:
		case !v.Known: // it stopped before this leader was elected
			return true
		default:
			v.Reachable = true
			r.View.Nodes[id] = v
		}
	}
	return assess.Writes(r).Status == model.WritesAvailable
}

// isPlannedDowntime reports whether a major upgrade, or its undo, has blocked writes for no longer
// than it may.
func isPlannedDowntime(r model.Report) bool {
	m := r.State.Major
	return m != nil && r.Time.Sub(m.Fenced) < r.State.MaxMajorDowntime().Std()
}

func (f *findings) rollout(r *Rollout) {
	if r == nil || r.Status == RolloutComplete {
		return
	}
	health, what := HealthWarning, ""
	switch r.Status {
	case RolloutRunning:
		health, what = HealthBusy, "is in progress"
	case RolloutSuperseded:
		health, what = HealthBusy, "was superseded"
	case RolloutPaused:
		what = "is on hold"
	case RolloutHalted:
		what = "is halted"
	case RolloutRollingBack:
		what = "is being rolled back"
	case RolloutRolledBack:
		what = "was rolled back"
	}
	text := because(fmt.Sprintf("the rollout of generation %d %s", r.Generation, what), r.Reason)
	f.add(health, "rollout-"+string(r.Status), "", text, "ferryman rollout status")
}

// major adds the phase of a major upgrade. The attention method reports an incomplete rollback
// path.
func (f *findings) major(r model.Report) {
	m, phase := r.State.Major, render.MajorPhase(r)
	switch {
	case m.In(model.MajorReversible):
		back := r.WayBack()
		f.add(HealthBusy, "reserve", back.Reserve, back.Reserve+" stays on "+back.Version+" as the reserve of a "+
			"major upgrade", "ferryman rollout release-reserve")
	case phase != "":
		f.add(HealthBusy, "major-upgrade", "", "major upgrade to "+m.To.Target.Version+": "+phase, "ferryman rollout status")
	}
}

func (f *findings) state(r model.Report) {
	s := r.State
	if refused := s.Refused; refused != nil && (s.Accepted == nil || refused.At.After(s.Accepted.At)) {
		f.add(HealthWarning, "desired-rejected", "", "the newest desired state was rejected: "+
			strings.ReplaceAll(refused.Reason, "\n", "; "), "")
	}
	if s.Failover != nil && assess.Writes(r).Code != "failover" { // or it has been reported with writes
		f.add(HealthCritical, "failover", s.NodeName(s.Failover.From),
			because("a failover is in progress", s.Failover.Why), "ferryman status")
	}
	for _, e := range slices.Backward(s.Events) {
		if e.ReportsDataLoss() && r.Time.Sub(e.Time) < lossMatters {
			f.add(HealthWarning, codeDataLoss, s.NodeName(e.Node), e.Text, "ferryman events")
		}
	}
	for _, gap := range model.MergeGaps(s.Slots.RecentGaps(r.Time)) {
		f.add(HealthWarning, string(model.EventSlotGap), "", gap.String(), "ferryman events")
	}
}

func (f *findings) node(r model.Report, m model.Member) {
	if fault, planned := nodeFault(r, m); planned {
		f.add(HealthBusy, "node-busy", m.Name, m.Name+": "+strings.TrimPrefix(fault, "is "), "")
	} else if fault != "" {
		f.add(HealthWarning, "node-unhealthy", m.Name, m.Name+": "+fault, "ferryman status")
	}
}

// ferrymanCommand finds a command that a message recommends.
var ferrymanCommand = regexp.MustCompile("`(ferryman [^`]{1,200})`")

// attention adds the warnings from the Attention section of `ferryman status`.
func (f *findings) attention(r model.Report) {
	nodes := map[string]bool{}
	for id, m := range r.State.Members {
		nodes[string(id)], nodes[m.Name] = true, true
	}
	for _, row := range render.Attention(r) {
		subject, text, node, command := row[0].Text, row[1].Text, "", ""
		code := strings.ToLower(strings.ReplaceAll(subject, " ", "-"))
		if nodes[subject] {
			code, node = "node-warning", subject
		}
		switch m, _ := r.State.Member(node); {
		case node != "" && text == model.Shorten(render.Absence(r, m)):
			continue // reported for its node
		case row[0].Tone != render.ToneWarn && row[0].Tone != render.ToneBad:
			continue
		case code == "slot": // reported as a slot gap
			continue
		case code == "quarantined": // it outlasts the failed rollout, and needs no action
			continue
		case code == "quorum" && (r.State.Rollout.Open() && len(r.State.Rollout.Updates) > 0 || r.State.ActiveTurn() != ""):
			continue // an unplanned absence is reported for its node
		case code == "rollout-paused" && r.State.Rollout.Open(), strings.HasPrefix(code, "backup"):
			continue // reported with the rollout or the backups
		}
		if m := ferrymanCommand.FindStringSubmatch(text); m != nil {
			command = m[1]
		}
		f.add(HealthWarning, code, node, subject+": "+text, command)
	}
}

// gaps adds the keys of the desired state that need an operator to take effect.
func (f *findings) gaps(r model.Report) {
	for _, g := range effect.Gaps(r) {
		switch {
		case g.Key == "nodes" && g.Node == "" && r.State.MissingNodes() > 0:
			f.add(HealthWarning, "too-few-nodes", "", g.String(), "ferryman status")
		case g.Key == "database.failover.mode" && g.Stuck && r.State.FailoverMode() == model.FailoverAutomatic:
			f.add(HealthWarning, "failover-inactive", g.Node, g.String(), "ferryman status")
		case g.Stuck && !g.InRollout:
			f.add(HealthWarning, "not-in-effect", g.Node, g.String(), "ferryman rollout status")
		}
	}
}

// nodeFault returns a phrase that says why a node is not healthy, or "". planned reports that the
// condition is part of a change in progress.
func nodeFault(r model.Report, m model.Member) (fault string, planned bool) {
	v := r.View.Nodes[m.ID]
	if r.State.Rollout != nil {
		_, planned = r.State.Rollout.Updates[m.ID]
	}
	t := r.State.Turns[m.ID]
	planned = planned || r.State.Shutdown != nil || (t.Away() || t.Drains()) && t.Failure == ""
	held := render.MajorNodeState(r.State, m.ID)
	switch _, absent := r.View.UnplannedAbsence(&r.State, m.ID, r.Time); {
	case absent:
		return render.Absence(r, m), false
	case m.Want == model.WantLeaving:
		return because("leaving", m.Why), !m.Lost
	case m.Want == model.WantMaintenance:
		return cmp.Or(render.Absence(r, m), "in maintenance"), true
	case !v.Known && v.Error == "":
		return "not seen by the Raft leader yet", true
	case !v.Reachable:
		return "unreachable", planned
	case r.State.Major.IsReserve(m.ID): // the way back says what is wrong with its database
		return "", false
	case held != "":
		return held, true
	case len(v.Status.Services) < len(m.Services):
		return "not reporting all of its services", planned
	}
	for _, svc := range v.Status.Services {
		in, state := svc.Instance, render.ServiceState(r, m.ID, svc)
		switch {
		case state.Tone == render.ToneMuted: // a spare
		case in.Work != nil && !in.Healthy:
			return state.Text, true
		case !in.Running || in.Unobservable != "":
			return because(state.Text, in.Unobservable), planned
		case !in.Healthy || in.Diverged:
			return state.Text, planned || r.State.Switchover != nil
		case v.Stalled() && svc.Slot == r.State.Primary.Slot:
			return state.Text, planned
		}
	}
	return "", false
}

func because(what, why string) string {
	if why == "" {
		return what
	}
	return what + ": " + why
}
