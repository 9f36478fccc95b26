package render

import (
	"cmp"
	"strings"

	"ferryman/model"
)

// transitions describes each change of the cluster state. NODE, PART and STATUS are placeholders.
var transitions = map[model.TransitionKind]string{
	model.MoveBeginPassage:    "start updating NODE (PART)",
	model.MoveEndPassage:      "finish updating NODE",
	model.MovePart:            "mark the rollout (PART) as STATUS",
	model.MoveSupersede:       "start the rollout of the new desired state",
	model.MoveCarryAgents:     "update the agent on NODE to the cluster's version",
	model.MoveBeginSwitchover: "start a switchover to NODE",
	model.MoveBackSwitchover:  "abort the switchover",
	model.MoveEndSwitchover:   "finish the switchover",
	model.MoveBeginFailover:   "start a failover",
	model.MoveBackFailover:    "cancel the failover",
	model.MoveFenced:          "record that the old primary is fenced",
	model.MoveSyncReplicas:    "record the number of synchronous replicas",
	model.MoveHistory:         "record the new timeline or replication ID of NODE",
	model.MovePrimary:         "make NODE the primary",
	model.MoveLease:           "change the primary's lease",
	model.MoveWant:            "mark NODE as STATUS",
	model.MoveForget:          "remove NODE from the cluster",
	model.MoveEndHold:         "end the expired freeze or rollout pause",
	model.MoveForgetRequest:   "mark the request for new hosts as finished",
	model.MoveRaiseFormat:     "upgrade the state format",
	model.MoveKeys:            "advance the key rotation",
	model.MoveEndNodeRequest:  "finish the restart or reinit of NODE",
	model.MoveRunSchedule:     "start the scheduled switchover to NODE",
	model.MoveBeginBootstrap:  "start restoring a backup to create the cluster's database",
	model.MovePlaceRestore:    "restore a copy of the database on NODE",
	model.MoveFenceRestore:    "stop writes on NODE for the restore",
	model.MoveCommitRestore:   "replace the cluster's data with the restored copy on NODE",
	model.MoveBackRestore:     "abandon the restore attempt on NODE",
	model.MoveEndRestore:      "finish the restore",
	model.MoveTopology:        "change the topology",
	model.MoveDropSchedule:    "skip the scheduled switchover",
	model.MoveDemoteCluster:   "demote the cluster to a standby",
	model.MoveStandbySeeded:   "record that NODE has copied the source cluster's database",
	model.MovePromoteCluster:  "promote the standby cluster, with NODE as its primary",
	model.MoveExpirePromotion: "cancel the expired promotion",
	model.MoveBeginMajor:      "start the rehearsal of the major upgrade",
	model.MoveMajor:           "move the major upgrade to phase STATUS",
	model.MoveWayBack:         "record whether the way back is complete",
}

func (r report) transition(t model.Transition) string {
	if t.Kind == model.MoveWant && t.Want == model.WantActive && t.Lost {
		return "report data loss"
	}
	fill := strings.NewReplacer("NODE", r.name(t.Node), "PART", string(t.Part),
		"STATUS", cmp.Or(string(t.Want), string(t.Phase), PartStatus(t.Status)))
	return fill.Replace(cmp.Or(transitions[t.Kind], string(t.Kind)))
}
