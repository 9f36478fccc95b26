package judge

import (
	"errors"
	"slices"
	"time"

	"ferryman/model"
)

// Waits returns waits without the alternatives that begin with a request that would be refused now,
// or has a cost that it does not name. A rule knows what ends its own wait, but not every other
// operation that excludes it. Nor does it know how a candidate differs, or whether a failover would
// lose writes, so those consents are added.
func Waits(s model.State, v model.View, now time.Time, waits []model.Wait) []model.Wait {
	refused := func(option []model.Action) bool {
		for i, a := range option {
			option[i].Request = withLossConsent(s, v, now, a.Request)
		}
		r := option[0].Request
		// The nodes, not the leader, say whether a pause can end.
		if option[0].Kind != model.ActionRequest || r.Node == model.AnyNode || r.Kind == model.RequestManage {
			return false
		}
		r.Epoch, r.Consent = s.Primary.Epoch, r.Consents().With(model.CostDifferentPrimary, model.CostInterruptedClone)
		verdict := Request(s, v, now, r)
		if verdict.has(model.CostDifferentPrimary) {
			option[0].Request.Consent = option[0].Request.Consent.With(model.CostDifferentPrimary)
		}
		undecided := verdict.Patience > 0 && r.Kind == model.RequestFailover
		// The operator can add an argument, such as an intact backup, unless the request has one.
		needsArgument := errors.Is(verdict.Refusal, model.ErrInvalid) && r.Restore.Backup == ""
		return verdict.Err() != nil && !undecided && !needsArgument
	}
	waits = slices.Clone(waits)
	for i, w := range waits {
		var offered, usable []model.Action
		for _, option := range w.Remedy.Options() {
			offered = append(offered, option...)
			if option = slices.Clone(option); !refused(option) {
				usable = append(usable, option...)
			}
		}
		if !slices.Equal(usable, offered) {
			w.Reason, w.Remedy = w.Cause(), model.Remedy{}
			waits[i] = *w.With(model.NewRemedy(usable...))
		}
	}
	return waits
}

// withLossConsent returns r with the consent to lose writes, if it needs one and implies none.
func withLossConsent(s model.State, v model.View, now time.Time, r model.Request) model.Request {
	if r.Kind == "" || r.Consents().Covers(model.CostLostWrites) {
		return r
	}
	judged := r
	if judged.Epoch = s.Primary.Epoch; r.Node == model.AnyNode {
		judged.Node, judged.Dead = "", true
	}
	nodes := []string{judged.Node}
	if r.Kind == model.RequestRestore && r.Node == model.AnyNode { // the cost depends on the node's disk
		for _, m := range s.Members {
			nodes = append(nodes, m.Name)
		}
	}
	for _, judged.Node = range nodes {
		if Request(s, v, now, judged).has(model.CostLostWrites) {
			r.Consent = r.Consent.With(model.CostLostWrites)
		}
	}
	return r
}
