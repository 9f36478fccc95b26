package reconcile

import (
	"slices"
	"strings"
	"time"

	"ferryman"
	"ferryman/agent/plan"
	"ferryman/agent/state"
)

// maxRounds limits how often the planner is called for one Raft entry. It usually proposes nothing
// new by the second or third round.
const maxRounds = 8

// Batch combines everything that can be decided now into one Raft entry: the outcomes that have
// arrived, and the planner's decisions until it proposes nothing more. A fence's outcome, the new
// epoch and the promotion step are thus committed atomically.
//
// Batch is pure. Whatever Apply would refuse is left out of the command and becomes a wait. The
// decision has everything that the command commits, and the remaining waits.
func Batch(s ferryman.State, v ferryman.View, outcomes []ferryman.Outcome, now time.Time) (state.Command, ferryman.Decision) {
	return batch(plan.Next, s, v, outcomes, now)
}

func batch(next func(ferryman.State, ferryman.View, time.Time) ferryman.Decision,
	s ferryman.State, v ferryman.View, outcomes []ferryman.Outcome, now time.Time,
) (state.Command, ferryman.Decision) {
	b := &builder{before: s, after: s, cmd: state.Command{At: now}}
	b.add(ferryman.Decision{Cancel: openOnly(s, outcomes)})
	reported := len(b.cmd.Outcomes)

	var d ferryman.Decision
	for range maxRounds {
		b.left = nil
		d = next(b.after, v, now)
		// Apply takes an entry's transitions before its steps, which a new phase may not allow.
		entersPhase := slices.ContainsFunc(d.Moves, func(m ferryman.Transition) bool { return m.Kind == ferryman.MoveMajor })
		if entersPhase && len(b.cmd.Steps) > 0 || !b.add(d) {
			break
		}
	}
	b.cmd.Written = positionToRecord(b.after, v, now)
	return b.cmd, ferryman.Decision{
		Steps:  b.cmd.Steps,
		Moves:  b.cmd.Moves,
		Cancel: b.cmd.Outcomes[reported:],
		Waits:  slices.Concat(d.Waits, b.left),
	}
}

// openOnly returns the final outcomes of the steps that are still open, at most one per step.
func openOnly(s ferryman.State, outcomes []ferryman.Outcome) []ferryman.Outcome {
	var open []ferryman.Outcome
	seen := map[uint64]bool{}
	for _, o := range outcomes {
		if st, ok := s.Step(o.Step); ok && st.Open() && !seen[o.Step] && o.Status != ferryman.StatusRunning {
			seen[o.Step] = true
			open = append(open, o)
		}
	}
	return open
}

// builder builds a command incrementally. It always applies the whole command to the initial state,
// so that the planner sees exactly the state that the Raft entry will produce.
type builder struct {
	before, after ferryman.State
	cmd           state.Command
	left          []ferryman.Wait // the actions that Apply refused in this round
}

// add adds the parts of d that Apply accepts, and reports whether there were any.
func (b *builder) add(d ferryman.Decision) bool {
	d.Cancel = slices.DeleteFunc(slices.Clone(d.Cancel), func(o ferryman.Outcome) bool {
		return slices.ContainsFunc(b.cmd.Outcomes, func(p ferryman.Outcome) bool { return p.Step == o.Step })
	})
	if len(d.Cancel)+len(d.Moves)+len(d.Steps) == 0 {
		return false
	}
	if b.try(d) == nil {
		return true
	}
	added := false
	take := func(piece ferryman.Decision, rule ferryman.Rule, node ferryman.NodeID, what string) {
		if err := b.try(piece); err != nil {
			b.left = append(b.left,
				ferryman.Wait{Rule: rule, Code: "refused", Node: node,
					Reason: what + " is not allowed now: " + reason(err)})
			return
		}
		added = true
	}
	for _, o := range d.Cancel {
		st, _ := b.after.Step(o.Step)
		take(ferryman.Decision{Cancel: []ferryman.Outcome{o}}, st.Rule, st.Node, "recording the result "+
			"of operation "+string(st.Op))
	}
	for _, m := range d.Moves {
		take(ferryman.Decision{Moves: []ferryman.Transition{m}}, "", m.Node, string(m.Kind))
	}
	for _, st := range d.Steps {
		take(ferryman.Decision{Steps: []ferryman.Step{st}}, st.Rule, st.Node, string(st.Op))
	}
	return added
}

// try adds all of d or nothing.
func (b *builder) try(d ferryman.Decision) error {
	cmd := b.cmd
	cmd.Outcomes = slices.Concat(cmd.Outcomes, d.Cancel)
	cmd.Moves = slices.Concat(cmd.Moves, d.Moves)
	cmd.Steps = slices.Concat(cmd.Steps, d.Steps)
	after, _, err := state.Apply(b.before, cmd)
	if err != nil {
		return err
	}
	b.cmd, b.after = cmd, after
	return nil
}

// reason returns the text of a refusal without "refused: ", which the caller's message implies.
func reason(err error) string {
	return strings.Replace(err.Error(), ferryman.ErrRefused.Error()+": ", "", 1)
}
