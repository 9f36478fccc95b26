package upgrade_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"ferryman/model"
	"ferryman/upgrade"
)

// describeNext summarizes the next action of a node update.
func describeNext(n upgrade.Next) string {
	switch {
	case n.Done:
		return "done"
	case n.Switchover:
		return "switchover"
	case n.Wait != "":
		return "wait: " + n.Wait
	}
	text := string(n.Op)
	if n.Node != "" {
		text += " " + string(n.Node)
	}
	if a := n.Args; a.From != "" {
		text += fmt.Sprintf(" %s epoch %d", a.From, a.Epoch)
	}
	if n.Args.History != "" {
		text += fmt.Sprintf(" %s:%d", n.Args.History, n.Args.Position)
	}
	if n.Args.To != "" {
		text += " " + string(n.Args.To)
	}
	return text
}

// TestDatabaseUpdate goes through a node update. The next operation is always the first whose
// effect has not been observed.
func TestDatabaseUpdate(t *testing.T) {
	t.Parallel()
	goal := model.Target{Version: "2"}
	can := func(ops ...model.Op) func(*upgrade.Node) {
		return on(func(s *model.ServiceStatus) { s.Traits.Ops = append(s.Traits.Ops, ops...) })
	}
	in := func(change func(*model.Instance)) func(*upgrade.Node) {
		return on(func(s *model.ServiceStatus) { change(&s.Instance) })
	}
	selected := on(func(s *model.ServiceStatus) { s.Selected = goal })
	drained := in(func(i *model.Instance) { i.Drained = true })
	params := model.Target{Version: "1", Parameters: map[string]string{"a": "b"}}
	launched := func(tg model.Target) func(*upgrade.Node) {
		return on(func(s *model.ServiceStatus) { s.Launched = tg })
	}
	release := model.Release{Package: &model.Package{Name: "demodb", Version: "2"}}
	packaged := func(f *upgrade.Facts) { f.Goal.Release = release }
	kept := func(n *upgrade.Node) { n.View.Status.Staged = []string{release.Digest()} }
	type steps []model.Step // the steps already attempted in the node update, in order
	did := func(op model.Op, r model.Result) model.Step {
		return model.Step{Op: op, Outcome: &model.Outcome{Status: model.StatusDone, Result: r}}
	}
	failed := func(op model.Op) model.Step {
		return model.Step{Op: op, Outcome: &model.Outcome{Status: model.StatusFailed}}
	}
	unmanaged := func(version string) func(*upgrade.Node) {
		return on(func(s *model.ServiceStatus) {
			s.Selected, s.Launched, s.Instance.Version = model.Target{}, model.Target{}, version
		})
	}
	installed := func(version string) steps { return steps{did(model.OpStage, model.Result{Installed: version})} }
	verified := steps{did(model.OpVerify, model.Result{})}
	for _, tt := range []struct {
		name  string
		node  upgrade.Node
		goal  model.Target
		tried steps
		facts func(*upgrade.Facts)
		want  string
	}{
		{"a replica is stopped", replica("n2"), goal, nil, nil, "stop"},
		{"the node is drained first if the engine supports it", replica("n2", can(model.OpDrain)), goal, nil, nil, "drain"},
		{"a drained node is stopped", replica("n2", can(model.OpDrain), drained), goal, nil, nil, "stop"},
		{"a checkpoint runs first if the engine supports it", replica("n2", can(model.OpCheckpoint)), goal, nil, nil, "checkpoint"},
		{"the node is stopped after the checkpoint", replica("n2", can(model.OpCheckpoint)), goal, steps{did(model.OpCheckpoint, model.Result{})}, nil, "stop"},
		{"a failed checkpoint does not block the stop", replica("n2", can(model.OpCheckpoint)), goal, steps{failed(model.OpCheckpoint)}, nil, "stop"},
		{"the stop waits while the engine reports a blocker", replica("n2", in(func(i *model.Instance) { i.Blockers = []string{"a backup runs"} })), goal, nil, nil, "wait: n2 cannot be stopped safely now: a backup runs"},
		{"an unresponsive server is stopped without a drain or checkpoint", replica("n2", can(model.OpDrain, model.OpCheckpoint), in(func(i *model.Instance) { *i = model.Instance{} })), goal, nil, nil, "stop"},
		{"the primary switches over first", replica("n1", primary), goal, nil, func(f *upgrade.Facts) { f.CanSwitchOver = true }, "switchover"},
		{"the primary is stopped if it cannot switch over", replica("n1", primary), goal, nil, nil, "stop"},
		{"a package is staged before the stop", replica("n2"), goal, nil, packaged, "stage"},
		{"a package is staged before the switchover", replica("n1", primary), goal, steps{failed(model.OpStage)}, func(f *upgrade.Facts) { packaged(f); f.CanSwitchOver = true }, "stage"},
		{"a package is staged only once", replica("n2"), goal, steps{did(model.OpStage, model.Result{})}, packaged, "stop"},
		{"the package that runs is recorded without a stop", replica("n2", unmanaged("2")), goal, installed("2"), packaged, "switch"},
		{"another build of it needs a stop", replica("n2", unmanaged("2")), goal, installed("2-1"), packaged, "stop"},
		{"so does a package that is installed but not running", replica("n2", unmanaged("1")), goal, installed("2"), packaged, "stop"},
		{"so does an agent that does not report the package", replica("n2", unmanaged("2")), goal, installed(""), packaged, "stop"},
		{"a missing package is staged on a stopped node", replica("n2", stopped), goal, nil, packaged, "stage"},
		{"a cached package is not staged again on a stopped node", replica("n2", stopped, kept), goal, nil, packaged, "switch"},
		{"a stopped node is switched to the new version", replica("n2", stopped), goal, nil, nil, "switch"},
		{"a switched node is started", replica("n2", selected, stopped), goal, nil, nil, "start"},
		{"the start is repeated until the server responds", replica("n2", runs("2"), in(func(i *model.Instance) { i.Running = false })), goal, nil, nil, "start"},
		{"a switched node that still runs the old version is stopped", replica("n2", selected), goal, nil, nil, "stop"},
		{"an updated replica is told to follow", replica("n2", runs("2"), in(func(i *model.Instance) { i.Following = "" })), goal, nil, nil, "follow n1:5000 epoch 3"},
		{"an updated replica in an older epoch is told to follow", replica("n2", runs("2"), in(func(i *model.Instance) { i.Epoch = 2 })), goal, nil, nil, "follow n1:5000 epoch 3"},
		{"an empty replica is cloned", replica("n2", runs("2"), in(func(i *model.Instance) { i.Initialised = false })), goal, nil, nil, "clone n1:5000 epoch 3"},
		{"a diverged replica is cloned", replica("n2", runs("2"), in(func(i *model.Instance) { i.Diverged = true })), goal, nil, nil, "clone n1:5000 epoch 3"},
		{"a diverged replica is rewound if the engine supports it", replica("n2", runs("2"), can(model.OpRewind), in(func(i *model.Instance) { i.Diverged = true })), goal, nil, nil, "rewind n1:5000 epoch 3"},
		{"a diverged replica is cloned if the rewind fails", replica("n2", runs("2"), can(model.OpRewind), in(func(i *model.Instance) { i.Diverged = true })), goal, steps{failed(model.OpRewind)}, nil, "clone n1:5000 epoch 3"},
		{"the replica waits for an updated primary to accept writes", replica("n2", runs("2"), in(func(i *model.Instance) { i.Epoch = 2 })), goal, nil,
			func(f *upgrade.Facts) {
				p := replica("n1", primary, runs("2"), in(func(i *model.Instance) { i.Writable = false }))
				f.PrimaryService = p.View.Status.Services[0]
			}, "wait: n2 cannot start replicating: the primary is not accepting writes yet"},
		{"the replica does not wait for a primary that is down and not updated yet", replica("n2", runs("2"), in(func(i *model.Instance) { i.Epoch, i.Streaming = 2, false })), goal, nil,
			func(f *upgrade.Facts) { f.PrimaryService.Instance = model.Instance{} }, "verify"},
		{"the replica waits for a primary that has not reported to a new leader", replica("n2", runs("2"), in(func(i *model.Instance) { i.Following, i.Streaming = "", false })), goal, nil,
			func(f *upgrade.Facts) { f.PrimaryService, f.PrimaryAnswers = model.ServiceStatus{}, false }, "wait: n2 cannot start replicating: the primary's agent is unreachable"},
		{"the update waits until the replica streams", replica("n2", runs("2"), in(func(i *model.Instance) { i.Streaming = false })), goal, nil, nil, "wait: n2 is catching up with the primary"},
		{"the version and position are verified", replica("n2", runs("2")), goal, nil, nil, "verify h:70"},
		{"a failed verification is repeated", replica("n2", runs("2")), goal, steps{failed(model.OpVerify)}, nil, "verify h:70"},
		{"the verification is repeated after another start", replica("n2", runs("2")), goal, steps{did(model.OpVerify, model.Result{}), did(model.OpStart, model.Result{})}, nil, "verify h:70"},
		{"a verified node is undrained", replica("n2", runs("2"), can(model.OpUndrain), drained), goal, verified, nil, "undrain"},
		{"the update is done after the verification", replica("n2", runs("2")), goal, verified, nil, "done"},
		{"a primary that is updated in place waits until it accepts writes", replica("n1", primary, runs("2"), in(func(i *model.Instance) { i.Writable = false })), goal, nil, nil, "wait: n1 is the primary and is not accepting writes yet"},
		{"a primary that is updated in place is verified", replica("n1", primary, runs("2")), goal, nil, nil, "verify"},
		{"an engine without a primary needs no follow step", replica("n2", runs("2"), in(func(i *model.Instance) { i.Following, i.Streaming = "", false })), goal, verified,
			func(f *upgrade.Facts) { f.Primary = model.Primary{} }, "done"},
		{"a service that is not reported", replica("n2", func(n *upgrade.Node) { n.View.Status.Services = nil }), goal, nil, nil, "wait: the agent on n2 reports no status for service db"},
		{"a witness has nothing to update", replica("w", witness), goal, nil, nil, "done"},

		{"parameters are applied without a restart", replica("n2"), params, nil, nil, "configure"},
		{"parameters are applied again if they did not take effect", replica("n2"), params, steps{did(model.OpConfigure, model.Result{})}, nil, "configure"},
		{"a replica is restarted if the parameters require it", replica("n2"), params, steps{did(model.OpConfigure, model.Result{RestartNeeded: true})}, nil, "stop"},
		{"the primary switches over if the parameters require a restart", replica("n1", primary), params, steps{did(model.OpConfigure, model.Result{RestartNeeded: true})}, func(f *upgrade.Facts) { f.CanSwitchOver = true }, "switchover"},
		{"a stopped node gets its parameters with the switch", replica("n2", stopped), params, nil, nil, "switch"},
		{"a new restart generation stops the node", replica("n2"), model.Target{Version: "1", RestartGeneration: 1}, nil, nil, "stop"},
		{"a node that was launched with another version is stopped", replica("n2", launched(model.Target{Version: "0"})), model.Target{Version: "1"}, nil, nil, "stop"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			p := replica("n1", primary)
			f := upgrade.Facts{Goal: model.Goal{Target: tt.goal}, Engine: "demodb", Primary: model.Primary{Node: "n1", Slot: "db", Epoch: 3}, PrimaryService: p.View.Status.Services[0], PrimaryAnswers: true,
				Ended: func(_ string, op model.Op) *model.Step {
					for i, st := range slices.Backward(tt.tried) {
						if st.Op == op {

							st.ID = uint64(i + 1)
							return &st
						}
					}
					return nil
				}}
			if tt.facts != nil {
				tt.facts(&f)
			}
			if got := describeNext(upgrade.Database(tt.node, model.NodeUpdate{}, f)); got != tt.want {
				t.Errorf("got %s, want %s", got, tt.want)
			}
		})
	}
}

