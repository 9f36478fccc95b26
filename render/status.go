package render

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/agent/state/proof"
	"ferryman/model"
)

// Status prints the overview: write availability, nodes, operations in progress and warnings.
func Status(w io.Writer, rep model.Report, o Options) error {
	p, r := newPage(w, o), report{rep}
	r.writes(p, assess.Writes(r.Report))
	r.header(p)
	r.primary(p)
	r.poolers(p)
	r.standby(p)
	r.schedule(p)
	r.backups(p)
	r.rolloutSummary(p)
	r.major(p)
	r.hostWork(p)
	p.line()
	r.nodes(p)
	r.details(p)
	r.nodeSettings(p)
	r.now(p)
	r.waits(p)
	r.attention(p)
	return p.err
}

func (r report) header(p *page) {
	a := r.State.Accepted
	name := orDash(model.ClusterName(r.State.Cluster))
	if a != nil && a.Document.Cluster != "" {
		name = a.Document.Cluster
	}
	if a == nil {
		p.line(text{"Cluster ", dim}, text{name, bold}, text{s: "   no desired state has been accepted yet"})
	} else {
		d := a.Document
		note := r.showRunning(model.PartDatabase, &d.Database.Version, "") +
			r.showRunning(model.PartAgents, &d.Agent.Version, "agent ")
		p.line(text{"Cluster ", dim}, text{name, bold},
			text{s: fmt.Sprintf("   %s (generation %d, accepted %s ago%s)", summarize(d), d.Generation, r.ago(a.At), note)})
	}
	r.refused(p)
}

// showRunning replaces a desired version that no node runs with the one that they do, and returns a
// clause that says why.
func (r report) showRunning(part model.Part, version *string, prefix string) string {
	progress := r.State.Rollout.Part(part)
	running, desired := progress.From.Target.Version, *version
	var why string
	switch m := r.State.Major; {
	case progress.To.Target.Version != desired || running == desired:
		return ""
	case progress.Status == model.PartReverted:
		why = "was rolled back"
	case part != model.PartDatabase || m == nil || m.To.Target.Version != desired:
		return ""
	case m.Undecided():
		why = "is pending"
	case m.In(model.MajorFailed):
		why = "has failed"
	default:
		return ""
	}
	*version = running
	return "; " + prefix + desired + " " + why
}

// refused prints why the newest desired state was rejected, if it was.
func (r report) refused(p *page) {
	if f := Refused(r.State); f != nil {
		p.line(text{"Refused ", red}, text{s: fmt.Sprintf("a new desired state %s ago, so nothing changed: %s",
			r.ago(f.At), strings.ReplaceAll(f.Reason, "\n", "; "))})
	}
}

// Refused returns the rejection of the newest desired state, or nil if that state was accepted.
func Refused(s model.State) *model.Refusal {
	if f := s.Refused; f != nil && (s.Accepted == nil || f.At.After(s.Accepted.At)) {
		return f
	}
	return nil
}

// primary prints the primary, and what protects it.
func (r report) primary(p *page) {
	s := r.State
	if s.Primary.Epoch == 0 || s.Accepted == nil {
		return
	}
	p.line(text{"Primary ", dim}, text{r.name(s.Primary.Node), bold}, text{s: "   "},
		r.failoverMode(), text{s: r.replicationMode()})
}

func (r report) failoverMode() text {
	s, l := r.State, r.State.Primary.Lease
	switch enforced := l.IsEnforced(); {
	case s.Unmanaged != nil:
		return text{"no failover while Ferryman is paused", amber}
	case s.Shutdown.KeepsStopped():
		return text{s: "no failover while the cluster is stopped"}
	case s.Frozen != nil:
		return text{"no automatic failover while the cluster is frozen", amber}
	case enforced && r.View.Voters() < 3:
		return text{fmt.Sprintf("automatic failover is impossible (needs 3 Raft voters, has %d)", r.View.Voters()), amber}
	case enforced && proof.FailoverSuspension(s, r.Time) != "":
		return text{proof.FailoverSuspension(s, r.Time), amber}
	case enforced && l.Longest > l.Length && l.Longest > model.MaxLeaseTTL:
		return text{fmt.Sprintf("automatic failover would be delayed: an earlier lease of %s has not expired; "+
			"`ferryman switchover` ends it", l.Longest), amber}
	case enforced && l.Longest > l.Length:
		return text{s: fmt.Sprintf("failover is automatic (lease %s; an earlier lease of %s has not expired)",
			l.Length, l.Longest)}
	case enforced:
		return text{s: fmt.Sprintf("failover is automatic (lease %s)", l.Length)}
	case s.FailoverMode() == model.FailoverAutomatic && s.Suspension != nil:
		return text{"automatic failover is suspended until the stopped agents are back", amber}
	case s.FailoverMode() == model.FailoverAutomatic:
		return text{"automatic failover is not active yet", amber}
	}
	return text{s: "failover is manual"}
}

