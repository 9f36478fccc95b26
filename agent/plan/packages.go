package plan

import (
	"fmt"
	"slices"

	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/model"
	"ferryman/upgrade"
)

// A rollout installs the packages that it adds to database.packages before it changes anything
// else. A host that comes later gets them before its first start, and one that has lost a package
// before a planned restart.

// nextPackage returns the step for the first of the packages that n may lack, or nil.
func nextPackage(c *facts.Cluster, n upgrade.Node, names []string, since uint64) *model.Step {
	for _, name := range names {
		st := model.Step{Op: model.OpAddPackage, Node: n.ID(), Args: model.Args{Packages: []string{name}}}
		// A node that does not report the package is asked to make sure of it.
		if installed, known := n.View.Status.Packages[name]; !installed && (known || !c.Steps.AttemptsOf(st, since).AnyDone()) {
			return &st
		}
	}
	return nil
}

// pendingPackages returns the steps that install a part's new packages on the available nodes, and
// a wait for a node that is away.
func pendingPackages(c *facts.Cluster, r facts.Rollout) (steps []model.Step, away *model.Wait) {
	if r.Status != model.PartOpen {
		return nil, nil
	}
	for _, n := range r.Nodes() {
		switch st := nextPackage(c, n, r.To.PackagesSince(r.From), r.FirstStep); {
		case st == nil, r.To.Release.Package != nil && facts.NothingInstalled(n): // the server comes first
		case n.View.Reachable:
			steps = append(steps, *st)
		default:
			away = wait("unreachable", n.ID(), "package %s has yet to be installed on %s: %s",
				st.Args.Packages[0], n.Name(), n.Down).With(n.Recovery())
		}
	}
	return steps, away
}

// addPackages runs the steps from pendingPackages. A failure halts the part, because there is
// nothing to roll back, and the release is not to blame.
func addPackages(c *facts.Cluster, p *proposal, r facts.Rollout, steps []model.Step) {
	if gate := upgrade.Paused(c.State, r.PartProgress); !gate.Open() {
		p.add(gate.Wait(""))
		return
	}
	for _, st := range steps {
		attempts := c.Steps.AttemptsOf(st, r.FirstStep)
		failures := facts.Tally(attempts, func(st model.Step) bool { return steplog.Failed(&st) && !steplog.WasBlocked(st) })
		if failures >= facts.MaxAttempts || len(attempts) > 0 && r.StalledSince(attempts[0].Since) && !attempts.Last().Open() {
			setPartStatus(p, r, model.PartHalted, fmt.Sprintf("package %s cannot be installed on %s: %s",
				st.Args.Packages[0], c.Name(st.Node), attempts.LastReason()))
			return
		}
		p.attempt(c, st, r.FirstStep)
	}
}

// packageBefore returns the step for a package that n may lack, and whether the operation next must
// wait for it. planned means that an update or an operator restarts the service. The start of a
// primary or of a crashed replica never waits, and a new node waits for a package that no rollout
// has proven only during one attempt.
func packageBefore(c *facts.Cluster, n upgrade.Node, svc model.ServiceStatus, next upgrade.Next, planned bool) (st *model.Step, first bool) {
	starts := next.Op == model.OpStart
	isNew := starts && !n.Primary && !svc.LastKnown().Initialised && (svc.Launched.Equal(model.Target{}) || keepsFailing(c, n, svc))
	stops := slices.Contains([]model.Op{model.OpDrain, model.OpCheckpoint, model.OpStop}, next.Op) && svc.Current().Healthy
	if planned && !isNew && (starts || stops) {
		return nextPackage(c, n, lostPackages(c, n), 0), stops || !n.Primary
	} else if !starts && (planned || !next.Done) { // an extension needs its server installed
		return nil, false
	}
	complete, deployed := c.State.Complete[model.PartDatabase]
	if st = nextPackage(c, n, complete.Packages, 0); st != nil || !isNew {
		return st, isNew
	}
	desired := c.State.Desired(model.PartDatabase)
	if deployed && desired.Major() != complete.Major() {
		return nil, false
	}
	untried := slices.DeleteFunc(desired.Packages, func(name string) bool {
		st := nextPackage(c, n, []string{name}, 0)
		return st == nil || c.Steps.AttemptsOf(*st, 0).LastClosed() != nil
	})
	return nextPackage(c, n, untried, 0), true
}

// lostPackages returns the deployed packages that are still listed, and that n reports as missing.
func lostPackages(c *facts.Cluster, n upgrade.Node) []string {
	listed := c.State.Desired(model.PartDatabase).Packages
	return slices.DeleteFunc(slices.Clone(c.State.Complete[model.PartDatabase].Packages), func(name string) bool {
		installed, known := n.View.Status.Packages[name]
		return installed || !known || !slices.Contains(listed, name)
	})
}
