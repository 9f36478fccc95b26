package plan

import (
	"slices"

	"ferryman/agent/plan/internal/facts"
	"ferryman/model"
	"ferryman/model/remedy"
	"ferryman/upgrade"
)

// This file secures a new database whose desired state is silent about TLS. The decision needs the
// nodes' reports, because a database that is about to be adopted keeps its settings.

// defaultTLSChange returns the transition that Accepted.DefaultTLS needs, or "".
func defaultTLSChange(c *facts.Cluster) model.TransitionKind {
	switch isNew, unknown := surveyForTLS(c); {
	case isNew && unknown == nil:
		return model.TransitionDefaultTLS
	case c.State.HasDefaultTLS() && !c.State.Initialised && hasOnlyForeignData(c):
		return model.TransitionNoDefaultTLS
	}
	return ""
}

// surveyForTLS reports whether the cluster lacks the default, and is due to get it unless the node
// unknown turns out to have a database.
func surveyForTLS(c *facts.Cluster) (isNew bool, unknown *upgrade.Node) {
	if !c.State.MayGetDefaultTLS() || !c.State.Accepted.Document.CreatesWithTLS() || c.State.Restore.Open() {
		return false, nil
	}
	for _, n := range c.Serving {
		if c.AwaitsFirstReport(n) {
			unknown = &n
		}
		for _, svc := range n.View.Status.Services {
			switch in := svc.LastKnown(); {
			case !svc.Traits.WantsCA, in.Initialised && in.Running:
				return false, nil
			case in.Initialised: // or not observed yet
				unknown = &n
			default:
				isNew = true
			}
		}
	}
	return isNew, unknown
}

// hasOnlyForeignData reports whether a node offers a database for adoption, and the cluster has not
// begun to make one.
func hasOnlyForeignData(c *facts.Cluster) bool {
	offers := func(svc model.ServiceStatus) bool { in := svc.LastKnown(); return in.Running && in.Adoption != nil }
	return !c.Steps.MayHaveMadeDatabase() &&
		slices.ContainsFunc(c.Serving, func(n upgrade.Node) bool { return facts.AnyService(n, offers) })
}

// needsRestartForTLS reports whether a server without data was started before the cluster had its
// present database.tls, which it cannot apply while it runs.
func needsRestartForTLS(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus) bool {
	has, policy, r := svc.Current().StartedWithTLS, c.State.TLSPolicy(), c.State.Restore
	return has != nil && *has != (policy.Managed && policy.Port == 0) && !n.Primary &&
		svc.Unit.Active && svc.Unit.Other == "" && (!r.Open() || r.In(model.RestoreStarting))
}

// whyNotSeeded returns why n may not make the first clone of a standby cluster, or nil.
func whyNotSeeded(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus) *model.Wait {
	switch isNew, unknown := surveyForTLS(c); {
	case c.State.Initialised || c.State.Format < model.FormatDefaultTLS:
	case svc.Traits.WantsCA && c.State.StandbyPolicy().LacksSourceCA():
		return wait("unverified-source", n.ID(), "%s will not clone the source cluster's database, because it "+
			"cannot verify the source's servers", n.Name()).
			With(remedy.Publish("standby.sourceCA", "set standby.sourceCA to the CA of the source's certificates").
				Or(remedy.Set("standby.allowUnverified", "true", "set standby.allowUnverified: true").
					To("risk the password and the data on the network")))
	case isNew && unknown != nil:
		return wait("unheard", unknown.ID(), "the source cluster's database will not be cloned until node %s is "+
			"known to have no data, or runs its database", unknown.Name())
	}
	return nil
}