// replicationMode returns the guarantee that a failover can rely on, as a suffix of the line.
func (r report) replicationMode() string {
	s := r.State
	view := r.View.Nodes[s.Primary.Node]
	svc, _ := view.Status.Service(s.Primary.Slot)
	in := svc.Instance
	// Trust the primary's own report: an operator may have turned synchronous replication off, and
	// the replicated state is not updated during a pause.
	turnedOff := view.Reachable && in.Writable && in.Unobservable == "" && in.SyncReplicas == 0
	switch n := s.Primary.SyncReplicas; {
	case turnedOff && s.Accepted.Document.Database.Guarantees() > 0:
		return ", commits are NOT synchronous although durability is required"
	case turnedOff && s.Unmanaged != nil:
		return ""
	case n == 1:
		return ", 1 synchronous replica"
	case n > 1:
		return fmt.Sprintf(", %d synchronous replicas", n)
	case s.Primary.Lease.IsEnforced() && s.Accepted.Document.Database.Guarantees() > 0:
		return ", synchronous replicas are required but have not caught up yet"
	case s.Primary.Lease.IsEnforced() && s.ForbidsLoss():
		return ", no synchronous replica (a failover would wait for the primary's data)"
	case s.Primary.Lease.IsEnforced():
		limit := s.Accepted.Document.WithDefaults().Database.Failover.MaxLagBytes
		return ", asynchronous replication (maxLagBytes " + limit.Human() + ")"
	}
	return ""
}

// summarize returns the node count and versions of a desired state.
func summarize(d model.Document) string {
	parts := []string{fmt.Sprintf("%d nodes", d.Nodes)}
	if d.Nodes == 1 {
		parts[0] = "1 node"
	}
	if d.Database.Engine != "" || d.Database.Version != "" {
		parts = append(parts, strings.TrimSpace(d.Database.Engine+" "+d.Database.Version))
	}
	if d.Agent.Version != "" {
		parts = append(parts, "agent "+d.Agent.Version)
	}
	return strings.Join(parts, ", ")
}

func (r report) now(p *page) {
	rows := r.restoreRows()
	if s := r.State.Switchover; s != nil {
		stage := "not committed yet"
		if s.Committed {
			stage = "committed"
		}
		if s.Back != "" {
			stage = "aborting: " + model.Brief(s.Back)
		}
		rows = append(rows, []text{{s: fmt.Sprintf("switchover %s → %s", r.name(s.From), r.name(s.To))}, {s: r.ago(s.Began)},
			{s: stage + " (" + s.By + ")", style: dim}})
	}
	if f := r.State.Failover; f != nil {
		stage := "waiting for " + r.name(f.From) + " to be fenced"
		if f.Proof != "" {
			stage = r.name(f.From) + " is fenced: " + f.Proof
		}
		rows = append(rows, []text{{"failover from " + r.name(f.From), red}, {s: r.ago(f.Began)},
			{s: model.Brief(f.Why) + "; " + stage, style: dim}})
	}
	for _, s := range r.State.Steps {
		if s.Open() {
			rows = append(rows, r.step(s))
		}
	}
	p.section("In progress", nil, rows)
}

func (r report) step(s model.Step) []text {
	what := string(s.Op) + " " + r.name(s.Node)
	if s.Service != "" {
		what += "/" + s.Service
	}
	if s.Args.Version != "" {
		what += " " + s.Args.Version
	}
	if s.Args.Upkeep != nil {
		what += ": " + s.Args.Upkeep.Action
	}
	note := string(s.Rule)
	if s.Attempt > 1 {
		note += fmt.Sprintf(", attempt %d", s.Attempt)
	}
	return []text{{s: what}, {s: r.ago(s.Since)}, {s: because(note, r.stepProgress(s)), style: dim}}
}

func (r report) waits(p *page) { p.section("Waits", nil, r.waitRows()) }

func (r report) waitRows() [][]text {
	var rows [][]text
	for _, w := range r.Decision.Waits {
		if w.Code == "complete" || w.Code == "idle" {
			continue // the planner's way of saying that nothing is pending
		}
		if w.Code == "reserve" && r.reserveCommands() != "" && assess.Writes(r.Report).Status == model.WritesAvailable {
			continue // the lines about the reserve have said it
		}
		who := ""
		if w.Node != "" {
			who = r.name(w.Node)
		}
		rows = append(rows, []text{{string(w.Rule), dim}, {s: who}, {s: model.Brief(w.Reason)}})
	}
	return rows
}

// pendingAgentRestart describes a node whose package was upgraded while its agent was running.
func pendingAgentRestart(v model.NodeStatus) string {
	return fmt.Sprintf("agent version %s is installed but %s is still running; increase "+
		"agent.restartGeneration in the desired state for a rolling restart", v.Installed, v.Agent.Version)
}

