package plan

import (
	"slices"
	"time"

	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/plan/internal/steplog"
	"ferryman/agent/state/operation"
	"ferryman/model"
	"ferryman/upgrade"
)

// If no node has room for a verification, it runs on a temporary host (see model.Member.Verifies).
// No progress is stored: the host is requested and kept for as long as such a verification is due.
// Whenever the host cannot be had, a node checks the backup's files instead.

const (
	// hostRetryLimit is the longest delay before a retry for which a temporary host is kept.
	hostRetryLimit = time.Minute
	// hostListPatience is how long a verification waits for a new leader's first list of hosts.
	hostListPatience = 15 * time.Second
	// hostSetupLimit is how long a temporary host may take to install the database's programs.
	hostSetupLimit = time.Hour
)

func temporaryHost(c *facts.Cluster) *upgrade.Node {
	return firstNode(c.Staying, func(n upgrade.Node) bool { return n.Member.IsTemporary() })
}

// lacksRoom reports whether only a temporary host could restore the newest backup.
func (s backupSchedule) lacksRoom() bool {
	if !s.Writable || s.Catalog.Newest() == nil || !s.c.HasDelta(s.c.PrimaryService()) {
		return false
	}
	roomy, returning := s.workersWithRoom()
	return len(roomy) == 0 && returning == nil
}

// needsHost reports whether a verification could begin if there were a temporary host.
func (s backupSchedule) needsHost() bool {
	return s.Prepare.Error == "" && !s.c.State.PartlyRestored && s.retryDelay(model.OpBackupVerify) <= hostRetryLimit &&
		s.verifyIsDue() && s.lacksRoom()
}

func anySchedule(c *facts.Cluster, match func(backupSchedule) bool) bool {
	return slices.ContainsFunc(c.State.BackupSets(), func(b *model.BackupSet) bool { return match(backupSchedule{BackupSet: b, c: c}) })
}

// hasDesiredNodes reports whether the cluster has its nodes and extra more, and replaces none.
func hasDesiredNodes(c *facts.Cluster, extra int) bool {
	nodes := takeCensus(c)
	return len(nodes.replaceable) == 0 && len(nodes.all) == c.State.Accepted.Document.Nodes+extra && nextOutdated(c) == nil
}

// canCreateHost reports whether the provisioner can be expected to create a temporary host. After a
// failure, it is not asked again until the next verification.
func (s backupSchedule) canCreateHost() bool {
	c, hosts := s.c, s.c.View.Hosts
	if hosts.Provisioner == nil || hosts.Minimal || whyNoProvisioning(c) != "" || operation.Conflict(facts.Operations(c), ordinary) != nil {
		return false
	}
	existing := facts.Tally(hosts.Names, func(name string) bool {
		created, _ := hosts.Provisioner.Host(name)
		return !created.Pending()
	})
	refused := facts.Tally(c.Steps.Attempts(c.View.Self, "", model.OpRequestHosts, s.Verify.Step), func(st model.Step) bool { return steplog.Failed(&st) })
	failed := hosts.Provisioner.Failures > 0 && hosts.Failed.After(s.Verify.Began)
	return !failed && refused < facts.MaxAttempts && existing < c.State.Accepted.Document.MaxHosts() && hasDesiredNodes(c, 0)
}

// wantsTemporaryHost reports whether a temporary host should be requested.
func wantsTemporaryHost(c *facts.Cluster) bool {
	return temporaryHost(c) == nil && hasDatabaseToBackUp(c) &&
		anySchedule(c, func(s backupSchedule) bool { return s.needsHost() && s.canCreateHost() })
}

