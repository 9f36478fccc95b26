//go:build lab

package lab

import (
	"fmt"
	"slices"
	"sync"
	"testing"

	"ferryman/model"
	"ferryman/test/internal/harness"
	"ferryman/test/internal/random"
)

// controls returns operator commands, and actions on the agents themselves.
func (c postgresRandom) controls() []random.Action {
	onReplica := func(command string) actionFunc {
		return func(t *testing.T, on random.Target) {
			c.disturbReplica(t, on, "ferryman "+command+" --yes "+on.Replica)
		}
	}
	return slices.Concat([]random.Action{
		{Name: "reinit", Do: onReplica("reinit")},
		{Name: "restart-replica", Do: onReplica("restart")},
		{Name: "kill-agent", Do: c.killOnPrimary("ferryman")},
		{Name: "kill-guard", Do: c.killOnPrimary("ferryman-guard")},
		{Name: "stop-replica-agents", Do: c.stopReplicaAgents},
		{Name: "freeze-and-stop-agents", Do: c.freezeAndStopAgents},
		{Name: "pause-and-stop-agents", Do: c.pauseAndStopAgents},
	}, withKind(random.Fault, []random.Action{
		{Name: "restart-primary", Do: c.shellOnPrimary("ferryman restart --yes $(hostname)")},
		{Name: "restart-primary-agent", Do: c.restartPrimaryAgent},
		{Name: "stop-all-agents", Do: c.stopAllAgents},
		{Name: "scheduled-switchover", Do: c.scheduledSwitchover},
		{Name: "pause-and-restart", Do: c.pauseAndRestart},
		{Name: "lose-primary-with-apply-delay", Do: c.losePrimaryWithApplyDelay,
			Conflicts: []string{"never-promote", "failover-priority"}},
	}))
}

func (c postgresRandom) killOnPrimary(unit string) actionFunc {
	return func(t *testing.T, on random.Target) {
		c.run(t, on.Primary, "systemctl kill --kill-whom=main --signal=KILL "+unit)
		c.outlastLease(t, on)
	}
}

func (c postgresRandom) withoutAgents(t *testing.T, on random.Target, hosts ...string) {
	t.Helper()
	for _, host := range hosts {
		defer c.runUndoable(t, host, "systemctl stop ferryman", "systemctl start ferryman")()
	}
	c.outlastLease(t, on)
}

func (c postgresRandom) stopReplicaAgents(t *testing.T, on random.Target) {
	c.withoutAgents(t, on, append(on.Others, on.Replica)...)
}

func (c postgresRandom) restartPrimaryAgent(t *testing.T, on random.Target) {
	c.withoutAgents(t, on, on.Primary)
}

// stopAllAgents stops them at the same time, as configuration management does.
func (c postgresRandom) stopAllAgents(t *testing.T, on random.Target) {
	onAll := func(verb string) {
		var hosts sync.WaitGroup
		for _, host := range labHosts {
			hosts.Go(func() {
				if out, err := c.try(host, "systemctl", verb, "ferryman"); err != nil {
					t.Errorf("%s: systemctl %s ferryman: %v: %s", host, verb, err, out)
				}
			})
		}
		hosts.Wait()
	}
	onAll("stop")
	c.outlastLease(t, on)
	onAll("start")
	harness.Slow.Until(t, "all nodes are active and healthy", func() error {
		r, err := c.report(t.Context())
		for id, m := range r.State.Members {
			svc, _ := r.View.Nodes[id].Status.Service(r.State.Primary.Slot)
			if m.Want != model.WantActive || !svc.Instance.Healthy {
				return fmt.Errorf("%s is not back yet", m.Name)
			}
		}
		return err
	})
	// The extended lease would delay the failovers of later steps.
	c.ferryman(t, on.Primary, "switchover --yes")
}

func (c postgresRandom) freezeAndStopAgents(t *testing.T, on random.Target) {
	c.ferryman(t, on.Primary, "freeze --reason test")
	c.stopReplicaAgents(t, on)
	c.ferryman(t, on.Primary, "unfreeze")
}

func (c postgresRandom) pauseAndStopAgents(t *testing.T, on random.Target) {
	c.run(t, on.Replica, "ferryman pause")
	c.withoutAgents(t, on, labHosts...)
	c.ferryman(t, on.Replica, "resume")
}

func (c postgresRandom) pauseAndRestart(t *testing.T, on random.Target) {
	c.run(t, on.Primary, "ferryman pause; systemctl restart "+instance)
	c.awaitCommit(t, on, 0)
	c.ferryman(t, on.Primary, "resume")
}

func (c postgresRandom) scheduledSwitchover(t *testing.T, on random.Target) {
	to := c.candidate(t, on)
	c.run(t, on.Primary, "ferryman switchover --yes --at +3s "+to)
	c.await(t, to+" is the primary", harness.PrimaryIs(to))
}

// losePrimaryWithApplyDelay leaves a delayed replica as the only one that can confirm commits.
func (c postgresRandom) losePrimaryWithApplyDelay(t *testing.T, on random.Target) {
	c.mustSQL(t, on.Replica, "alter system set recovery_min_apply_delay = '1h'", reloadConfig)
	c.awaitSQL(t, on.Replica, "select pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > 5000")
	c.losePrimary(t, on)
	c.mustSQL(t, on.Replica, "alter system reset recovery_min_apply_delay", reloadConfig)
}
