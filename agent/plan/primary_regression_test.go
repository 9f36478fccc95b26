package plan_test

import (
	"testing"
	"time"

	"ferryman"
)

// restartedAt returns a cluster with one synchronous replica required, whose primary n1 has
// restarted at position. n2 is at 50, and this leader has never heard from n3.
func restartedAt(x *sit, position uint64) *sit {
	x.s.Format, x.s.Written = ferryman.FormatOperations, ferryman.Written{Epoch: 3, History: "h", Position: 70}
	x.v.Since = t0.Add(-30 * time.Second)
	return sync(x, 1).did(ferryman.OpStart, "n1", nil).
		instance("n1", func(in *instance) {
			in.Role, in.Writable, in.Position, in.SyncReplicas = ferryman.RoleReplica, false, position, 1
		}).
		instance("n2", func(in *instance) { in.Position = 50 }).
		view("n3", func(v *ferryman.NodeView) { *v = ferryman.NodeView{Error: "connection refused"} })
}

func TestRegressedPrimaryWaitsForSynchronousReplicas(t *testing.T) {
	t.Parallel()
	withN3 := func(position uint64) *sit {
		x := restartedAt(calm(3), 60)
		x.v.Nodes["n3"] = calm(3).v.Nodes["n3"]
		return x.instance("n3", func(in *instance) { in.Position = position })
	}
	unrecorded := func(x *sit) *sit { x.s.Written = ferryman.Written{}; return x }
	failover := func(position uint64, by string) *sit {
		x := restartedAt(watched(3), position).failing(func(f *ferryman.Failover) { f.By = by })
		return fencedNow(x).says("n1", "h", position).says("n2", "h", 50)
	}
	chosen := sync(calm(3), 1).primaryReadOnly().silent("n3", 20*time.Second).did(ferryman.OpPromote, "n3", nil).
		instance("n2", func(in *instance) { in.Position = 71 })
	chosen.s.Primary.History, chosen.s.Primary.Before = "", "h"
	const reopens = "promote n1 epoch 3"
	try(t, []row{
		{"manual mode", restartedAt(calm(3), 60), "", "primary-behind"},
		{"automatic mode", restartedAt(watched(3), 60), "", "primary-behind"},
		{"the absent replica was seen ahead", unrecorded(withN3(70)).silent("n3", 20*time.Second), "", "primary-behind"},
		{"ordinary crash recovery", restartedAt(calm(3), 70), reopens, ""},
		{"preferred durability", restartedAt(calm(3), 60).
			document(func(d *ferryman.Document) { d.Database.Durability = ferryman.DurabilityPreferred }), reopens, ""},
		{"asynchronous replication", sync(restartedAt(calm(3), 60), 0), reopens, ""},
		{"the replica returns with the writes", withN3(70).instance("n2", func(in *instance) { in.Streaming = false }), "begin-switchover n3", ""},
		{"the lost writes were never acknowledged", withN3(60), reopens, ""},
		{"a failover does not elect it again", failover(60, ""), "", "failover-candidate"},
		{"unless it is intact", failover(70, ""), "primary n1 epoch 4", ""},
		{"or an operator consents", failover(60, "root"), "primary n1 lost epoch 4", ""},
		{"consent also covers a better replica", chosen, "begin-switchover n2", ""},
		{"manual mode records the synchronous replicas",
			calm(3).instance("n1", func(in *instance) { in.SyncReplicas = 1 }), "sync-replicas n1 epoch 3 1", ""},
	})
}

func TestReplicaWithDelayedReplayLosesTies(t *testing.T) {
	t.Parallel()
	delayed := func(x *sit) *sit { return x.instance("n3", func(in *instance) { in.Unapplied = true }) }
	try(t, []row{
		{"equal positions", delayed(safe(3)).says("n2", "h", 70).says("n3", "h", 70), "primary n2 epoch 4", ""},
		{"it has received more", delayed(safe(3)).says("n2", "h", 69).says("n3", "h", 70), "primary n3 epoch 4", ""},
		{"it answers first", sync(delayed(safe(3)), 2).says("n3", "h", 70), "preflight n2 alone", "survey"},
	})
}