// attention prints what an operator should look at: pauses, quarantines and problems.
func (r report) attention(p *page) {
	var rows [][]text
	add := func(look style, what, detail string) {
		rows = append(rows, []text{{what, look}, {s: detail}})
	}
	hold := func(what, lift string, h *model.Hold) {
		if h == nil {
			return
		}
		detail := because("by "+h.By+" "+r.ago(h.At)+" ago", h.Reason)
		if !h.Until.IsZero() {
			detail += "; expires in " + r.until(h.Until)
		}
		add(amber, what, detail+"; to end it, run `"+lift+"`")
	}
	hold("rollout paused", "ferryman rollout resume", r.State.Paused)
	hold("Ferryman paused", "ferryman resume", r.State.Unmanaged)
	hold("frozen", "ferryman unfreeze", r.State.Frozen)
	if a := r.State.Accepted; a != nil && a.Document.Paused {
		add(amber, "rollout paused", "by the desired state (paused: true)")
	}
	rows = slices.Concat(rows, r.majorProblems(), r.backupProblems(), r.hostProblems())
	for _, warning := range SettingsWarnings(r.Report) {
		add(amber, "settings", warning)
	}
	for _, gap := range model.MergeGaps(r.State.Slots.RecentGaps(r.Time)) {
		add(red, "slot", gap.String()+" ("+r.ago(gap.At)+" ago)")
	}
	var missing []string
	for _, m := range r.members() {
		if absence := Absence(r.Report, m); absence != "" {
			add(amber, m.Name, absence)
		}
		if r.View.Raft[m.ID] == model.Voter && !r.View.Nodes[m.ID].Reachable {
			missing = append(missing, m.Name)
		}
	}
	if voters := r.View.Voters(); voters > 2 && voters-len(missing) == voters/2+1 {
		add(amber, "quorum", fmt.Sprintf("only %d of %d Raft voters are reachable (not %s); losing another "+
			"breaks the quorum and prevents failover", voters-len(missing), voters, strings.Join(missing, ", ")))
	}
	for _, digest := range slices.Sorted(maps.Keys(r.State.Quarantined)) {
		q := r.State.Quarantined[digest]
		what := fmt.Sprintf("%s since generation %d (`ferryman rollout lift %s` allows it again)", q.Key, q.Generation, q.Key)
		if !r.rolloutShows(q.Reason) {
			what += ": " + model.Brief(q.Reason)
		}
		add(red, "quarantined", what)
	}
	if outlook := r.diskOutlook(); outlook != "" {
		add(amber, "disks", outlook)
	}
	if h := r.State.HostRequest; h != nil {
		state := "not accepted yet"
		if h.Answered {
			state = "accepted"
		}
		add(dim, "hosts", fmt.Sprintf("requested a total of %d hosts from the api-server %s ago, %s",
			h.Total, r.ago(h.At), state))
	}
	for _, m := range r.members() {
		if v := r.View.Nodes[m.ID].Status; v.Installed != "" {
			add(amber, m.Name, pendingAgentRestart(v))
		}
		for _, problem := range r.View.Nodes[m.ID].Status.Problems {
			add(red, m.Name, problem)
		}
		if problem := PoolerProblem(r.View.Nodes[m.ID].Status); problem != "" {
			add(red, m.Name, problem)
		}
		for _, svc := range r.View.Nodes[m.ID].Status.Services {
			if MajorNodeState(r.State, m.ID) != "" { // a replica logs that the primary was stopped
				svc.Instance.LastError = ""
			}
			for _, condition := range conditions(svc.Instance, r.Time) {
				add(condition.style, m.Name, condition.s)
			}
		}
		if aside := r.preserved(r.View.Nodes[m.ID].Status); aside != "" {
			add(dim, m.Name, aside)
		}
	}
	p.section("Attention", nil, rows)
}

// preserved describes a node's preserved data directories, which only an operator removes.
func (r report) preserved(v model.NodeStatus) string {

	var size model.Bytes
	var oldest time.Time
	var paths []string
	for _, svc := range v.Services {
		for _, a := range svc.Instance.SetAside {
			size += a.Bytes
			paths = append(paths, a.Path)
			if oldest.IsZero() || a.Since.Before(oldest) {
				oldest = a.Since
			}
		}
	}
	if len(paths) == 0 {
		return ""
	}
	advice := "check them for lost writes, then"
	if r.State.Topology != nil { // files are replaced only while the rest of the group has all writes
		advice = "once the service is healthy,"
	}
	return fmt.Sprintf("%s of old data are preserved (oldest: %s ago); %s "+
		"run `ferryman set-aside remove` on that host: %s",
		size.Human(), r.ago(oldest), advice, strings.Join(paths, " "))
}

// rolloutShows reports whether the rollout's lines already contain reason.
func (r report) rolloutShows(reason string) bool {
	if r.State.Rollout != nil {
		for _, part := range r.State.Rollout.Parts {
			if part.Reason == reason {
				return true
			}
		}
	}
	return false
}
