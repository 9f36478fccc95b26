package fleet

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/agent/plan/assess"
	"ferryman/agent/state/ancestry"
	"ferryman/model"
	"ferryman/render"
)

// The problem codes that the api-server itself determines.
const (
	// CodeStale means that the last report is too old.
	CodeStale = "stale"
	// CodeNoReport means that no report has arrived yet.
	CodeNoReport = "no-report"
	// CodeInvalidFile means that the desired state file is missing or invalid.
	CodeInvalidFile = "invalid-file"
	// CodePendingFile means that a change of the desired state file may be incomplete.
	CodePendingFile = "pending-file"
)

// Limits that keep a summary small, whatever a report contains.
const (
	maxProblems = 20
	maxVersions = 8
	maxText     = 600
	maxWord     = 100
)

// Summarize returns the part of a summary that depends only on the report. Call Judge to finish it.
func Summarize(r model.Report) Summary {
	s := Summary{Writes: assess.Writes(r), Nodes: len(r.State.Members), Rollout: rolloutOf(r)}
	s.Writes.On, s.Writes.Reason = clip(s.Writes.On, maxText), clip(s.Writes.Reason, maxText)
	s.Writes.Code = clip(s.Writes.Code, maxWord)
	if s.Writes.Status != model.WritesAvailable && s.Writes.Status != model.WritesUnavailable {
		s.Writes.Status = model.WritesUnknown
	}
	s.Leader = clip(r.State.NodeName(r.View.Self), maxWord)
	if p := r.State.Primary; p.Epoch > 0 {
		s.Primary = clip(r.State.NodeName(p.Node), maxWord)
	}
	if a := r.State.Accepted; a != nil {
		s.Generation, s.Engine = a.Document.Generation, clip(a.Document.Database.Engine, maxWord)
	}
	for _, m := range members(r) {
		status := r.View.Nodes[m.ID].Status
		s.AgentVersions = append(s.AgentVersions, clip(status.Agent.Version, maxWord))
		for _, svc := range status.Services {
			s.Engine = cmp.Or(s.Engine, clip(svc.Engine, maxWord))
			s.Versions = append(s.Versions, clip(svc.Instance.Version, maxWord))
		}
		if fault, _ := nodeFault(r, m); fault == "" {
			s.HealthyNodes++
		}
	}
	s.Versions, s.AgentVersions = distinct(s.Versions), distinct(s.AgentVersions)
	if lags := Lags(r); len(lags) > 0 {
		s.LagBytes = new(slices.Max(slices.Collect(maps.Values(lags))))
	}
	disk, _, _ := render.DiskForecast(r)
	s.DiskFullIn = disk.FullIn
	if b := cmp.Or(r.Backups, r.SecondBackups); b != nil {
		s.Backup = &Backup{}
		if b.Last != nil {
			s.Backup.Last = b.Last.Ended
		}
		if n := len(b.Ranges); n > 0 {
			s.Backup.RestorableFrom, s.Backup.RestorableTo = b.Ranges[n-1].From, b.Ranges[n-1].To
		}
	}
	if n := len(r.State.Events); n > 0 {
		e := r.State.Events[n-1]
		s.LastEvent = &model.Event{Seq: e.Seq, Time: e.Time, Kind: clip(e.Kind, maxWord), Bad: e.Bad,
			Code: model.EventCode(clip(string(e.Code), maxWord)), Text: clip(model.Brief(e.Text), maxText)}
	}
	s.Problems = mostUrgent(problems(r, s))
	return s
}

// IsStale reports whether the cluster has no current report. Its health can be critical even so.
func (s Summary) IsStale() bool { return s.Writes.Code == CodeStale || s.Writes.Code == CodeNoReport }

