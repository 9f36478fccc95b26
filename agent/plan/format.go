package plan

import (
	"ferryman/model"
	"ferryman/model/remedy"
)

// raiseOutdatedFormat is the only decision about a state that a release before 0.7.0 has left. No
// rule is written for such a state, so no operation or absent member may delay it. It goes no
// further than model.OldestFormat, because an absent member or a rollback may still run 0.7.0.
//
// An agent stops at an entry whose format it does not know, so a quorum must remain without those.
func raiseOutdatedFormat(s model.State, v model.View) model.Decision {
	upgraded := 0
	for id, suffrage := range v.Raft {
		if n := v.Nodes[id]; suffrage == model.Voter && n.Reachable && n.Status.Format >= model.OldestFormat {
			upgraded++
		}
	}
	if quorum := v.Voters()/2 + 1; upgraded < quorum {
		return only(model.RuleUpgrade, wait("old-format", "", "the cluster state has format %d, and is not managed "+
			"until %d voters run Ferryman 0.7.0 or later (now %d)", s.Format, quorum, upgraded).
			With(remedy.Other("stop all older agents, install this version on their hosts, and start them")))
	}
	return model.Decision{Transitions: []model.Transition{{Kind: model.TransitionRaiseFormat, Format: model.OldestFormat}}}
}
