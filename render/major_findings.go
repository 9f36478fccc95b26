package render

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"ferryman/model"
)

// Findings prints the results of the latest rehearsal of a major upgrade.
func Findings(w io.Writer, rep model.Report, o Options) error {
	p := newPage(w, o)
	report{rep}.findings(p)
	return p.err
}

// showsFindings reports whether the latest rehearsal still matters: its upgrade is ahead, or
// belongs to the latest rollout or the one before. `ferryman upgrade --rehearse` ends with a
// rollout that withdraws the version.
func (r report) showsFindings() bool {
	s, m := r.State, r.State.Major
	if m == nil || len(m.Findings) == 0 || !m.In(model.MajorRehearsing, model.MajorRehearsed, model.MajorFailed) {
		return false
	}
	return m.Open() || len(s.Past) == 0 || !m.Began.Before(s.Past[len(s.Past)-1].Opened)
}

func (r report) findings(p *page) {
	if !r.showsFindings() {
		return
	}
	m := r.State.Major
	var rows [][]text
	add := func(look style, label string, lines ...string) {
		for _, line := range lines {
			rows = append(rows, []text{{label, look}, {s: line}})
		}
	}
	blockers := r.collectFindings(func(f model.MajorFindings) []string { return f.Blockers }, true)
	add(red, "blocker", blockers...)
	if m.Downtime() > 0 {
		add(plain, "downtime", fmt.Sprintf("writes will be blocked for about %s; after %s, %s would be started again",
			m.Downtime(), r.maxDowntime(), goal(m.From)))
	}
	if space := r.neededSpace(); space != "" {
		add(plain, "disk space", space)
	}
	add(amber, "risk", r.collectFindings(func(f model.MajorFindings) []string { return f.Risks }, false)...)
	add(plain, "notice", r.collectFindings(func(f model.MajorFindings) []string { return f.Notices }, false)...)

	// The reserve is chosen when the rehearsal passes, and forgotten when the upgrade is cancelled.
	chosen, source := m.Open() && !m.In(model.MajorRehearsing), m.Findings[m.Source]
	unwanted := source.NoReserve != "" || r.State.Policy().MajorUpgrade.NoReserve
	switch {
	case m.Reserve != "":
		add(plain, "way back", r.State.DescribeWayBack())
	case chosen || unwanted:
		add(amber, "way back", r.State.DescribeWayBack())
	}
	if m.Reserve != "" || !chosen && !unwanted {
		add(amber, "undo loses", r.collectFindings(func(f model.MajorFindings) []string { return f.Losses }, false)...)
	}
	title := fmt.Sprintf("Rehearsal of %s, %s ago", majorChange(m), r.ago(m.Began))
	if m.In(model.MajorRehearsing) {
		title = fmt.Sprintf("Rehearsal of %s, so far", majorChange(m))
	}
	p.line()
	p.heading("%s", title)
	p.table("  ", nil, rows)
}

// collectFindings returns the distinct findings of one kind. It prefixes a finding with the nodes
// that reported it, if located is set or the primary is not among them.
func (r report) collectFindings(kind func(model.MajorFindings) []string, located bool) (lines []string) {
	m, nodes := r.State.Major, map[string][]string{}
	for _, member := range r.members() {
		for _, finding := range kind(m.Findings[member.ID]) {
			if nodes[finding] == nil {
				lines = append(lines, finding)
			}
			nodes[finding] = append(nodes[finding], member.Name)
		}
	}
	for i, finding := range lines {
		if located || !slices.Contains(kind(m.Findings[m.Source]), finding) {
			lines[i] = "on " + strings.Join(nodes[finding], ", ") + ": " + finding
		}
	}
	return lines
}

// neededSpace lists the free disk space that each node needs.
func (r report) neededSpace() string {
	var all []string
	for _, member := range r.members() {
		if space := r.State.Major.Findings[member.ID].Space; space > 0 {
			all = append(all, space.Human()+" on "+member.Name)
		}
	}
	return strings.Join(all, ", ")
}

// Undo prints what undoing the major upgrade would do and lose. The cluster must have a reserve.
func Undo(w io.Writer, rep model.Report, o Options) error {
	p, r := newPage(w, o), report{rep}
	s, m, back := r.State, r.State.Major, r.WayBack()
	var others []string
	for _, member := range r.members() {
		if member.ID != m.Reserve && !member.Witness && !member.Lost {
			others = append(others, member.Name)
		}
	}
	rows := [][]text{
		{{s: "primary"}, {s: fmt.Sprintf("%s will stop, and writes will be blocked until the reserve %s has become "+
			"the primary", r.name(s.Primary.Node), back.Reserve)}},
		{{s: "clones"}, {s: fmt.Sprintf("%s will be cloned from %s; the data of %s are preserved on each host; "+
			"without space for both, a replica gives them up, and the primary waits until you remove them", strings.Join(others, ", "), back.Reserve, goal(m.To))}},
	}
	if s.Accepted != nil && s.Accepted.Document.Database.Guarantees() > 0 {
		rows = append(rows, []text{{"commits", amber}, {s: "durability is required, so commits will wait until " +
			"enough of those clones have finished, which maxDowntime does not limit; `durability: preferred` avoids that"}})
	} else {
		rows = append(rows, []text{{"failover", amber}, {s: "there will be no replica until the first clone has finished"}})
	}
	if back.Copies != "" {
		rows = append(rows, []text{{s: "copies"}, {s: back.Copies}})
	}
	if back.Downtime > 0 {
		rows = append(rows, []text{{s: "downtime"}, {s: fmt.Sprintf("writes will be blocked for about %s; after %s, %s would be "+
			"started again", r.undoEstimate(back), r.maxDowntime(), goal(m.To))}})
	}
	switch back.Status {
	case model.WayBackComplete:
		rows = append(rows, []text{{"data", green}, {s: fmt.Sprintf("the writes made since the upgrade will be kept "+
			"(the reserve is %s behind)", back.Lag.Human())}})
	case model.WayBackIncomplete:
		rows = append(rows, []text{{"DATA LOSS", red}, {s: "the way back is incomplete" + r.since(back) + ": " + back.Reason}})
	default:
		rows = append(rows, []text{{"data", amber}, {s: "what would be lost is not known yet: " + back.Reason}})
	}
	p.heading("Undo of the major upgrade, %s → %s", goal(m.To), goal(m.From))
	p.table("  ", nil, rows)
	return p.err
}