// Judge returns s with its health at time now. Name, Reported and Desired must be set; extra are
// the api-server's own problems with the cluster.
func (s Summary) Judge(now time.Time, staleAfter time.Duration, extra ...Problem) Summary {
	all := slices.Clone(s.Problems)
	var stale Problem
	switch {
	case s.Reported.IsZero():
		stale = Problem{Health: HealthStale, Code: CodeNoReport,
			Text: "the cluster has not sent its status yet; check source.url and source.token_file on its nodes"}
	case now.Sub(s.Reported) > staleAfter:
		stale = Problem{Health: HealthStale, Code: CodeStale, Command: "ferryman status",
			Text: "the cluster has stopped reporting: it has no Raft leader, or the leader cannot " +
				"reach the api-server"}
	}
	if stale.Code != "" {
		// Keep only the stale report's critical problems, because that outage may be continuing.
		all = slices.DeleteFunc(all, func(p Problem) bool { return p.Health != HealthCritical })
		for i := range all {
			all[i].Health, all[i].Text = HealthStale, "last reported: "+all[i].Text
		}
		all = slices.Insert(all, 0, stale)
		s.Writes = model.Writes{Status: model.WritesUnknown, Code: stale.Code,
			Reason: "the cluster has not reported its status recently", Since: s.Reported}
	}
	if s.Desired.Error != "" {
		all = slices.DeleteFunc(all, func(p Problem) bool { return p.Code == codeSource })
		all = append(all, Problem{Health: HealthWarning, Code: CodeInvalidFile,
			Text:    clip("the desired state file is not being served: "+s.Desired.Error, maxText),
			Command: strings.TrimSpace("ferryman desired validate " + s.Desired.File)})
	}
	if s.Desired.Pending != "" {
		all = append(all, Problem{Health: HealthWarning, Code: CodePendingFile,
			Text: clip("the changed desired state file is not being served yet: "+s.Desired.Pending, maxText)})
	}
	all = append(all, extra...)
	if stale.Code == CodeNoReport { // a fault on the server is the likely cause, and comes first
		all = append(all[1:], stale)
		for i := range all {
			all[i].Health = HealthStale
		}
	}
	s.Problems, s.Health = mostUrgent(all), HealthOK
	if len(s.Problems) > 0 {
		s.Health = s.Problems[0].Health
	}
	s.Rank = s.Health.rank()
	return s
}

// Sort orders summaries by rank and then by name.
func Sort(all []Summary) {
	slices.SortFunc(all, func(a, b Summary) int { return cmp.Or(a.Rank-b.Rank, cmp.Compare(a.Name, b.Name)) })
}

// Lags returns the replication lag in bytes of each reachable replica, by node name.
func Lags(r model.Report) map[string]int64 {
	lags := map[string]int64{}
	for id, m := range r.State.Members {
		node, name := r.View.Nodes[id], clip(m.Name, maxWord)
		for _, svc := range node.Status.Services {
			in := svc.Instance
			if !node.Reachable || !in.Running || in.Role != model.RoleReplica || r.State.Major.Holds(id) {
				continue
			}
			if lag, known := ancestry.Lag(r, svc); known {
				lags[name] = max(lags[name], int64(lag))
			}
		}
	}
	return lags
}

func (h Health) rank() int { return slices.Index(Healths[:], h) }

func mostUrgent(all []Problem) []Problem {
	// Data loss stays listed for a day, so rank it after equally severe problems that can be fixed.
	urgency := func(p Problem) int {
		if p.Code == codeDataLoss {
			return 2*p.Health.rank() + 1
		}
		return 2 * p.Health.rank()
	}
	slices.SortStableFunc(all, func(a, b Problem) int { return urgency(a) - urgency(b) })
	return slices.Clone(all[:min(len(all), maxProblems)])
}

