package operation

import "ferryman/model"

const seeStatus = "; `ferryman status` shows what it is waiting for"

func explainPause(*model.State) string { return "Ferryman is paused; run `ferryman resume` first" }

func explainFreeze(s *model.State) string {
	return "the cluster was frozen by " + s.Frozen.By + "; run `ferryman unfreeze` first"
}

func explainRolloutPause(s *model.State) string {
	hold, _ := s.RolloutHold()
	return "the rollout is " + hold
}

func explainSwitchover(s *model.State) string {
	return "a switchover to " + s.Members[s.Switchover.To].Name + " is in progress" + seeStatus
}

func explainFailover(s *model.State) string {
	return "a failover from " + s.Members[s.Failover.From].Name + " is in progress" + seeStatus
}

func explainStandby(*model.State) string {
	return "this is a standby cluster; to make it writable, set standby.promote in the desired state"
}

// ExplainRestore describes the restore in progress and how to end it.
func ExplainRestore(s *model.State) string {
	const text = "a restore is in progress"
	switch r := s.Restore; {
	case r.Committed() && s.Topology != nil:
		return text + ", and the backup is already being loaded; wait for it, or give it up with `ferryman pause`"
	case r.Committed():
		return text + ", is already replacing the cluster's data and cannot be cancelled" + seeStatus
	case r.Bootstrap:
		return text + "; wait for it, or remove backups.bootstrap from the desired state"
	}
	return text + "; wait for it, or run `ferryman restore --cancel`"
}

// ExplainRollout describes the rollout in progress and how to end it.
func ExplainRollout(s *model.State) string {
	for part, p := range s.Rollout.Parts {
		forward := p.Status == model.PartOpen || p.Status == model.PartHalted
		if forward && !p.First && (part != model.PartDatabase || !s.Beyond(p)) {
			return "a rollout is in progress; wait for it, or run `ferryman rollout abort` to roll it back"
		}
	}
	if s.Rollout.Part(model.PartDatabase).Status == model.PartReverting ||
		s.Rollout.Part(model.PartAgents).Status == model.PartReverting {
		return "a rollback is in progress; wait for it, or publish a new desired state"
	}
	return "a rollout is in progress; wait for it, or publish a new desired state"
}

// ExplainMajor describes the major upgrade in progress and how to end it.
func ExplainMajor(s *model.State) string {
	switch m := s.Major; {
	case m.Undecided():
		return "a major upgrade is in progress; wait for it, or run `ferryman rollout abort` to cancel it"
	case m.In(model.MajorUndoing):
		return "a major upgrade is being undone" + seeStatus
	case m.Holds(s.Primary.Node):
		return "the primary has yet to start after a major upgrade" + seeStatus
	}
	return ExplainReserve(s)
}

// ExplainReserve says how to end the reserve of a major upgrade.
func ExplainReserve(s *model.State) string {
	return s.NodeName(s.Major.Reserve) + " is the reserve of a major upgrade; give up the way back with " +
		"`ferryman rollout release-reserve` first"
}

// ExplainTurn describes the active turn and how to end it.
func ExplainTurn(s *model.State) string {
	name := s.NodeName(s.ActiveTurn())
	return "it is the turn of host " + name + "; wait for it, or run `ferryman hosts cancel " + name + "`"
}

func explainShutdown(s *model.State) string {
	if s.Shutdown.KeepsStopped() {
		return "the cluster is " + string(s.Shutdown.Phase) + "; publish a desired state without `stopped: true` to start it"
	}
	return "the cluster is starting after a shutdown" + seeStatus
}
