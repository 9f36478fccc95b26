package operation

import "ferryman"

const seeStatus = "; `ferryman status` shows what it is waiting for"

func explainPause(*ferryman.State) string { return "Ferryman is paused; run `ferryman resume` first" }

func explainFreeze(s *ferryman.State) string {
	return "the cluster was frozen by " + s.Frozen.By + "; run `ferryman unfreeze` first"
}

func explainRolloutPause(s *ferryman.State) string {
	hold, _ := s.RolloutHold()
	return "the rollout is " + hold
}

func explainSwitchover(s *ferryman.State) string {
	return "a switchover to " + s.Members[s.Switchover.To].Name + " is in progress" + seeStatus
}

func explainFailover(s *ferryman.State) string {
	return "a failover from " + s.Members[s.Failover.From].Name + " is in progress" + seeStatus
}

func explainStandby(*ferryman.State) string {
	return "this is a standby cluster; to make it writable, set standby.promote in the desired state"
}

// ExplainRestore describes the restore in progress and how to end it.
func ExplainRestore(s *ferryman.State) string {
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
func ExplainRollout(s *ferryman.State) string {
	for part, p := range s.Rollout.Parts {
		forward := p.Status == ferryman.PartOpen || p.Status == ferryman.PartHalted
		if forward && !p.First && (part != ferryman.PartDatabase || !s.Beyond(p)) {
			return "a rollout is in progress; wait for it, or run `ferryman rollout abort` to roll it back"
		}
	}
	if s.Rollout.Part(ferryman.PartDatabase).Status == ferryman.PartReverting ||
		s.Rollout.Part(ferryman.PartAgents).Status == ferryman.PartReverting {
		return "a rollback is in progress; wait for it, or publish a new desired state"
	}
	return "a rollout is in progress; wait for it, or publish a new desired state"
}

// ExplainMajor describes the major upgrade in progress and how to end it.
func ExplainMajor(s *ferryman.State) string {
	switch m := s.Major; {
	case m.Undecided():
		return "a major upgrade is in progress; wait for it, or run `ferryman rollout abort` to cancel it"
	case m.In(ferryman.MajorUndoing):
		return "a major upgrade is being undone" + seeStatus
	case m.Holds(s.Primary.Node):
		return "the primary has yet to start after a major upgrade" + seeStatus
	}
	return ExplainReserve(s)
}

// ExplainReserve says how to end the reserve of a major upgrade.
func ExplainReserve(s *ferryman.State) string {
	return s.NodeName(s.Major.Reserve) + " is the reserve of a major upgrade; give up the way back with " +
		"`ferryman rollout release-reserve` first"
}