// TestAgentUpdate goes through the restart of an agent, including changes to its vote.
func TestAgentUpdate(t *testing.T) {
	t.Parallel()
	restarted := func(n *upgrade.Node) { n.View.Status.Agent.RestartGeneration = 1 }
	two := func() []upgrade.Node { return []upgrade.Node{replica("n2"), replica("n3")} }
	four := func() []upgrade.Node { return append(two(), replica("n4"), replica("n5")) }
	spare := replica("n4", nonvoter)
	restart := model.Target{RestartGeneration: 1}
	version := model.Target{Version: "0.2"}
	selected := func(n *upgrade.Node) { n.View.Status.Selected = []string{"ferryman/0.2"} }
	upgraded := func(n *upgrade.Node) { n.View.Status.Agent.Version = "0.2" }
	for _, tt := range []struct {
		name   string
		node   upgrade.Node
		others []upgrade.Node
		goal   model.Target
		always bool
		want   string
	}{
		{"one voter: the agent exits", replica("n1", leader), nil, restart, false, "exit"},
		{"one voter and a non-voter: the agent exits", replica("n1", leader), []upgrade.Node{spare}, restart, false, "exit"},
		{"two voters: the agent exits", replica("n1"), []upgrade.Node{replica("n2", leader)}, restart, false, "exit"},
		{"three voters, one down: the restart waits", replica("n1"), []upgrade.Node{replica("n2"), replica("n3", unreachable)}, restart, false,
			"wait: the agent on n1 cannot be restarted yet: only 1 of 3 Raft voters would be reachable, which is not a quorum"},
		{"five voters, two down: the demotion waits", replica("n1"), append(two(), replica("n4", unreachable), replica("n5", unreachable)), restart, false,
			"wait: n1 cannot give up its Raft vote yet: only 2 of 4 Raft voters would be reachable, which is not a quorum"},
		{"three voters: the agent exits with its vote", replica("n1"), two(), restart, false, "exit"},
		{"three voters with demoteOnRestart always: the agent is demoted", replica("n1"), two(), restart, true, "demote"},
		{"three voters and a spare: the spare gets a vote", replica("n1"), append(two(), spare), restart, false, "vote n4"},
		{"three voters and a lagging spare: the agent exits", replica("n1"), append(two(), replica("n4", nonvoter, behind)), restart, false, "exit"},
		{"three voters and a leaving spare: the agent exits", replica("n1"), append(two(), replica("n4", nonvoter, leaving)), restart, false, "exit"},
		{"four voters: the agent is demoted", replica("n1"), append(two(), replica("n4")), restart, false, "demote"},
		{"five voters: the agent is demoted", replica("n1"), four(), restart, false, "demote"},
		{"a non-voter exits", replica("n1", nonvoter), four(), restart, false, "exit"},

		{"the leader transfers leadership to a voter", replica("n1", leader), two(), restart, false, "transfer n2"},
		{"the transfer avoids the primary's node", replica("n1", leader), []upgrade.Node{replica("n2", primary), replica("n3")}, restart, false, "transfer n3"},
		{"the transfer goes to the primary's node if no other has caught up", replica("n1", leader), []upgrade.Node{replica("n2", primary), replica("n3", behind)}, restart, false, "transfer n2"},
		{"the transfer skips a non-voter", replica("n1", leader), []upgrade.Node{spare, replica("n5")}, restart, false, "transfer n5"},
		{"the transfer skips a leaving node", replica("n1", leader), []upgrade.Node{replica("n2", leaving), replica("n3")}, restart, false, "transfer n3"},
		{"the transfer waits for a voter that has caught up", replica("n1", leader), []upgrade.Node{replica("n2", behind), replica("n3", unreachable)}, restart, false,
			"wait: no other voter is up to date enough to take over Raft leadership from n1"},

		{"a version is switched first", replica("n1"), two(), version, false, "switch"},
		{"the agent exits after the switch", replica("n1", selected), two(), version, false, "exit"},
		{"the update waits until the new agent is reachable", replica("n1", upgraded, unreachable), two(), version, false, "wait: n1 has restarted its agent and is catching up with the Raft log"},
		{"the update waits until the new agent has caught up", replica("n1", upgraded, behind), two(), version, false, "wait: n1 has restarted its agent and is catching up with the Raft log"},
		{"the update is done when the new agent has caught up", replica("n1", upgraded), two(), version, false, "done"},
		{"the vote is not restored if a spare has taken it", replica("n1", restarted, nonvoter), append(two(), replica("n4")), restart, false, "done"},
		{"the vote is restored if there are four other voters", replica("n1", restarted, nonvoter), four(), restart, false, "vote"},
		{"the vote is restored if there are two other voters", replica("n1", restarted, nonvoter), two(), restart, false, "vote"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			f := upgrade.Facts{Goal: model.Goal{Target: tt.goal}}
			all := append([]upgrade.Node{tt.node}, tt.others...)
			if got := describeNext(upgrade.Agent(tt.node, model.NodeUpdate{Voter: true}, f, all, tt.always)); got != tt.want {
				t.Errorf("got %s, want %s", got, tt.want)
			}
		})
	}
}