// claimTemporaryHost makes a temporary host of a new node that the provisioner has created and the
// cluster does not otherwise need. It runs before any rule can take that node for a replica.
func claimTemporaryHost(c *facts.Cluster, p *proposal) {
	n := firstNode(c.Serving, func(n upgrade.Node) bool {
		_, created := c.View.Hosts.Provisioner.Host(n.Name())
		return n.Suffrage == "" && created && !wasMember(c, n.Name()) && len(n.Member.Services) == 1 && !n.Primary && !c.Steps.HasServiceSteps(n.ID())
	})
	if n != nil && c.State.Accepted != nil && hasDesiredNodes(c, 1) && anySchedule(c, backupSchedule.lacksRoom) {
		p.transition(model.Transition{Kind: model.TransitionTemporary, Node: n.ID()})
	}
}

// wasMember reports whether a host has been in the cluster before. It may have data that its agent
// has yet to report, and a temporary host is destroyed without a look at them.
func wasMember(c *facts.Cluster, name string) bool {
	r := c.State.Recovered
	return slices.ContainsFunc(c.State.RetiredHosts, func(h model.RetiredHost) bool { return h.Name == name }) ||
		r != nil && slices.ContainsFunc(r.Without, func(f model.Former) bool { return f.Name == name })
}

// manageTemporaryHost installs the database's programs on n, and removes n after its work.
func manageTemporaryHost(c *facts.Cluster, p *proposal, n upgrade.Node) {
	verifies := c.Steps.AnyOpen(func(st *model.Step) bool { return st.Node == n.ID() && st.Op == model.OpBackupVerify })
	if !verifies && !anySchedule(c, backupSchedule.needsHost) || n.ID() != temporaryHost(c).ID() {
		p.transition(model.Transition{Kind: model.TransitionWant, Node: n.ID(), Want: model.WantLeaving, Lost: c.IsDead(n),
			Reason: "no verification needs the temporary host any more"})
	} else if st, _ := nextSetupStep(c, n); st != nil && !verifies && !hasHostFailed(c, n) {
		p.attempt(c, *st, 0)
	}
}

// nextSetupStep returns the step that the temporary host n needs next, if any, and whether it is
// ready to verify a backup.
func nextSetupStep(c *facts.Cluster, n upgrade.Node) (st *model.Step, ready bool) {
	svc := n.View.Status.Verifier
	if svc == nil || !n.View.Reachable || n.Suffrage == "" || n.Member.Want != model.WantActive || n.Updating {
		return nil, false
	}
	goal := targetOf(c, n, *svc)
	if next := upgrade.Service(n, *svc, serviceFacts(c, n, goal, 0)); next.Op == model.OpStage || next.Op == model.OpSwitch {
		return new(withRelease(c, model.Step{Op: next.Op, Node: n.ID(), Service: next.Service, Args: next.Args}, goal, svc.Tier)), false
	}
	st = nextPackage(c, n, c.State.Complete[model.PartDatabase].Packages, 0)
	return st, st == nil && svc.Backups != nil
}

// hasHostFailed reports whether the temporary host n is given up. It stays until a node has checked
// the backup, because another host would otherwise be requested at once.
func hasHostFailed(c *facts.Cluster, n upgrade.Node) bool {
	st, ready := nextSetupStep(c, n)
	return !ready && (c.IsDead(n) || c.Now.Sub(n.Member.Joined) >= hostSetupLimit || operation.Conflict(facts.Operations(c), ordinary) != nil ||
		st != nil && facts.Tally(c.Steps.AttemptsOf(*st, 0), func(st model.Step) bool { return steplog.Failed(&st) && !steplog.WasBlocked(st) }) >= facts.MaxAttempts)
}

// temporaryWorker returns the worker on a temporary host, or else whether one is to be expected.
func (s backupSchedule) temporaryWorker() (w *backupWorker, expected bool) {
	c, n := s.c, temporaryHost(s.c)
	switch hosts := c.View.Hosts; {
	case !s.needsHost():
		return nil, false
	case n == nil:
		return nil, s.canCreateHost() || !hosts.Known && !hosts.None && c.Now.Sub(c.View.Since) < hostListPatience
	}
	if _, ready := nextSetupStep(c, *n); ready {
		return &backupWorker{*n, *n.View.Status.Verifier}, true
	}
	return nil, !hasHostFailed(c, *n)
}