func members(r model.Report) []model.Member {
	return slices.SortedFunc(maps.Values(r.State.Members), func(a, b model.Member) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
}

func distinct(words []string) []string {
	slices.Sort(words)
	words = slices.DeleteFunc(slices.Compact(words), func(w string) bool { return w == "" })
	return slices.Clone(words[:min(len(words), maxVersions)])
}

// clip limits text to about size bytes.
func clip(text string, size int) string {
	if len(text) <= size {
		return text
	}
	return strings.ToValidUTF8(text[:size], "") + "…"
}

// rolloutOf summarizes the current or latest rollout, or returns nil if there has been none.
func rolloutOf(r model.Report) *Rollout {
	one := r.State.Rollout
	if one == nil {
		return nil
	}
	out := &Rollout{Generation: one.Generation, Started: one.Opened, Ended: one.Ended}
	out.Status, out.Part = rolloutStatus(one)
	part := one.Parts[out.Part]
	out.From, out.To = clip(part.From.Target.Version, maxWord), clip(part.To.Target.Version, maxWord)
	out.Reason = part.Reason
	updated := map[model.NodeID]bool{}
	for _, c := range part.Finished {
		updated[c.Node] = c.Version == "" || c.Version == part.To.Target.Version
	}
	for id, m := range r.State.Members {
		if m.Witness && out.Part == model.PartDatabase {
			continue
		}
		out.Total++
		if updated[id] || part.Status == model.PartComplete {
			out.Updated++
		}
	}
	if out.Status == RolloutRunning {
		waitsForRollout := func(w model.Wait) bool { return w.Rule == model.RuleUpgrade || w.Rule == model.RuleMajor }
		if why, paused := r.State.RolloutHold(); paused {
			out.Status, out.Reason = RolloutPaused, why
		} else if i := slices.IndexFunc(r.Decision.Waits, waitsForRollout); i >= 0 {
			out.Reason = r.Decision.Waits[i].Reason
		}
	}
	if what := render.Unfinished(r); what != "" {
		out.Status, out.Reason, out.Ended = RolloutRunning, what, time.Time{}
	}
	out.Reason = clip(model.Brief(out.Reason), maxText)
	return out
}

// rolloutStatus returns the most significant status among the parts, and the part that has it.
func rolloutStatus(one *model.Rollout) (RolloutStatus, model.Part) {
	for _, pair := range []struct {
		part    model.PartStatus
		rollout RolloutStatus
	}{
		{model.PartHalted, RolloutHalted}, {model.PartReverting, RolloutRollingBack},
		{model.PartOpen, RolloutRunning}, {model.PartReverted, RolloutRolledBack},
		{model.PartSuperseded, RolloutSuperseded},
	} {
		for _, p := range model.Parts {
			if one.Parts[p].Status == pair.part {
				return pair.rollout, p
			}
		}
	}
	if len(one.Parts[model.PartDatabase].Finished) == 0 && len(one.Parts[model.PartAgents].Finished) > 0 {
		return RolloutComplete, model.PartAgents
	}
	return RolloutComplete, model.PartDatabase
}

// String returns the rollout's status in a few words, such as "running 1/3".
func (r *Rollout) String() string {
	switch {
	case r == nil:
		return "none"
	case r.Status == RolloutRunning || r.Status == RolloutPaused || r.Status == RolloutHalted:
		return fmt.Sprintf("%s %d/%d", r.Status, r.Updated, r.Total)
	}
	return strings.ReplaceAll(string(r.Status), "-", " ")
}

// Limits on the lengths of a report's lists, besides MaxEvents. Summaries and pages search one list
// for each entry of another, which would take quadratic time without these limits. An agent keeps
// 256 events and 1,024 finished steps, and manages up to 1,000 nodes.
const (
	maxSteps    = 5000
	maxNodes    = 2000
	maxServices = 4000
)

// CheckLimits returns an error if r is larger than any agent's report.
func CheckLimits(r model.Report) error {
	declared, observed, placed := 0, 0, 0
	for _, m := range r.State.Members {
		declared += len(m.Services)
	}
	for _, v := range r.View.Nodes {
		observed += len(v.Status.Services)
	}
	if t := r.State.Topology; t != nil {
		placed = max(len(t.Services), len(t.Roles))
	}
	for _, list := range []struct {
		what         string
		count, limit int
	}{
		{"events", len(r.State.Events), MaxEvents},
		{"outages", len(r.State.Outages), MaxOutages},
		{"steps", len(r.State.Steps), maxSteps},
		{"waits", len(r.Decision.Waits), maxSteps},
		{"nodes", max(len(r.State.Members), len(r.View.Nodes)), maxNodes},
		{"services", max(declared, observed, placed), maxServices},
	} {
		if list.count > list.limit {
			return fmt.Errorf("it has %d %s; the limit is %d", list.count, list.what, list.limit)
		}
	}
	return nil
}
