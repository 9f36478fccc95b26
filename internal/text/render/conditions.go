package render

import "ferryman/model"

// conditions returns what an engine reports for the operator's attention.
func conditions(in model.Instance) (lines []text) {
	if in.LastError != "" {
		lines = append(lines, text{"last error in the server log: " + model.Brief(in.LastError), red})
	}
	if in.Unobservable != "" {
		lines = append(lines, text{because("the agent cannot query the database server", in.Unobservable), amber})
	}
	if in.Incompatible != "" {
		lines = append(lines, text{"gets no reads, and is promoted only by name: " + in.Incompatible, amber})
	}
	for _, warning := range in.Warnings {
		if warning != in.Incompatible {
			lines = append(lines, text{warning, amber})
		}
	}
	return lines
}

// schedule prints the scheduled switchover, if there is one.
func (r report) schedule(p *page) {
	s := r.State.Scheduled
	if s == nil {
		return
	}
	to, when := "the best candidate", "overdue"
	if s.To != "" {
		to = r.name(s.To)
	}
	if s.At.After(r.Time) {
		when = "in " + r.until(s.At)
	}
	p.printf("        switchover from %s to %s scheduled by %s for %s (%s)",
		r.name(s.From), to, s.By, Timestamp(s.At), when)
}
