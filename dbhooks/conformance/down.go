package conformance

import (
	"syscall"
	"time"

	"ferryman/model"
)

// fence fences the instance. With Traits.FenceStops, it also checks that the process exited cleanly
// and that Status reports the same position.
func (n *node) fence(t T, epoch uint64) model.Result {
	t.Helper()
	r := n.must(t, model.OpFence, model.Args{Epoch: epoch})
	if !n.Traits().FenceStops {
		return r
	}
	n.awaitExit(t, "the fence")
	if !n.process.ProcessState.Success() {
		t.Errorf("the fenced server exited with %s; want exit status 0, so that systemd does not "+
			"restart it\n%s", n.process.ProcessState, n.output)
	}
	if in := n.status(t); in.Running || !in.Fenced || in.History != r.History || in.Position != r.Position {
		t.Errorf("status of a primary after it was fenced: got %+v; want stopped and fenced at "+
			"replication position %d of history (timeline) %s", in,
			r.Position, r.History)
	}
	return r
}

// revive restarts a server that a fence stopped, as the planner does after a promotion.
func (n *node) revive(t T) {
	t.Helper()
	if n.Traits().FenceStops {
		n.start(t)
		n.refusesWrites(t)
	}
}

// fenceStopsAfterReplicas checks that a fenced primary exits only after a lagging, streaming
// replica has caught up. After the exit, no server could send that replica the missing writes.
func fenceStopsAfterReplicas(t T, s Suite) {
	nodes := newCluster(t, s, 3)
	primary, slow := nodes[0], nodes[2]
	slow.until(t, "the replica is streaming", func(in model.Instance) bool { return in.Streaming })
	slow.freeze(t)
	primary.put(t, "a", "1") // the other replica has it
	fenced := make(chan error, 1)
	var final model.Result
	go func() {
		var err error
		final, err = primary.try(t, model.OpFence, model.Args{Epoch: 1})
		fenced <- err
	}()
	select {
	case err := <-fenced:
		slow.signal(t, syscall.SIGCONT)
		t.Fatalf("fencing the primary must wait for a streaming replica to catch up, but returned early "+
			"(result %+v, error %v)", final, err)
	case <-time.After(300 * time.Millisecond): // a correct engine passes with any timeout
	}
	slow.signal(t, syscall.SIGCONT)
	if err := <-fenced; err != nil {
		t.Fatalf("fence: %v\n%s", err, primary.output)
	}
	primary.awaitExit(t, "the fence")
	for _, n := range nodes[1:] {
		n.must(t, model.OpVerify, model.Args{History: final.History, Position: final.Position})
		n.expectValue(t, "a", "1")
	}
}

// reportsPositionWhenStopped checks that a stopped instance reports, from disk, the state that it
// will start with.
func reportsPositionWhenStopped(t T, s Suite) {
	nodes := newCluster(t, s, 2)
	primary, n := nodes[0], nodes[1]
	primary.put(t, "a", "1")
	at := primary.status(t)
	n.must(t, model.OpVerify, model.Args{History: at.History, Position: at.Position})
	n.stop(t)
	down := n.status(t)
	if down.Running || !down.Initialised || down.Fenced || down.Epoch != 1 || down.History != at.History ||
		down.Position < at.Position {
		t.Errorf("status of a stopped replica: got %+v; want initialised, epoch 1, replication position "+
			"%d of history (timeline) %s",
			down, at.Position, at.History)
	}
	if r := n.preflightWithoutPrimary(t, 2); r.History != down.History || r.Position != down.Position {
		t.Errorf("preflight check of a stopped instance: got %+v; want the replication position that "+
			"its status reports (%d of history %s)", r, down.Position, down.History)
	}
	n.expectBlocker(t, model.Args{Epoch: 1, Alone: true}) // that epoch has another primary
	n.expectBlocker(t, model.Args{Epoch: 2})              // not streaming
	n.start(t)
	if r := n.preflightWithoutPrimary(t, 2); r.History != down.History || r.Position < down.Position {
		t.Errorf("preflight check after a restart: got %+v; want at least the replication position that "+
			"the stopped server reported (%d of history %s)", r, down.Position, down.History)
	}

	// After a crash the position may be unknown, but a reported position must be backed by data.
	n.joins(t, 1, primary)
	primary.put(t, "b", "2")
	now := primary.status(t)
	primary.kill(t)
	crashed := primary.status(t)
	if crashed.Running || !crashed.Initialised && !s.Volatile {
		t.Errorf("status of a killed primary: got %+v; want stopped and initialised", crashed)
	}
	if crashed.History == "" {
		primary.expectBlocker(t, model.Args{Epoch: 2, Alone: true})
	} else if r := primary.preflightWithoutPrimary(t, 2); r.History != now.History || r.Position < now.Position {
		t.Errorf("preflight check of a killed primary: got %+v; want it to refuse the promotion, or to "+
			"report at least the position of the last acknowledged write (%d of history %s)", r, now.Position, now.History)
	}
	primary.start(t)
	if s.Volatile {
		return
	}
	if r := primary.preflightWithoutPrimary(t, 2); crashed.History != "" && (r.History != crashed.History || r.Position < crashed.Position) {
		t.Errorf("preflight check after a restart: got %+v; want at least the replication position that "+
			"the stopped server reported (%d of history %s)", r, crashed.Position, crashed.History)
	}
	primary.must(t, model.OpPromote, model.Args{Epoch: 1}) // reads need not work before promotion
	primary.expectValue(t, "b", "2")
}
