package plan_test

import (
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/model"
)

// pooled gives every node a working pooler.
func (x *sit) pooled() *sit {
	x.document(func(d *model.Document) { d.Database.Pooler.Enabled = true }).format(state.Format)
	for name := range x.s.Members {
		x.pooler(string(name), model.PoolerStatus{Running: true})
	}
	return x
}

func (x *sit) pooler(name string, status model.PoolerStatus) *sit {
	return x.view(name, func(v *model.NodeView) { v.Status.Pooler = &status })
}

// pausedFor records a pause of that age, for which all poolers have drained.
func (x *sit) pausedFor(age time.Duration) *sit {
	x.s.PoolerPause = &model.PoolerPause{Began: t0.Add(-age), Since: t0.Add(-age), For: seconds(60)}
	for name := range x.s.Members {
		x.pooler(string(name), model.PoolerStatus{Running: true, Paused: true, Drained: x.s.PoolerPause.ID()})
	}
	return x
}

func TestOutdatedPoolersRestartInTurn(t *testing.T) {
	t.Parallel()
	patched := func() *sit {
		outdated := model.PoolerStatus{Running: true, Outdated: "it has been patched"}
		return calm(3).pooled().pooler("n2", outdated).pooler("n3", outdated)
	}
	try(t, []row{
		{"one at a time", patched(), "restart-pooler n2", ""},
		{"not during another's restart", patched().open(model.OpRestartPooler, "n1", func(st *model.Step) { st.Service = "" }), "", "pooler-restart"},
		{"not while another is down", patched().pooler("n1", model.PoolerStatus{}), "", "pooler-restart"},
		{"not beside an older agent", patched().format(model.FormatSafeDefaults), "", ""},
	})
}

func TestPoolersPause(t *testing.T) {
	const second = time.Second
	t.Parallel()
	ready := func() *sit { return calm(3).pooled().switching(nil).candidateChecked() }
	open := func(age time.Duration) *sit {
		return ready().pausedFor(age).pooler("n3", model.PoolerStatus{Running: true, Paused: true, Open: []string{"a report"}})
	}
	with := func(x *sit, change func(*model.State)) *sit { change(&x.s); return x }
	retrying := func(began, since time.Duration) *sit {
		return with(ready(), func(s *model.State) {
			s.Switchover.Began = t0.Add(-began)
			s.PoolerPause = &model.PoolerPause{Began: t0.Add(-began), Since: t0.Add(-since), Blocker: "a report"}
		})
	}
	restarting := func() *sit {
		x := calm(1).pooled()
		x.beginUpdate("n1")
		return x.view("n1", func(v *model.NodeView) { v.Status.Staged = []string{x.s.Desired(model.PartDatabase).Release.Digest()} })
	}
	readOnly := func(in *model.Instance) { in.Writable = false }
	const pause, resume, fence = "pause-poolers", "resume-poolers", "fence n1 epoch 3"
	try(t, []row{
		{"a switchover pauses first", ready(), pause, "pooler"},
		{"and then fences", ready().pausedFor(0), fence, ""},
		{"a restart in place pauses first", restarting(), pause, "pooler"},
		{"and then stops", restarting().pausedFor(0), "stop n1", ""},
		{"a pooler that is down delays nothing", ready().pausedFor(0).pooler("n3", model.PoolerStatus{}), fence, ""},
		{"the answer to an earlier pause does not count",
			ready().pausedFor(0).pooler("n3", model.PoolerStatus{Running: true, Drained: 1}), "", "pooler"},
		{"a transaction gets a moment", open(second / 2), "", "pooler"},
		{"then the other clients go on", open(second), resume, ""},
		{"for a while", retrying(5*second, 4*second), "", "pooler-transaction"},
		{"before the next attempt", retrying(10*second, 9*second), pause, ""},
		{"which switchoverTimeout does not cut short", retrying(61*second, second), pause, ""},
		{"drainTimeout ends the transaction",
			with(open(second), func(s *model.State) { s.PoolerPause.Began = t0.Add(-time.Minute) }), fence, ""},
		{"so does a consent",
			with(open(second), func(s *model.State) { s.Switchover.Consent = model.ConsentTo(model.CostOpenTransactions) }), fence, ""},
		{"and a full disk", open(second).instance("n1", func(in *model.Instance) { in.Refuses = "the disk is full" }), fence, ""},
		{"the pause lasts during the fence", ready().pausedFor(second).open(model.OpFence, "n1", nil), "verify n2 :0", ""},
		{"it ends once nothing needs it", calm(3).pooled().pausedFor(second), resume, ""},
		{"and at its limit", ready().pausedFor(time.Minute).open(model.OpFence, "n1", nil).instance("n1", readOnly), resume + "; verify n2 :0", ""},
	})
}
