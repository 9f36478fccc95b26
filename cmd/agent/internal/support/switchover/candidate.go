package switchover

import (
	"cmp"
	"context"

	"ferryman/agent/plan"
	"ferryman/agent/plan/judge"
	"ferryman/agent/rpc"
	"ferryman/agent/state"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/preview"
	"ferryman/model"
)

// chooseCandidate returns the named node, or else the best candidate. It skips nodes that fail
// their preflight check, unless all do.
func chooseCandidate(ctx context.Context, agent rpc.Preflighter, r model.Report, named []string) (string, error) {
	if len(named) > 0 {
		m, _ := r.State.Member(named[0])
		return cmp.Or(m.Name, named[0]), nil
	}
	best, err := judge.BestCandidate(r)
	var skipped []string
	for to, none := best, err; none == nil; to, none = judge.BestCandidate(r, skipped...) {
		if cli.Judge(r, requestFor(to)).Refusal == nil && len(checkCandidate(ctx, agent, r, to).Blockers) == 0 {
			return to, nil
		}
		skipped = append(skipped, to)
	}
	return best, err
}

func requestFor(to string) model.Request {
	return model.Request{Kind: model.RequestSwitchover, Node: to}
}

// checkCandidate runs the preflight step, if any, among the first steps planned for a switchover.
// There is none if the switchover begins by fencing the primary.
func checkCandidate(ctx context.Context, agent rpc.Preflighter, r model.Report, to string) preview.Verdict {
	request := requestFor(to)
	request.Consent = model.ConsentTo(model.CostKinds()...)
	begun, _, err := state.Apply(r.State, state.Command{At: r.Time, Request: &request})
	if err != nil {
		return preview.Verdict{Unchecked: err.Error()}
	}
	first := plan.Next(begun, r.View, r.Time)
	for _, st := range first.Steps {
		switch {
		case st.Rule != model.RulePrimary:
		case st.Op == model.OpPreflight:
			return preview.Ask(ctx, agent, st, nil)
		case st.Op == model.OpFence:
			return preview.Verdict{}
		}
	}
	for _, w := range first.Waits {
		if w.Rule == model.RulePrimary {
			return preview.Verdict{Unchecked: w.Reason}
		}
	}
	return preview.Verdict{}
}
