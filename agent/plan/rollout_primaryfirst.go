package plan

import (
	"maps"
	"time"

	"ferryman"
	"ferryman/agent/plan/internal/facts"
	"ferryman/upgrade"
)

// Some parameters must reach the primary before its replicas (Result.PrimaryFirst). The primary is
// then restarted in place: after a switchover it would be a replica that has them first.

func isRunningReplica(c *facts.Cluster, n upgrade.Node) bool {
	return !n.Primary && (n.Slot == "" || n.Slot == c.State.Primary.Slot) && facts.AllRunning(n)
}

// reconnectTime is how long replicas have to reconnect to a primary that was restarted in place.
const reconnectTime = 30 * time.Second

// isReconnecting reports whether the replica n is about to reconnect to the restarted primary.
// Stopping it would keep synchronous commits waiting, and it has yet to replay the new parameters.
func isReconnecting(c *facts.Cluster, r facts.Rollout, n upgrade.Node) bool {
	healthySince := c.View.Nodes[c.State.Primary.Node].HealthySince
	return n.Down != "" && isRunningReplica(c, n) && r.PrimaryFirst() &&
		!healthySince.IsZero() && c.Now.Sub(healthySince) < reconnectTime
}

// primaryNeedsRollback reports whether the databases are being rolled back and the primary still
// runs with the new parameters.
func primaryNeedsRollback(c *facts.Cluster, r facts.Rollout) bool {
	return r.Part == ferryman.PartDatabase && r.Status == ferryman.PartReverting &&
		!maps.Equal(c.PrimaryService().Launched.Parameters, r.From.Target.Parameters)
}

// rollbackOrderQuery returns the preflight that asks the primary in which order its parameters must
// be rolled back, if that has yet to be answered. It runs once, and no answer blocks the rollback.
func rollbackOrderQuery(c *facts.Cluster, r facts.Rollout) (query ferryman.Step, pending bool) {
	svc := c.PrimaryService()
	canAnswer := c.PrimaryReachable() && svc.Instance.Running && svc.Traits.Can(ferryman.OpPreflight)
	if !primaryNeedsRollback(c, r) || !canAnswer {
		return query, false
	}
	query = ferryman.Step{
		Op: ferryman.OpPreflight, Node: c.State.Primary.Node, Service: svc.Slot, Deadline: c.Policy.WriteBudget,
		Args: ferryman.Args{Engine: c.Engine, Version: svc.Launched.Version, Parameters: r.From.Target.Parameters},
	}
	return query, c.Steps.AttemptsOf(query, r.FirstStep).LastClosed() == nil
}

// mustYieldToPrimary reports whether the open update of the replica n must be abandoned so that the
// primary can be rolled back first. That update could not finish, and would use up the budget.
func mustYieldToPrimary(c *facts.Cluster, r facts.Rollout, n upgrade.Node) bool {
	return primaryNeedsRollback(c, r) && isRunningReplica(c, n) && r.PrimaryFirst() &&
		!c.Steps.AnyOpen(func(st *ferryman.Step) bool { return st.Node == n.ID() })
}
