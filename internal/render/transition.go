package render

import (
	"cmp"
	"strings"

	"ferryman"
)

// transitions describes each change of the cluster state. NODE, PART and STATUS are placeholders.
var transitions = map[ferryman.TransitionKind]string{
	ferryman.MoveBeginPassage:    "start updating NODE (PART)",
	ferryman.MoveEndPassage:      "finish updating NODE",
	ferryman.MovePart:            "mark the rollout (PART) as STATUS",
	ferryman.MoveSupersede:       "start the rollout of the new desired state",
	ferryman.MoveCarryAgents:     "update the agent on NODE to the cluster's version",
	ferryman.MoveBeginSwitchover: "start a switchover to NODE",
	ferryman.MoveBackSwitchover:  "abort the switchover",
	ferryman.MoveEndSwitchover:   "finish the switchover",
	ferryman.MoveBeginFailover:   "start a failover",
	ferryman.MoveBackFailover:    "cancel the failover",
	ferryman.MoveFenced:          "record that the old primary is fenced",
	ferryman.MoveSyncReplicas:    "record the number of synchronous replicas",
	ferryman.MoveHistory:         "record the new timeline or replication ID of NODE",
	ferryman.MovePrimary:         "make NODE the primary",
	ferryman.MoveLease:           "change the primary's lease",
	ferryman.MoveWant:            "mark NODE as STATUS",
	ferryman.MoveForget:          "remove NODE from the cluster",
	ferryman.MoveEndHold:         "end the expired freeze or rollout pause",
	ferryman.MoveForgetRequest:   "mark the request for new hosts as finished",
	ferryman.MoveRaiseFormat:     "upgrade the state format",
	ferryman.MoveKeys:            "advance the key rotation",
	ferryman.MoveEndNodeRequest:  "finish the restart or reinit of NODE",
	ferryman.MoveRunSchedule:     "start the scheduled switchover to NODE",
	ferryman.MoveBeginBootstrap:  "start restoring a backup to create the cluster's database",
	ferryman.MovePlaceRestore:    "restore a copy of the database on NODE",
	ferryman.MoveFenceRestore:    "stop writes on NODE for the restore",
	ferryman.MoveCommitRestore:   "replace the cluster's data with the restored copy on NODE",
	ferryman.MoveBackRestore:     "abandon the restore attempt on NODE",
	ferryman.MoveEndRestore:      "finish the restore",
	ferryman.MoveTopology:        "change the topology",
	ferryman.MoveDropSchedule:    "skip the scheduled switchover",
	ferryman.MoveDemoteCluster:   "demote the cluster to a standby",
	ferryman.MoveStandbySeeded:   "record that NODE has copied the source cluster's database",
	ferryman.MovePromoteCluster:  "promote the standby cluster, with NODE as its primary",
	ferryman.MoveExpirePromotion: "cancel the expired promotion",
	ferryman.MoveBeginMajor:      "start the rehearsal of the major upgrade",
	ferryman.MoveMajor:           "move the major upgrade to phase STATUS",
	ferryman.MoveWayBack:         "record whether the way back is complete",
}

func (r report) transition(t ferryman.Transition) string {
	if t.Kind == ferryman.MoveWant && t.Want == ferryman.WantActive && t.Lost {
		return "report data loss"
	}
	fill := strings.NewReplacer("NODE", r.name(t.Node), "PART", string(t.Part),
		"STATUS", cmp.Or(string(t.Want), string(t.Phase), PartStatus(t.Status)))
	return fill.Replace(cmp.Or(transitions[t.Kind], string(t.Kind)))
}
