package render

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/effect"
	"ferryman/model"
	"ferryman/upgrade"
)

// Rollout prints the rollout's progress, the running steps and the waits.
func Rollout(w io.Writer, rep model.Report, o Options) error {
	p, r := newPage(w, o), report{rep}
	r.refused(p)
	r.rollout(p)
	r.gaps(p)
	r.major(p)
	r.findings(p)
	r.now(p)
	r.waits(p)
	r.attention(p)
	return p.err
}

// History prints the finished rollouts, newest first.
func History(w io.Writer, rep model.Report, o Options) error {
	p, r := newPage(w, o), report{rep}
	all := Ended(r.State)
	if len(all) == 0 {
		p.printf("no rollout has finished yet")
	}
	for _, one := range all {
		r.oneRollout(p, one)
		for _, part := range model.Parts {
			for _, c := range one.Parts[part].Finished {
				p.printf("          updated %s in %s",
					strings.TrimSpace(r.placedName(c.Node, c.Service)+" "+c.Version), took(c.Ended.Sub(c.Began)))
			}
		}
	}
	return p.err
}

// Ended returns the finished rollouts, newest first, including State.Rollout if it has finished.
func Ended(s model.State) []model.Rollout {
	all := slices.Clone(s.Past)
	if s.Rollout != nil && !s.Rollout.Open() {
		all = append(all, *s.Rollout)
	}
	slices.Reverse(all)
	return all
}

// kindLabels replaces obscure event kinds in the table.
var kindLabels = map[string]string{"passage": "update", "document": "desired-state"}

// Events prints the events, oldest first.
func Events(w io.Writer, rep model.Report, o Options) error {
	p, r := newPage(w, o), report{rep}
	var rows [][]text
	for _, e := range r.State.Events {
		look := plain
		if e.Bad {
			look = red
		}
		who := ""
		if e.Node != "" {
			who = r.name(e.Node)
		}
		at, kind := e.Time.UTC().Format(time.DateTime), cmp.Or(kindLabels[e.Kind], e.Kind)
		rows = append(rows, []text{{at, dim}, {s: who}, {kind, look}, {oneLine(eventText(e)), look}})
	}
	p.table("", nil, rows)
	return p.err
}

// oneLine joins the lines of a quoted error or log, so that each event is one row of its table.
func oneLine(s string) string {
	lines := strings.FieldsFunc(s, func(r rune) bool { return r == '\n' || r == '\r' })
	for i, line := range lines {
		if lines[i] = strings.TrimSpace(line); i < len(lines)-1 && !strings.HasSuffix(lines[i], ":") {
			lines[i] += " |"
		}
	}
	return strings.Join(lines, " ")
}

// Plan prints the planner's next actions and its waits.
func Plan(w io.Writer, rep model.Report, o Options) error {
	p, r := newPage(w, o), report{rep}
	var rows [][]text
	for _, s := range r.Decision.Steps {
		row := r.step(s)
		rows = append(rows, []text{{"step", dim}, row[0], row[2]})
	}
	for _, m := range r.Decision.Transitions {
		rows = append(rows, []text{{"change", dim}, {s: r.transition(m)}, {m.Reason, dim}})
	}
	for _, c := range r.Decision.Cancel {
		rows = append(rows, []text{{"cancel", dim}, {s: fmt.Sprintf("step %d", c.Step)}, {c.Reason, dim}})
	}
	switch {
	case len(rows) > 0:
		p.heading("Next")
		p.table("  ", nil, rows)
	case len(r.waitRows()) > 0:
		p.printf("no operation can run now")
	default:
		p.printf("nothing to do")
	}
	for _, warning := range append(DowngradeWarnings(r.State), UnreplicatedWarnings(rep)...) {
		p.line(text{"warning: ", amber}, text{s: warning})
	}
	r.major(p)
	r.findings(p)
	r.now(p)
	r.waits(p)
	return p.err
}

