package plan_test

import (
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

func (x *sit) unrenewedFor(d time.Duration) *sit { x.v.Lease.Quiet = model.Duration(d); return x }

// down marks a node's database as unhealthy for d.
func (x *sit) down(name string, d time.Duration) *sit {
	return x.view(name, func(v *model.NodeView) { v.HealthySince, v.DownSince = time.Time{}, t0.Add(-d) })
}

// failing adds a failover from n1 that began a second ago. This leader has seen n1 write.
func (x *sit) failing(change func(*model.Failover)) *sit {
	x.v.Written = model.Written{Epoch: 3, History: "h", At: t0}
	x.s.Failover = &model.Failover{From: "n1", Slot: "db", Why: "it is gone", Began: t0.Add(-time.Second), FirstStep: x.s.LastStep + 1}
	if change != nil {
		change(x.s.Failover)
	}
	return x
}

// leaseClosed records that the leader has stopped renewing the lease for the failover.
func (x *sit) leaseClosed(quiet time.Duration) *sit {
	x.v.Lease.Closed = x.s.Failover.FirstStep
	return x.unrenewedFor(quiet)
}

// failingOver returns a cluster that is failing over from an unreachable host.
func failingOver(nodes int) *sit { return watched(nodes).silent("n1", 6*time.Second).failing(nil) }

// safe is like failingOver, but the old primary's lease has expired.
func safe(nodes int) *sit { return fencedNow(failingOver(nodes)) }

func fencedNow(x *sit) *sit {
	x.s.Failover.Proof, x.s.Failover.Survey = "no lease can run any more", x.s.LastStep+1
	return x
}

// says adds a node's answer to the failover's survey.
func (x *sit) says(name, history string, position uint64, blockers ...string) *sit {
	return x.did(model.OpPreflight, name, func(st *step) {
		st.Args.Alone, st.Outcome.Result = true, model.Result{History: history, Position: position, Blockers: blockers}
	})
}

func sync(x *sit, n int) *sit {
	x.s.Primary.SyncReplicas = n
	return x.instance("n1", func(in *instance) { in.SyncReplicas = n })
}

func TestFailoverTrigger(t *testing.T) {
	t.Parallel()
	unwritable := func(in *instance) { in.Writable, in.Healthy = false, false }
	empty := func(in *instance) { in.Writable, in.Initialised, in.Healthy = false, false, false }
	crashed := func() *sit {
		return watched(3).stopped("n1").service("n1", func(s *model.ServiceStatus) { s.Unit.Result = "exit-code" })
	}
	repaired := func(x *sit, ago time.Duration) *sit {
		return x.did(model.OpStart, "n1", func(st *step) { st.Rule, st.Outcome.Ended = model.RuleRepair, t0.Add(-ago) })
	}
	flapped := func(x *sit, times ...time.Duration) *sit {
		for _, d := range times {
			x.s.Failovers = append(x.s.Failovers, t0.Add(-d))
		}
		return x
	}
	upgrading := func() *sit {
		return watched(3).upgrade().preflighted(model.Result{}).updating(model.PartDatabase, "n1")
	}
	empties := func(x *sit, names ...string) *sit {
		for _, n := range names {
			x.instance(n, func(in *instance) { *in = instance{Running: true} })
		}
		return x.instance("n1", func(in *instance) { in.Initialised = true })
	}
	begins := "begin-failover n1"
	t.Run("lease expiry", func(t *testing.T) {
		t.Parallel()
		try(t, []row{
			{"an expired lease begins a failover", watched(3).silent("n1", 6*time.Second).unrenewedFor(5 * time.Second), begins, ""},
			{"a lease that is about to expire begins no failover", watched(3).silent("n1", 6*time.Second).unrenewedFor(5*time.Second - 1), "", "primary-lost"},
			{"an expired lease begins a failover even if the agent is reachable", watched(3).unrenewedFor(5 * time.Second), begins, ""},
			{"an expired lease of another epoch is ignored", func() *sit { x := watched(3).unrenewedFor(time.Hour); x.v.Lease.Epoch = 2; return x }(), "", "complete"},
			{"an expired lease that is not enforced yet begins no failover", watched(3).lease(5*second, 5*second, false).unrenewedFor(time.Hour), "lease n1 5s of 5s enforced", ""},
			{"no failover begins in manual mode", calm(3).silent("n1", time.Hour).lead("n2"), "", "primary-lost"},
			{"no failover begins after a change to manual mode", watched(3).document(mode(model.FailoverManual)).silent("n1", time.Hour).unrenewedFor(time.Hour), "lease", "primary-lost"},
			{"a failover begins during a node update", upgrading().silent("n1", 6*time.Second).unrenewedFor(5 * time.Second), begins, ""},
			{"a failover begins during an uncommitted switchover", watched(3).unrenewedFor(5*time.Second).switching(nil).open(model.OpFence, "n1", nil), begins, ""},
			{"a failover from the new primary begins after a committed switchover", watched(3).unrenewedFor(5*time.Second).silent("n2", 6*time.Second).lead("n3").switching(func(sw *switchover) { sw.Committed, sw.From, sw.To = true, "n3", "n1" }), begins, ""},
			{"a single node does not fail over", watched(1).lead("n1").unrenewedFor(time.Hour), "", ""},
			{"no failover begins if the other nodes are witnesses", func() *sit {
				x := watched(3).document(nodes(1)).unrenewedFor(time.Hour)
				for _, n := range []string{"n2", "n3"} {
					x.member(n, func(m *model.Member) { m.Witness, m.Services = true, nil })
				}
				return x
			}(), "", "complete"},
			{"no failover begins during a freeze", func() *sit {
				x := watched(3).unrenewedFor(time.Hour)
				x.s.Frozen = &model.Hold{By: "an operator"}
				return x
			}(), "", "frozen"},
		})
	})
	t.Run("database failure", func(t *testing.T) {
		t.Parallel()
		try(t, []row{
			{"a primary that is read-only for two lease periods is replaced", watched(3).instance("n1", unwritable).down("n1", 10*time.Second), begins, ""},
			{"a primary that has just finished a long recovery is promoted in place", watched(3).instance("n1", unwritable).down("n1", time.Minute).
				view("n1", func(v *model.NodeView) { v.Moved = t0 }), "promote n1 epoch 3", ""},
			{"a primary that is read-only for under two lease periods is promoted in place", watched(3).instance("n1", unwritable).down("n1", 10*time.Second-1), "promote n1 epoch 3", ""},
			{"downtime before the node became the primary does not count", func() *sit {
				x := watched(3).instance("n1", unwritable).down("n1", time.Hour)
				x.s.Primary.Since = t0.Add(-9 * time.Second)
				return x
			}(), "promote n1 epoch 3", ""},
			{"downtime before the Raft leader was elected does not count", func() *sit {
				x := watched(3).instance("n1", unwritable).down("n1", time.Hour)
				x.v.Since = t0.Add(-9 * time.Second)
				return x
			}(), "promote n1 epoch 3", ""},
			{"an unhealthy primary that accepts writes is kept", watched(3).instance("n1", func(in *instance) { in.Healthy = false }).down("n1", time.Hour), "", "complete"},
			{"a hung primary that was last seen writable is replaced", watched(3).instance("n1", func(in *instance) { in.Running, in.Healthy = false, false }).down("n1", 10*time.Second), begins, "no-answer"},
			{"a primary that restarted without data is replaced", watched(3).instance("n1", empty), begins, ""},
			{"a primary whose unproven data are ahead of the replicas is kept", watched(3).instance("n1", unwritable).
				instance("n1", func(in *instance) { in.Position, in.Unproven = 60, 11 }), "promote n1 epoch 3", ""},
			{"a crashed primary is restarted", crashed(), "start n1", ""},
			{"a crashed primary that fails to start is replaced", crashed().failed(model.OpStart, "n1", nil), begins, ""},
			{"but not by a replica whose disk is full", func() *sit {
				x := crashed().failed(model.OpStart, "n1", nil)
				for _, name := range []string{"n2", "n3"} {
					x.service(name, func(s *model.ServiceStatus) { s.Instance.Refuses, s.Disk = "full", &model.Disk{Size: 1 << 30} })
				}
				return x
			}(), "", "backoff"},
			{"a primary whose restarts are suspended for flapping is replaced", repaired(repaired(repaired(crashed(), 5*time.Minute), 4*time.Minute), time.Second), begins, "flapping"},
			{"a primary that keeps crashing is replaced", repaired(repaired(crashed(), 50*time.Second), 10*time.Second), begins + "; start n1", ""},
			{"crashes before a reboot do not count", repaired(repaired(crashed(), 50*time.Second), time.Second).service("n1", func(s *model.ServiceStatus) { s.Unit.StartID = "" }), "start n1", ""},
			{"a failed start before a reboot does not count", crashed().failed(model.OpStart, "n1", ago(time.Minute)).service("n1", func(s *model.ServiceStatus) { s.Unit.StartID = "" }), "start n1", ""},
			{"a primary that keeps crashing is kept if no replica has data", empties(repaired(repaired(crashed(), 50*time.Second), 10*time.Second), "n2", "n3"), "start n1", ""},
			{"a primary that keeps crashing is replaced if one replica has data", empties(repaired(repaired(crashed(), 50*time.Second), 10*time.Second), "n2"), begins + "; start n1", ""},
			{"crashes more than a minute ago do not count", repaired(repaired(crashed(), 70*time.Second), 61*time.Second), "start n1", ""},
			{"a read-only primary is promoted in place during its update", upgrading().instance("n1", unwritable).down("n1", time.Hour), "promote n1 epoch 3", ""},
			{"a primary that restarts without data during its update is replaced", upgrading().instance("n1", empty), begins, ""},
			{"a primary that restarts behind a replica during its update is replaced", upgrading().instance("n1", func(in *instance) { unwritable(in); in.Position-- }), begins, ""},
			{"a primary that loses its data during its update is replaced although no replica streams", upgrading().instance("n1", empty).instance("n2", stopReplicating).instance("n3", stopReplicating), begins, "passage"},
			{"a primary that is fenced for a switchover is kept", watched(3).instance("n1", unwritable).down("n1", time.Hour).switching(nil).open(model.OpFence, "n1", nil), "verify n2 :0", "step"},
			{"a read-only primary is replaced during its agent's update", watched(3).rollout(func(d *model.Document) { d.Agent.RestartGeneration = 1 }).updating(model.PartAgents, "n1").lease(30*second, 30*second, true).holdsLease(3, 30*second).
				instance("n1", unwritable).down("n1", time.Minute), begins + "; exit n1", ""},
			{"a read-only primary that becomes unreachable is kept until its lease expires", watched(3).instance("n1", unwritable).down("n1", time.Hour).silent("n1", time.Second), "", "primary-lost"},
		})
	})
	t.Run("busy primary", func(t *testing.T) {
		t.Parallel()
		loads := func(moved time.Duration) *sit {
			return watched(3).down("n1", time.Hour).instance("n1", func(in *instance) {
				*in = instance{Running: true, Initialised: true, Reason: "loads its data", Work: &model.Work{What: "loads its data", Done: 5}}
			}).view("n1", func(v *model.NodeView) { v.Moved = t0.Add(-moved) })
		}
		wrote := func(x *sit, epoch, position uint64) *sit {
			x.v.Written = model.Written{Epoch: epoch, History: "h", Position: position}
			return x
		}
		saves := loads(time.Second).instance("n1", func(in *instance) { in.Running, in.Work.What = false, "saves its data" })
		try(t, []row{
			{"a primary that is loading its data is kept", loads(time.Second), "", "working"},
			{"a primary that is unresponsive while saving its data is kept", saves, "", "no-answer"},
			{"a loading primary is replaced if a replica has all of its writes", wrote(loads(time.Second), 3, 70), begins, ""},
			{"a loading primary is kept if its last known position is from another epoch", wrote(loads(time.Second), 2, 70), "", "working"},
			{"a loading primary is kept if the replicas are behind it", wrote(loads(time.Second), 3, 71), "", "working"},
			{"a primary that is loading for under one lease period is kept", wrote(loads(time.Second).down("n1", 4*time.Second), 3, 70), "", "working"},
			{"a primary whose loading has stalled is replaced", loads(30 * time.Second), begins, ""},
		})
	})
	t.Run("rate limit", func(t *testing.T) {
		t.Parallel()
		three := []time.Duration{9 * time.Minute, 5 * time.Minute, time.Minute}
		try(t, []row{
			{"a fourth failover within ten minutes is refused", flapped(watched(3).silent("n1", 6*time.Second).unrenewedFor(5*time.Second), three...), "", "flapping primary-lost"},
			{"a third failover within ten minutes begins", flapped(watched(3).silent("n1", 6*time.Second).unrenewedFor(5*time.Second), three[1:]...), begins, ""},
			{"a fourth failover begins once the first is ten minutes old", flapped(watched(3).silent("n1", 6*time.Second).unrenewedFor(5*time.Second), 10*time.Minute, 5*time.Minute, time.Minute), begins, ""},
			{"at the limit a primary that returns is promoted in place", flapped(watched(3).instance("n1", func(in *instance) { in.Writable = false }).unrenewedFor(5*time.Second), three...), "promote n1 epoch 3", "flapping"},
		})
	})
	t.Run("the reason is reported", func(t *testing.T) {
		t.Parallel()
		for want, x := range map[string]*sit{
			"lease (duration 5s) was not renewed for 5s: it broke": watched(3).unrenewedFor(5*time.Second).view("n1", func(v *model.NodeView) { v.Reachable, v.Error = false, "it broke" }),
			"could not be restarted":                               crashed().failed(model.OpStart, "n1", nil),
			"keeps crashing: exit-code":                            repaired(repaired(crashed(), 50*time.Second), 10*time.Second),
			"restarted without its data":                           watched(3).instance("n1", func(in *instance) { in.Writable, in.Initialised = false, false }),
			"has not accepted writes for 10s: it is too slow":      watched(3).instance("n1", func(in *instance) { unwritable(in); in.Reason = "it is too slow" }).down("n1", 10*time.Second),
		} {
			d := plan.Next(x.s, x.v, t0)
			if len(d.Transitions) == 0 || !strings.Contains(d.Transitions[0].Reason, want) {
				t.Errorf("got moves %+v, want one with the reason %q", d.Transitions, want)
			}
		}
	})
}

func TestFailoverFencing(t *testing.T) {
	t.Parallel()
	here := func() *sit { return watched(3).failing(nil) }
	kill := func(st *step) { st.Args.Kill = true }
	dead := func(f *model.Failover) { f.By, f.Dead = "anna", true }
	manual := mode(model.FailoverManual)
	stopped := func() *sit { return watched(3).stopped("n1").failing(nil) }
	noLease := func(x *sit) *sit { x.s.Primary.Lease, x.v.Lease = nil, model.LeaseView{Epoch: 3}; return x }
	try(t, []row{
		{"the primary's agent is asked to kill the database", here(), "fence n1 epoch 3 kill", "lease"},
		{"a running kill is awaited", here().open(model.OpFence, "n1", kill), "", "step lease"},
		{"a successful kill completes the fencing", here().did(model.OpFence, "n1", kill), "fenced n1", ""},
		{"a fence without a kill is not sufficient", here().did(model.OpFence, "n1", nil), "fence n1 epoch 3 kill", "lease"},
		{"a failed kill is retried", here().failed(model.OpFence, "n1", func(st *step) { kill(st); ago(2 * time.Second)(st) }), "fence n1 epoch 3 kill", "lease"},
		{"a failed kill is retried only after a backoff", here().failed(model.OpFence, "n1", kill), "", "backoff lease"},
		{"another rule's step on the primary is cancelled", here().open(model.OpDrain, "n1", nil), "close 101 cancelled", "busy lease"},
		{"a running start of the primary is awaited", stopped().open(model.OpStart, "n1", nil), "", "busy lease"},
		{"the lease of an unreachable primary is awaited", failingOver(3).leaseClosed(5 * time.Second), "", "lease"},
		{"the primary counts as fenced once its lease and the margin have expired", failingOver(3).leaseClosed(5500 * time.Millisecond), "fenced n1 expired", ""},
		{"the primary does not count as fenced 1ns earlier", failingOver(3).leaseClosed(5500*time.Millisecond - 1), "", "lease"},
		{"a longer lease that was granted earlier is awaited", failingOver(3).lease(5*second, 30*second, true).leaseClosed(33*time.Second - 1), "", "lease"},
		{"the primary counts as fenced once the longer lease has expired", failingOver(3).lease(5*second, 30*second, true).leaseClosed(33 * time.Second), "fenced n1 expired", ""},
		{"time without renewals before the failover does not count", failingOver(3).unrenewedFor(time.Hour), "", "lease"},
		{"time without renewals during the previous failover does not count", func() *sit { x := failingOver(3).leaseClosed(time.Hour); x.v.Lease.Closed--; return x }(), "", "lease"},
		{"a primary that an operator declares dead counts as fenced", noLease(calm(3).lead("n2").silent("n1", time.Hour).failing(dead)), "fenced n1", ""},
		{"a writable primary is killed even if it is declared dead", here().failing(dead), "fence n1 epoch 3 kill", ""},
		{"a change to manual mode aborts an automatic failover", here().document(manual), "back-failover", ""},
		{"in manual mode a failover continues once a kill has been attempted", failingOver(3).document(manual).failed(model.OpFence, "n1", kill).leaseClosed(time.Second), "", "lease"},
		{"in manual mode a failover that an operator requested continues", failingOver(3).failing(func(f *model.Failover) { f.By = "anna" }).document(manual).leaseClosed(time.Second), "", "lease"},
		{"in manual mode a failover continues once the primary is fenced", safe(3).document(manual), "preflight n2 alone; preflight n3 alone", "survey"},
		{"a freeze does not stop the fencing", func() *sit { x := here(); x.s.Frozen = &model.Hold{By: "an operator"}; return x }(), "fence n1 epoch 3 kill", "frozen"},
		{"a stopped primary is fenced instead of restarted", stopped(), "fence n1 epoch 3 kill", "busy lease"},
	})
}

func TestFailoverSurvey(t *testing.T) {
	t.Parallel()
	old := func(st *step) { st.Since = t0.Add(-2 * time.Second) }
	alone := func(st *step) { st.Args.Alone = true }
	by := func(x *sit) *sit { x.s.Failover.By = "anna"; return x }
	hangs := func(x *sit) *sit {
		return x.instance("n3", func(in *instance) { in.Running, in.Healthy, in.Streaming = false, false, false })
	}
	asks := "preflight n2 alone; preflight n3 alone"
	joined := func(x *sit) *sit { return x.add("n4").document(nodes(4)) }
	before := func(x *sit, d time.Duration) *sit { // moves all steps d into the past
		for i := range x.s.Steps {
			ago(d)(&x.s.Steps[i])
		}
		return x
	}
	try(t, []row{
		{"all replicas are surveyed", safe(3), asks, "survey"},
		{"the old primary is surveyed if it is reachable", fencedNow(watched(3).failing(nil)), "preflight n1 alone; " + asks, "survey"},
		{"a witness is not surveyed", safe(3).member("n3", func(m *model.Member) { m.Witness, m.Services = true, nil }).document(nodes(2)), "preflight n2 alone", "survey"},
		{"an unreachable node is not surveyed", safe(3).silent("n3", 3*time.Second), "preflight n2 alone", "survey"},
		{"a stopped replica is started before it is surveyed", safe(3).stopped("n3"), "preflight n2 alone; start n3", "survey"},
		{"a node outside the Raft group is not surveyed", func() *sit { x := joined(safe(3)); delete(x.v.Raft, "n4"); return x }(), asks + "; admit n4", "survey"},
		{"a leaving node is surveyed", safe(3).member("n3", leaving).document(nodes(2)), "retire-host n3; " + asks, "survey leave"},
		{"a node in maintenance is surveyed", safe(3).member("n3", maintenance(time.Hour)), asks, "survey"},
		{"a follow step from before the failover is cancelled", safe(3).open(model.OpFollow, "n2", func(st *step) { st.ID = 1 }), "close 1 cancelled; preflight n3 alone", "survey busy"},
		{"a pending answer is awaited", safe(3).says("n2", "h", 70).open(model.OpPreflight, "n3", alone), "", "survey"},
		{"a pending answer is not awaited once a quorum has answered", sync(safe(3), 2).says("n2", "h", 70).open(model.OpPreflight, "n3", alone), "primary n2 epoch 4", ""},
		{"a manual failover awaits all answers", by(sync(safe(3), 2).says("n2", "h", 60).open(model.OpPreflight, "n3", alone)), "", "survey"},
		{"a manual failover awaits an old primary that has been restarted", by(fencedNow(watched(3).failing(nil))).
			did(model.OpStart, "n1", nil).says("n2", "h", 60).says("n3", "h", 60).open(model.OpPreflight, "n1", alone), "", "survey"},
		{"a pending answer is awaited for only 2s", safe(3).says("n2", "h", 70).open(model.OpPreflight, "n3", func(st *step) { alone(st); old(st) }), "primary n2 lost epoch 4", ""},
		{"a hung replica that was last seen ahead is awaited", hangs(safe(3).says("n2", "h", 60)), "", "survey"},
		{"a hung replica is awaited for only 2s", before(hangs(safe(3).says("n2", "h", 70)), 2*time.Second).instance("n3", func(in *instance) { in.Position = 71 }), "primary n2 lost epoch 4", ""},
		{"a replica that has just become unreachable is awaited", safe(3).silent("n3", time.Second).says("n2", "h", 70), "", "survey"},
		{"a new leader awaits a replica that has not reported yet", func() *sit {
			x := safe(3).says("n2", "h", 70).neverReported("n3")
			x.v.Since = t0.Add(-time.Second)
			return x
		}(), "", "survey"},
		{"a new leader awaits a first report for only 2s", func() *sit {
			x := safe(3).says("n2", "h", 70).neverReported("n3")
			x.v.Since = t0.Add(-2 * time.Second)
			return x
		}(), "primary n2 lost epoch 4", ""},
		{"a node without a service is not awaited", safe(3).says("n2", "h", 70).view("n3", func(v *model.NodeView) { v.Status.Services = nil }), "primary n2 lost epoch 4", "no-service"},
		{"the old primary's answer is not sufficient, because it may have lost data", sync(fencedNow(watched(3).failing(nil)), 2).says("n1", "h", 70).
			open(model.OpPreflight, "n2", alone).open(model.OpPreflight, "n3", alone), "", "survey"},
		{"a failed query is retried", safe(3).says("n2", "h", 70).failed(model.OpPreflight, "n3", func(st *step) { alone(st); ago(2 * time.Second)(st) }), "preflight n3 alone", "survey"},
		{"a node whose query failed twice is not awaited", safe(3).says("n2", "h", 70).failed(model.OpPreflight, "n3", alone).failed(model.OpPreflight, "n3", func(st *step) { alone(st); ago(3 * time.Second)(st) }),
			"primary n2 lost epoch 4; preflight n3 alone", ""},
		{"a node whose query failed twice is awaited if it is ahead", safe(3).says("n2", "h", 69).failed(model.OpPreflight, "n3", alone).failed(model.OpPreflight, "n3", func(st *step) { alone(st); ago(3 * time.Second)(st) }),
			"preflight n3 alone", "survey"},
		{"a slow node is awaited longer if it is ahead", safe(3).says("n2", "h", 69).open(model.OpPreflight, "n3", func(st *step) { alone(st); old(st) }), "", "survey"},
		{"a slow node is awaited longer if its history may be newer", safe(3).says("n2", "h", 70).instance("n3", func(in *instance) { in.History = "x" }).
			open(model.OpPreflight, "n3", func(st *step) { alone(st); old(st) }), "", "survey"},
		{"a node that has been cloning for 2s is not awaited", safe(3).says("n2", "h", 70).open(model.OpClone, "n3", old), "primary n2 lost epoch 4", ""},
		{"a node that has just begun to start is awaited", safe(3).says("n2", "h", 70).open(model.OpStart, "n3", nil), "", "survey"},
		{"a busy node that is ahead is awaited longer", safe(3).says("n2", "h", 69).open(model.OpStart, "n3", old), "", "survey"},
		{"a busy node that is ahead is awaited only for writeBudget",
			safe(3).says("n2", "h", 69).open(model.OpClone, "n3", ago(50*time.Second)), "primary n2 lost epoch 4", ""},
		{"a stopped node that knows its position may miss a poll",
			safe(3).says("n2", "h", 69).silent("n3", time.Second).service("n3", func(s *model.ServiceStatus) {
				s.Traits.TellsDown, s.Unit.Active, s.Instance.Running = true, false, false
			}), "", "survey"},
		{"answers from before the fence are ignored", fencedNow(failingOver(3).says("n2", "h", 70).says("n3", "h", 70)), asks, "survey"},
		{"the preflights of a rollout are not answers", safe(3).did(model.OpPreflight, "n2", nil).did(model.OpPreflight, "n3", nil), asks, "survey"},
		{"nodes that reported blockers are surveyed again after 10s", before(safe(3).says("n2", "h", 70, "it is broken").says("n3", "h", 70, "it is broken"), 10*time.Second), asks, "failover-candidate"},
		{"nodes that reported blockers are not surveyed again before 10s", before(safe(3).says("n2", "h", 70, "it is broken").says("n3", "h", 70, "it is broken"), 9*time.Second), "", "failover-candidate"},
		{"nodes whose data has changed since their answers are surveyed again", before(safe(3).says("n2", "x", 70).says("n3", "x", 69), 10*time.Second), asks, "failover-candidate"},
		{"nodes whose data matches their answers are not surveyed again", before(safe(3).says("n2", "h", 70).says("n3", "h", 70), 10*time.Second), "primary n3 lost epoch 4", ""},
	})
}

func TestFailoverElection(t *testing.T) {
	t.Parallel()
	all := func(x *sit) *sit { return x.says("n2", "h", 70).says("n3", "h", 70) }
	lag := func(limit model.Bytes) func(*model.Document) {
		return func(d *model.Document) { d.Database.Failover.MaxLagBytes = limit }
	}
	had := func(x *sit, position uint64) *sit {
		return x.instance("n1", func(in *instance) { in.Position = position })
	}
	anna := func(to string) func(x *sit) *sit {
		return func(x *sit) *sit { x.s.Failover.By, x.s.Failover.To = "anna", model.NodeID(to); return x }
	}
	back := func() *sit { return fencedNow(watched(3).failing(nil)) }
	unasked := func() *sit { // n3 is observed at position 70, but its queries fail
		x := back().says("n1", "h", 69).says("n2", "h", 68)
		for range 3 {
			x.failed(model.OpPreflight, "n3", func(st *step) { st.Args.Alone = true })
		}
		return x
	}
	ahead3 := func() *sit { return safe(3).says("n2", "h", 70).says("n3", "h", 71) }
	unfit := func(x *sit, names ...string) *sit {
		for _, n := range names {
			x.service(n, func(s *model.ServiceStatus) { s.Unit.Unfit = "its unit does as it likes" })
		}
		return x
	}
	// n1 was promoted onto h at position 58 of g. n3 reports h and has not reached 58 yet.
	behind := func(by string, position uint64) *sit {
		x := watched(3).did(model.OpPromote, "n1", func(st *step) {
			st.Args, st.Outcome.Result = model.Args{Epoch: 3, History: "g", Position: 58}, model.Result{History: "h", Position: 58}
		})
		x.s.Primary.Before = "g"
		x = fencedNow(x.silent("n1", 6*time.Second).failing(func(f *model.Failover) { f.By = by }))
		if by != "" {
			x.v.Written.Position = 59 // the primary has written since its promotion
		}
		return x.says("n2", "g", position).says("n3", "h", 50)
	}
	commit2, commit3 := "primary n2 epoch 4", "primary n3 epoch 4"
	unproven2, unproven3 := "primary n2 lost epoch 4", "primary n3 lost epoch 4"
	try(t, []row{
		{"the most advanced replica wins: n2", safe(3).says("n2", "h", 71).says("n3", "h", 70), unproven2, ""},
		{"the most advanced replica wins: n3", safe(3).says("n2", "h", 70).says("n3", "h", 71), unproven3, ""},
		{"a tie goes to the node that is not the Raft leader", all(safe(3)), unproven3, ""},
		{"a tie goes to the node that is not being updated", all(fencedNow(watched(3).silent("n1", 6*time.Second).lead("n3").upgrade().preflighted(model.Result{}).updating(model.PartDatabase, "n2").failing(nil))),
			unproven3, ""},
		{"a tie does not go to the old primary", back().says("n1", "h", 70).says("n2", "h", 70).says("n3", "h", 70), commit3, ""},
		{"the old primary wins if it is the most advanced", back().says("n1", "h", 71).says("n2", "h", 70).says("n3", "h", 70), "primary n1 epoch 4", ""},
		{"the election waits for a node that is ahead and has not answered", unasked(),
			"", "failover-candidate backoff"},
		{"a manual failover does not wait for a node that is ahead", anna("")(unasked()), "primary n1 epoch 4", ""},
		{"a tie goes to the node that is not in maintenance", all(safe(3).member("n3", maintenance(time.Hour))), unproven2, ""},
		{"the election waits if no replica is reachable", safe(3).silent("n2", 3*time.Second).silent("n3", 3*time.Second), "", "failover-candidate"},
		{"the election waits if all replicas report blockers", safe(3).says("n2", "h", 70, "it is broken").says("n3", "h", 70, "it is broken"), "", "failover-candidate"},
		{"a node with an unsafe unit is skipped", unfit(all(safe(3)), "n3"), unproven2, ""},
		{"a manual failover fetches the writes of a node with an unsafe unit", anna("")(unfit(ahead3(), "n3")), "follow n2 epoch 3 from n3:5000", "catching-up"},
		{"a manual failover fetches the writes of a node in maintenance", anna("")(ahead3().member("n3", maintenance(time.Hour))), "follow n2 epoch 3 from n3:5000", "catching-up"},
		{"an automatic failover fetches them too", ahead3().member("n3", maintenance(time.Hour)), "follow n2 epoch 3 from n3:5000", "catching-up"},
		{"the election waits if all replicas have unsafe units", unfit(all(safe(3)), "n2", "n3"), "", "failover-candidate"},
		{"an operator cannot choose a node with an unsafe unit", anna("n3")(unfit(all(safe(3)), "n3")), "", "failover-candidate"},
		{"the election waits if no replica is on the primary's history", safe(3).says("n2", "x", 70).says("n3", "y", 70), "", "failover-candidate"},

		{"the election waits if the node on the newest history is behind one on the parent history", behind("", 60), "", "failover-candidate"},
		{"a manual failover takes the more advanced node on the parent history and reports data loss", behind("anna", 60), "primary n2 lost epoch 4", ""},
		{"a tie before the promotion point goes to the node on the newest history", behind("", 50), unproven3, ""},

		{"one synchronous replica: one answer of two is not sufficient", sync(safe(3).silent("n3", 3*time.Second), 1).says("n2", "h", 70), "", "failover-candidate"},
		{"two synchronous replicas: one answer of two is sufficient", sync(safe(3).silent("n3", 3*time.Second), 2).says("n2", "h", 70), commit2, ""},
		{"one synchronous replica: two answers of two are sufficient", all(sync(safe(3), 1)), commit3, ""},
		{"one synchronous replica: the old primary's answer is sufficient if no other node is reachable", sync(back().silent("n2", 3*time.Second).silent("n3", 3*time.Second), 1).says("n1", "h", 70), "primary n1 epoch 4", ""},
		{"a manual failover needs no quorum of answers", anna("")(sync(safe(3).silent("n3", 3*time.Second), 1).says("n2", "h", 70)), unproven2, ""},
		{"a manual failover takes the most advanced replica", anna("")(sync(safe(3), 1).says("n2", "h", 71).says("n3", "h", 70)), commit2, ""},
		{"a manual failover takes the named replica although it is behind", anna("n3")(sync(safe(3), 1).says("n2", "h", 71).says("n3", "h", 70)), unproven3, ""},
		{"a manual failover waits for the named replica to answer", anna("n3")(safe(3).silent("n3", 3*time.Second).says("n2", "h", 71)), "", "failover-candidate"},

		{"an asynchronous replica within maxLagBytes wins", all(had(safe(3), 80).document(lag(10))), unproven3, ""},
		{"an asynchronous replica beyond maxLagBytes is refused", all(had(safe(3), 81).document(lag(10))), "", "failover-candidate"},
		{"the limit holds after a restart of the old primary's agent", all(safe(3).wrote(81, time.Minute).document(lag(10))).
			instance("n1", func(in *instance) { in.History, in.Position = "", 0 }), "", "failover-candidate"},
		{"and after a change of the leader", func() *sit {
			x := all(safe(3).document(lag(10))).neverReported("n1")
			x.s.Head, x.v.Written = model.Written{Epoch: 3, History: "h", Position: 81}, model.Written{}
			return x
		}(), "", "failover-candidate"},
		{"and if the old primary was lost before its promotion", func() *sit {
			x := watched(3).says("n1", "h", 81)
			x.s.Steps[len(x.s.Steps)-1].Args.Epoch, x.s.Primary.History, x.s.Primary.Before = 3, "", "h"
			x = all(fencedNow(x.failing(nil)).document(lag(10))).neverReported("n1")
			x.v.Written = model.Written{}
			return x
		}(), "", "failover-candidate"},
		{"an asynchronous replica is refused if durability is required", all(had(safe(3), 80).document(lag(10)).
			document(func(d *model.Document) { d.Database.Durability = model.DurabilityRequired }).
			service("n1", func(s *model.ServiceStatus) { s.Traits.Ops = []model.Op{model.OpSync} })),
			"", "failover-candidate"},
		{"required durability applies even if the leader never saw the primary", all(safe(3).
			document(func(d *model.Document) { d.Database.Durability = model.DurabilityRequired }).
			service("n2", func(s *model.ServiceStatus) { s.Traits.Ops = []model.Op{model.OpSync} }).
			view("n1", func(v *model.NodeView) { v.Status = model.NodeStatus{} })),
			"", "failover-candidate"},
		{"a manual failover ignores maxLagBytes", anna("")(all(had(safe(3), 81).document(lag(10)))), unproven3, ""},
		{"maxLagBytes does not apply to synchronous replicas", all(sync(had(safe(3), 81).document(lag(10)), 2)), commit3, ""},
		{"maxLagBytes does not apply to the old primary", had(back(), 81).document(lag(10)).says("n1", "h", 71).says("n2", "h", 70).says("n3", "h", 70), "primary n1 epoch 4", ""},
		{"lag is not measured against a position on another history", all(had(safe(3), 999).instance("n1", func(in *instance) { in.History = "g" }).document(lag(10))), unproven3, ""},
	})

	t.Run("the wait names the blocker of the most advanced node", func(t *testing.T) {
		t.Parallel()
		x := safe(3).says("n2", "h", 70, "it is broken").says("n3", "x", 7)
		if text := waits(plan.Next(x.s, x.v, t0)); !strings.Contains(text, "the primary n1: n2: it is broken") {
			t.Errorf("waits %s", text)
		}
	})
	t.Run("the wait lists the positions and the missing answers", func(t *testing.T) {
		t.Parallel()
		x := sync(safe(3).silent("n3", 3*time.Second), 1).says("n2", "h", 70)
		text := waits(plan.Next(x.s, x.v, t0))
		for _, want := range []string{"n2 is at position 70 of history h", "n3 has not reported", "unreachable since", "ferryman failover NODE"} {
			if !strings.Contains(text, want) {
				t.Errorf("waits %s\nwant %q", text, want)
			}
		}
	})
}

// The wait gives the reason of the most advanced node, because "the others are behind it" would not
// help the operator.
func TestFailoverExplainsWhyThereIsNoCandidate(t *testing.T) {
	t.Parallel()
	x := safe(3).says("n2", "x", 71).says("n3", "x", 70)
	if text, want := waits(plan.Next(x.s, x.v, t0)), "n2 has data from history x, but the primary was writing on history h"; !strings.Contains(text, want) {
		t.Errorf("waits %s\nwant %q", text, want)
	}
}

func TestOtherRulesDuringFailover(t *testing.T) {
	t.Parallel()
	waiting := func(x *sit) *sit { return sync(x, 1).says("n2", "h", 70) } // for n3, which does not answer
	finished := func(x *sit, name string) *sit {
		return x.upgrade().preflighted(model.Result{}).updating(model.PartDatabase, name)
	}
	agents := func(x *sit) *sit {
		return x.rollout(func(d *model.Document) { d.Agent.RestartGeneration = 1 })
	}
	next := func(x *sit) *sit { // n2 was made the primary of epoch 4
		x.s.Primary = model.Primary{Node: "n2", Slot: "db", Epoch: 4, Since: t0, Before: "h", Lease: x.s.Primary.Lease}
		x.s.Failover = nil
		x.v.Lease = model.LeaseView{Epoch: 4, Steady: 3600 * second, Length: 5 * second}
		return x.lead("n3")
	}
	silent3 := func() *sit { return safe(3).silent("n3", 30*time.Second) }
	try(t, []row{
		{"no replica is reconfigured", waiting(silent3().instance("n2", func(in *instance) { in.Following, in.Epoch = "n9:5000", 2 })), "", "failover"},
		{"a replica that is being updated is not reconfigured", fencedNow(finished(watched(3).silent("n1", 6*time.Second), "n2").runs("n2", "2").instance("n2", stopReplicating).failing(nil)).says("n2", "h", 70, "no").says("n3", "h", 70, "no"),
			"", "failover-candidate failover"},
		{"a node update is not verified", fencedNow(finished(watched(3).silent("n1", 6*time.Second), "n2").runs("n2", "2").failing(nil)).says("n2", "h", 70, "no").says("n3", "h", 70, "no"),
			"", "failover-candidate failover"},
		{"a node update continues with steps that need no primary", fencedNow(finished(watched(3).silent("n1", 6*time.Second), "n2").stopped("n2").failing(nil)).says("n3", "h", 70, "no"), "switch n2 2", "failover-candidate"},
		{"a stopped replica is started", waiting(silent3()).stopped("n2"), "start n2", "failover-candidate"},
		{"no agent is updated", waiting(agents(silent3())), "", "failover failover-candidate"},
		{"a survey does not count as a rollout's preflight", calm(3).upgrade().says("n2", "h", 70).says("n3", "h", 70, "it is broken"), "preflight n1 2; preflight n2 2; preflight n3 2", ""},
		{"a dead node is not replaced", waiting(safe(3).silent("n3", time.Hour)).add("n4"), "preflight n4 alone; vote n4", "survey swap"},
		{"a leaving node is not removed", waiting(safe(4).silent("n3", 30*time.Second).member("n4", leaving).document(nodes(3))).says("n4", "h", 70), "retire-host n4", "failover-candidate leave"},
		{"the lease is not changed", waiting(silent3()).lease(5*second, 30*second, true), "", "failover-candidate"},
		{"a stray primary is fenced", waiting(silent3().instance("n2", func(in *instance) { in.Writable = true })), "fence n2 epoch 3", "stray-primary"},

		{"the elected node is promoted", next(safe(3)), "promote n2 epoch 4", "no-primary"},
		{"the elected node is promoted during its own update", next(finished(watched(3).silent("n1", 6*time.Second), "n2").runs("n2", "2")), "promote n2 epoch 4", ""},
		{"a running promotion of the elected node is awaited", next(safe(3)).open(model.OpPromote, "n2", nil), "", "step"},
		{"an elected node whose lease expires is replaced", next(safe(3)).unrenewedFor(5 * time.Second), "begin-failover n2", ""},
	})
}

func TestCandidateCrashesAfterAnswering(t *testing.T) {
	t.Parallel()
	asked := func(n2 uint64) *sit { return safe(3).says("n2", "h", n2).says("n3", "h", 70) }
	shrunk := func(x *sit) *sit {
		return x.did(model.OpStart, "n3", nil).instance("n3", func(in *instance) { in.Position = 6 })
	}
	try(t, []row{
		{"without a crash n3 wins the tie", asked(70), "primary n3 lost epoch 4", ""},
		{"a tie goes to the node that is still running", asked(70).stopped("n3"), "primary n2 lost epoch 4; start n3", ""},
		{"a node that restarted with less data is surveyed again", shrunk(asked(69)), "preflight n3 alone", ""},
		{"the second answer of a restarted node replaces the first", shrunk(asked(69)).says("n3", "h", 6), "primary n2 lost epoch 4", ""},
	})
}

func TestCandidateRestartsAfterItsAnswer(t *testing.T) {
	t.Parallel()
	reloading := func(name string, moved time.Duration) *sit {
		x := watched(3).stopped("n1")
		if name != "n1" {
			x.silent("n1", time.Minute)
		}
		x = fencedNow(x.failing(func(f *model.Failover) { f.By, f.Cause = "an operator", model.CauseLeaseExpired }))
		x.says("n2", "h", 100).says("n3", "h", 100).says(name, "h", 200)
		x.s.Steps[len(x.s.Steps)-1].Outcome.Ended = t0.Add(-time.Minute)
		return x.service(name, func(s *model.ServiceStatus) {
			s.Unit.Active, s.Instance = true, instance{Running: true, Initialised: true, Work: &model.Work{What: "loading"}}
		}).view(name, func(v *model.NodeView) { v.Moved = t0.Add(-moved) })
	}
	loaded := func(position uint64) *sit {
		return reloading("n2", 0).did(model.OpStart, "n2", nil).
			instance("n2", func(in *instance) { in.Work, in.History, in.Position = nil, "h", position })
	}
	named := reloading("n2", 0)
	named.s.Failover.To = "n3"
	try(t, []row{
		{"a loading replica is awaited, and keeps its answer", reloading("n2", 0), "", "survey"},
		{"so is the old primary", reloading("n1", 0), "", "survey"},
		{"a stalled one is passed over", reloading("n2", time.Minute), "primary n3 lost epoch 4; preflight n2 alone", ""},
		{"one that has lost data but is still ahead answers again", loaded(150), "preflight n2 alone", "survey"},
		{"one that is now behind is passed over", loaded(50), "primary n3 lost epoch 4; preflight n2 alone", ""},
		{"a named node does not wait", named, "primary n3 lost epoch 4; preflight n2 alone", ""},
	})
}