// An agent keeps responding for a moment after its exit step. The exit is not repeated until a new
// process has reported.
func TestAgentExitIsNotRepeated(t *testing.T) {
	t.Parallel()
	done := &model.Step{ID: 1, Op: model.OpExit, Outcome: &model.Outcome{Status: model.StatusDone}}
	for _, tt := range []struct {
		name string
		exit *model.Step
		boot string
		want string
	}{
		{"the first exit is planned", nil, "b1", "exit"},
		{"the update waits after the exit", done, "b1", "wait: n1 is restarting its agent, which is not reachable yet"},
		{"the exit is repeated if the agent restarted unchanged", done, "b2", "exit"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			n := replica("n1")
			n.View.Status.BootID = tt.boot
			f := upgrade.Facts{Goal: model.Goal{Target: model.Target{RestartGeneration: 1}}, Ended: func(string, model.Op) *model.Step { return tt.exit }}
			if got := describeNext(upgrade.Agent(n, model.NodeUpdate{BootID: "b1", Voter: true}, f, []upgrade.Node{n, replica("n2"), replica("n3")}, false)); got != tt.want {
				t.Errorf("got %s, want %s", got, tt.want)
			}
		})
	}
}

// Under an enforced lease, the primary's agent exits only when it holds a lease that outlasts its
// restart.
func TestPrimaryExtendsItsLeaseBeforeItsAgentRestarts(t *testing.T) {
	t.Parallel()
	const second = model.Duration(time.Second)
	holds := func(epoch uint64, length model.Duration) func(*upgrade.Node) {
		return func(n *upgrade.Node) { n.View.Status.Lease = &model.LeaseStatus{Epoch: epoch, Length: length} }
	}
	force := &model.Lease{Length: 30 * second, Longest: 30 * second, Enforced: true}
	offer := &model.Lease{Length: 30 * second, Longest: 30 * second}
	restart := model.Target{RestartGeneration: 1}
	back := func(n *upgrade.Node) { n.View.Status.Agent.RestartGeneration = 1 }
	wait := "wait: n1 is extending its primary lease to 30s before its agent restarts"
	for _, tt := range []struct {
		name   string
		node   upgrade.Node
		lease  *model.Lease
		goal   model.Target
		always bool
		want   string
	}{
		{"the agent waits if it holds no lease", replica("n1", primary), force, restart, false, wait},
		{"the agent waits if it holds the short lease", replica("n1", primary, holds(3, 5*second)), force, restart, false, wait},
		{"the agent waits if its lease is from another epoch", replica("n1", primary, holds(2, 30*second)), force, restart, false, wait},
		{"the agent exits once it holds the extended lease", replica("n1", primary, holds(3, 30*second)), force, restart, false, "exit"},
		{"the agent exits if its lease is longer than required", replica("n1", primary, holds(3, 60*second)), force, restart, false, "exit"},
		{"the agent does not rely on a lease that it is giving up", replica("n1", primary, holds(3, 30*second)),
			&model.Lease{Length: 5 * second, Longest: 30 * second, Enforced: true}, restart, false, wait},
		{"a version switch also waits for the extended lease", replica("n1", primary, holds(3, 5*second)), force, model.Target{Version: "0.2"}, false, wait},
		{"the version is switched once the lease is extended", replica("n1", primary, holds(3, 30*second)), force, model.Target{Version: "0.2"}, false, "switch"},
		{"the demotion precedes the extension", replica("n1", primary), force, restart, true, "demote"},
		{"the leadership transfer precedes the extension", replica("n1", primary, leader), force, restart, false, "transfer n2"},
		{"a lease that is not enforced needs no extension", replica("n1", primary), offer, restart, false, "exit"},
		{"a primary without a lease needs no extension", replica("n1", primary), nil, restart, false, "exit"},
		{"a replica needs no extension", replica("n1"), force, restart, false, "exit"},
		{"the restarted agent must reacquire the lease", replica("n1", primary, back), force, restart, false, "wait: n1 has restarted its agent and has not reacquired the primary lease yet"},
		{"a lease from another epoch does not count as reacquired", replica("n1", primary, back, holds(2, 30*second)), force, restart, false, "wait: n1 has restarted its agent and has not reacquired the primary lease yet"},
		{"the update is done once the lease is reacquired", replica("n1", primary, back, holds(3, 30*second)), force, restart, false, "done"},
		{"a lease that is not enforced need not be reacquired", replica("n1", primary, back), offer, restart, false, "done"},
		{"a replica need not reacquire a lease", replica("n1", back), force, restart, false, "done"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			f := upgrade.Facts{Goal: model.Goal{Target: tt.goal}, Primary: model.Primary{Node: "n1", Slot: "db", Epoch: 3, Lease: tt.lease}}
			all := []upgrade.Node{tt.node, replica("n2"), replica("n3")}
			if got := describeNext(upgrade.Agent(tt.node, model.NodeUpdate{Voter: true}, f, all, tt.always)); got != tt.want {
				t.Errorf("got %s, want %s", got, tt.want)
			}
		})
	}
	t.Run("the lease need not be reacquired during a failover", func(t *testing.T) {
		t.Parallel()
		n := replica("n1", primary, back)
		f := upgrade.Facts{Goal: model.Goal{Target: restart}, Primary: model.Primary{Node: "n1", Slot: "db", Epoch: 3, Lease: force}, FailingOver: true}
		if got := describeNext(upgrade.Agent(n, model.NodeUpdate{Voter: true}, f, []upgrade.Node{n, replica("n2"), replica("n3")}, false)); got != "done" {
			t.Errorf("got %s, want done", got)
		}
	})
}