func hasSucceeded(one *model.Rollout) bool {
	return one != nil && !one.Open() &&
		!slices.ContainsFunc(model.Parts[:], func(part model.Part) bool { return one.Parts[part].Status != model.PartComplete })
}

// Unfinished returns what keeps the changes of a complete rollout from being in effect, or "".
func Unfinished(r model.Report) string {
	if !hasSucceeded(r.State.Rollout) {
		return ""
	}
	for _, g := range effect.Gaps(r) {
		if !g.InRollout && g.Delays(r.State) {
			return g.Condition()
		}
	}
	return ""
}

// gaps prints the keys that are not in effect, unless the rollout's lines account for them.
func (r report) gaps(p *page) {
	var rows [][]text
	for _, g := range effect.Gaps(r.Report) {
		if row := []text{{g.Key, amber}, {s: g.Node}, {s: g.Cause}}; g.Stuck && (!g.InRollout || g.Node != "") {
			rows = append(rows, []text{{g.Key, red}, row[1], {s: g.Cause + "; " + g.Remedy}})
		} else if !g.InRollout {
			rows = append(rows, row)
		}
	}
	p.section("Not in effect", nil, rows)
}

// rolloutSummary prints a successful rollout on one line, and any other in full.
func (r report) rolloutSummary(p *page) {
	one := r.State.Rollout
	if !hasSucceeded(one) || Unfinished(r.Report) != "" {
		r.rollout(p)
		return
	}
	p.line(text{"Rollout ", dim}, text{s: fmt.Sprintf("generation %d, completed %s ago", one.Generation, r.ago(one.Ended))})
}

func (r report) rollout(p *page) {
	if r.State.Rollout == nil {
		p.line(text{"Rollout ", dim}, text{s: "none"})
		return
	}
	if what := Unfinished(r.Report); what != "" {
		one := r.State.Rollout
		p.line(text{"Rollout ", dim}, text{s: fmt.Sprintf("generation %d, started %s ago, ", one.Generation, r.ago(one.Opened))},
			text{PartStatus(model.PartOpen), amber}, text{s: ": " + what})
		return
	}
	r.oneRollout(p, *r.State.Rollout)
	for _, id := range slices.Sorted(maps.Keys(r.State.Rollout.Updates)) {
		one := r.State.Rollout.Updates[id]
		placed, _ := r.State.Topology.Find(id, one.Service)
		part, name := r.State.Rollout.Parts[one.Part], r.placedName(id, one.Service)
		what := fmt.Sprintf("updating %s (%s) to %s", name, one.Part, goal(one.Goal.For(placed.Role)))
		if !part.First && goal(part.From.For(placed.Role)) == goal(part.To.For(placed.Role)) {
			what = fmt.Sprintf("restarting %s (%s)", name, one.Part)
			if one.Part == model.PartDatabase && part.From.Target.RestartGeneration == part.To.Target.RestartGeneration {
				what = fmt.Sprintf("reconfiguring %s (%s)", name, one.Part)
			}
		}
		p.line(text{"        ", dim}, text{s: what + ", started " + r.ago(one.Began) + " ago"})
	}
	if why := HeldUp(r.Report); why != "" {
		p.line(text{"        ", dim}, text{"blocked: " + why, red})
	}
}

// HeldUp returns the failed preflight check that blocks the rollout, such as an unknown parameter,
// or "" if there is none.
func HeldUp(rep model.Report) string {
	if !rep.State.Rollout.Open() {
		return ""
	}
	for _, w := range rep.Decision.Waits {
		if w.Code == "preflight" {
			return model.Brief(w.Reason)
		}
	}
	return ""
}

