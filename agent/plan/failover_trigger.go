package plan

import (
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/facts/health"
	"ferryman/agent/plan/internal/facts/survey"
	"ferryman/model"
	"ferryman/upgrade"
)

// failoverTrigger returns the transition that begins an automatic failover, if one is due. If the
// primary n has failed and a failover must not begin, it returns a wait instead.
func failoverTrigger(c *facts.Cluster, n upgrade.Node) (begin *model.Transition, blocked *model.Wait) {
	if !c.LeaseEnforced() || !c.AutomaticFailover() || len(c.State.Holders()) == 0 {
		return nil, nil
	}
	failure, cause := health.LeaseExpiry(c), model.CauseLeaseExpired
	if failure == "" {
		// A switchover, a restore or a stray primary keeps the primary read-only on purpose.
		sw := c.State.Switchover
		switching := sw != nil && !sw.Committed && (newSwitchover(c).fence != nil || c.PrimaryService().LastKnown().Running)
		_, stray := health.StrayPrimary(c)
		if !n.View.Reachable || switching || stray || c.State.Restore.In(model.RestoreFencing) || majorMayRestorePrimary(c) {
			return nil, nil
		}
		// A failover kills the primary, so do not begin one unless a replica can be promoted.
		if failure, cause = health.PrimaryFailure(c, n), ""; failure == "" {
			failure, cause = health.PrimaryIsolation(c), model.CauseIsolated
			if failure == "" || whyIsolatedPrimaryStays(c) != "" {
				return nil, nil
			}
		} else if why := survey.WhyNoFailoverCandidate(c); why != "" {
			remedy := "fix the primary or a replica"
			if svc := c.PrimaryService(); svc.Traits.TellsDown && svc.Up() && !svc.LastKnown().Running && !svc.LastKnown().DiskFailed {
				remedy += " (a hung server is restarted once you kill its processes)"
			}
			return nil, wait("no-candidate", n.ID(), "the primary %s has failed (%s%s), and no replica can be "+
				"promoted safely: %s; %s", n.Name(), failure, upgrade.Detail(c.PrimaryService().LastKnown().LastError), why,
				remedyForPrimary(c, remedy+", or accept possible data loss: stop it and run `ferryman failover NODE --primary-is-dead`"))
		}
	}
	if keepsRoleInTurn(c) {
		return nil, wait("turn", n.ID(), "the primary %s is down during its host's turn, whose outage was accepted; "+
			"to allow a failover, run `ferryman hosts cancel %[1]s`", n.Name())
	}
	if suspended := c.State.FailoverSuspension(c.Now); suspended != "" {
		return nil, wait("flapping", n.ID(), "the primary %s has failed (%s), but %s; find the cause, then "+
			"run `ferryman failover` to allow the next one", n.Name(), failure, suspended)
	}
	if cause == "" && n.View.Status.LeaseLapsed {
		cause = model.CauseLeaseExpired
	}
	if c.State.Format < model.FormatCauses {
		cause = ""
	}
	return &model.Transition{Kind: model.MoveBeginFailover, Node: n.ID(), Reason: failure, Cause: cause}, nil
}