func (r report) oneRollout(p *page, one model.Rollout) {
	when := "started " + r.ago(one.Opened) + " ago"
	if !one.Ended.IsZero() {
		when = "finished " + r.ago(one.Ended) + " ago, took " + took(one.Ended.Sub(one.Opened))
	}
	p.line(text{"Rollout ", dim}, text{s: fmt.Sprintf("generation %d, %s", one.Generation, when)})
	for _, name := range model.Parts {
		part, ok := one.Parts[name]
		if !ok {
			continue
		}
		parts := []text{{"        ", dim}, {s: fmt.Sprintf("%-9s", name)},
			{PartStatus(part.Status), partStyle(part.Status)}, {s: ", " + change(part)}}
		if n := len(part.Finished); n > 0 && !one.Ended.After(one.Opened) {
			parts = append(parts, text{s: "; updated " + r.updated(part.Finished)})
		}
		if part.Reason != "" {
			parts = append(parts, text{s: ": " + model.Brief(part.Reason)})
		}
		p.line(parts...)
	}
}

func (r report) updated(all []model.FinishedUpdate) string {
	var names []string
	for _, c := range all {
		if name := r.placedName(c.Node, c.Service); !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}

// change describes what a part changes: the version, or else the parameters or restart.
func change(part model.PartProgress) string {
	from, to := part.From.Target, part.To.Target
	switch {
	case part.First, part.From.Generation == part.To.Generation: // there is no previous version
		return goal(part.To)
	case from.Version != to.Version:
		return goal(part.From) + " → " + goal(part.To)
	}
	var with []string
	if from.RestartGeneration != to.RestartGeneration {
		with = append(with, "a rolling restart")
	}
	if !maps.Equal(from.Parameters, to.Parameters) {
		with = append(with, "changed parameters")
	}
	if !maps.Equal(from.Versions, to.Versions) {
		with = append(with, "a different version for one of the roles")
	}
	if part.From.Template != part.To.Template {
		with = append(with, fmt.Sprintf("hosts of template %q", part.To.Template))
	}
	with = append(with, part.To.PackagesSince(part.From)...)
	if len(with) == 0 {
		return goal(part.To) + " (unchanged)"
	}
	return goal(part.To) + " with " + strings.Join(with, " and ")
}

func goal(k model.Goal) string { return cmp.Or(k.Target.Version, "the installed version") }

// PartStatus returns the status of a rollout part in words.
func PartStatus(s model.PartStatus) string {
	switch s {
	case model.PartOpen:
		return "in progress"
	case model.PartReverting:
		return "rolling back"
	case model.PartReverted:
		return "rolled back"
	}
	return string(s)
}

func partStyle(s model.PartStatus) style {
	switch s {
	case model.PartComplete:
		return green
	case model.PartReverting, model.PartHalted, model.PartReverted:
		return red
	}
	return amber
}

// UnreplicatedWarnings says how the pending rollout treats data that only the primary has. If found
// is not empty, it is used instead of the primary's report.
func UnreplicatedWarnings(r model.Report, found ...string) []string {
	s := r.State
	primary, _ := upgrade.GiveUpSlotCopies(s, r.View).Nodes[s.Primary.Node].Status.Service(s.Primary.Slot)
	if len(found) > 0 {
		primary.Instance.Unreplicated = found
	}
	part := s.Rollout.Part(model.PartDatabase)
	complete, known := s.Complete[model.PartDatabase]
	pending := s.Rollout.Open() && !part.Status.Done() && !part.From.Target.Equal(part.To.Target) ||
		s.Stale() && !complete.Target.Equal(s.Desired(model.PartDatabase).Target)
	lost := strings.Join(primary.Instance.Unreplicated, ", ")
	switch prefix := "if the rollout has to restart the primary " + s.NodeName(s.Primary.Node); {
	case !known || !pending || lost == "", s.Major.Undecided(), s.Converted(part):
		return nil
	case upgrade.RestartsInPlace(s.Policy(), primary):
		return []string{prefix + ", it will do so in place, and writes will be unavailable meanwhile, because " +
			"a switchover would lose " + lost + "; set rollout.primaryUpdate: switchover to accept that loss"}
	default:
		return []string{prefix + ", the switchover will lose " + lost + "; remove rollout.primaryUpdate to " +
			"restart it in place"}
	}
}

// transitions describes each change of the cluster state. NODE, PART and STATUS are placeholders.
var transitions = map[model.TransitionKind]string{
	model.TransitionBeginUpdate:     "start updating NODE (PART)",
	model.TransitionEndUpdate:       "finish updating NODE",
	model.TransitionPart:            "mark the rollout (PART) as STATUS",
	model.TransitionSupersede:       "start the rollout of the new desired state",
	model.TransitionUpdateAgent:     "update the agent on NODE to the cluster's version",
	model.TransitionBeginSwitchover: "start a switchover to NODE",
	model.TransitionAbortSwitchover: "abort the switchover",
	model.TransitionEndSwitchover:   "finish the switchover",
	model.TransitionBeginFailover:   "start a failover",
	model.TransitionAbortFailover:   "cancel the failover",
	model.TransitionFenced:          "record that the old primary is fenced",
	model.TransitionManageSync:      "record who configures synchronous replication",
	model.TransitionSyncReplicas:    "record the number of synchronous replicas",
	model.TransitionHistory:         "record the new timeline or replication ID of NODE",
	model.TransitionPrimary:         "make NODE the primary",
	model.TransitionLease:           "change the primary's lease",
	model.TransitionSuspend:         "let the primary serve without a Raft leader",
	model.TransitionEndSuspension:   "end the suspension for stopped agents",
	model.TransitionAcknowledgeStop: "let the agent on NODE exit",
	model.TransitionWant:            "mark NODE as STATUS",
	model.TransitionForget:          "remove NODE from the cluster",
	model.TransitionEndHold:         "end the expired freeze or rollout pause",
	model.TransitionForgetRequest:   "mark the request for new hosts as finished",
	model.TransitionRaiseFormat:     "upgrade the state format",
	model.TransitionSlots:           "record the primary's logical replication slots",
	model.TransitionKeys:            "advance the key rotation",
	model.TransitionEndNodeRequest:  "finish the restart or reinit of NODE",
	model.TransitionRunSchedule:     "start the scheduled switchover to NODE",
	model.TransitionBeginBootstrap:  "start restoring a backup to create the cluster's database",
	model.TransitionPlaceRestore:    "restore a copy of the database on NODE",
	model.TransitionFenceRestore:    "stop writes on NODE for the restore",
	model.TransitionCommitRestore:   "replace the cluster's data with the restored copy on NODE",
	model.TransitionAbortRestore:    "abandon the restore attempt on NODE",
	model.TransitionEndRestore:      "finish the restore",
	model.TransitionTopology:        "change the topology",
	model.TransitionPausePoolers:    "pause the poolers",
	model.TransitionResumePoolers:   "resume the poolers",
	model.TransitionDropSchedule:    "skip the scheduled switchover",
	model.TransitionDemoteCluster:   "demote the cluster to a standby",
	model.TransitionStandbySeeded:   "record that NODE has copied the source cluster's database",
	model.TransitionPromoteCluster:  "promote the standby cluster, with NODE as its primary",
	model.TransitionExpirePromotion: "cancel the expired promotion",
	model.TransitionBeginMajor:      "start the rehearsal of the major upgrade",
	model.TransitionMajor:           "move the major upgrade to phase STATUS",
	model.TransitionWayBack:         "record whether the way back is complete",

	model.TransitionUnreplicated:       "record the data that only NODE has",
	model.TransitionRoleDefaults:       "fit the parameters to the hosts",
	model.TransitionReplicateByDefault: "replicate new tables by default",
}

func (r report) transition(t model.Transition) string {
	if t.Kind == model.TransitionWant && t.Want == model.WantActive && t.Lost {
		return "report data loss"
	}
	fill := strings.NewReplacer("NODE", r.name(t.Node), "PART", string(t.Part),
		"STATUS", cmp.Or(string(t.Want), string(t.Phase), PartStatus(t.Status)))
	return fill.Replace(cmp.Or(transitions[t.Kind], string(t.Kind)))
}
