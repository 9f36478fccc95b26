package plan_test

import (
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/model"
)

type progress = model.PartProgress

var (
	v2      = model.Release{Archive: &model.Archive{URL: "file:///2", SHA256: "s2", Size: 1}}
	allowed = model.Result{}
)

// preflightedUpgrade returns an upgrade to version 2 whose preflights have all passed.
func preflightedUpgrade(n int) *sit { return calm(n).upgrade().preflighted(allowed) }

// An agent that does not return from its restart blocks the rollout, so the wait says where to
// look.
func TestHintWhenRestartedAgentDoesNotReturn(t *testing.T) {
	t.Parallel()
	says := func(x *sit) string {
		d := plan.Next(x.s, x.v, t0)
		all := []string{acts(d)}
		for _, w := range d.Waits {
			all = append(all, w.Reason)
		}
		return strings.Join(all, "\n")
	}
	const hint = "when its agent was restarted; check `journalctl -u ferryman`"
	x := calm(3).rollout(func(d *model.Document) { d.Agent.RestartGeneration = 1 }).silent("n2", 30*time.Second)
	if got := says(x); !strings.Contains(got, "unreachable since 11:59:30 UTC") || strings.Contains(got, hint) {
		t.Errorf("an unreachable host: got %q", got)
	}
	x.did(model.OpExit, "n2", ago(30*time.Second))
	if got := says(x); !strings.Contains(got, hint) {
		t.Errorf("an agent that was restarted: got %q, want %q in it", got, hint)
	}
}

func policy(change func(*model.Policy)) func(*model.Document) {
	return func(d *model.Document) { change(&d.Rollout) }
}

func reverting(x *sit) *sit {
	return x.database(func(pp *progress) { pp.Status, pp.Reason = model.PartReverting, "it broke" })
}

func newLeader(x *sit) *sit { x.v.Since = t0.Add(-time.Second); return x }

func paused(x *sit) *sit { x.s.Paused = &model.Hold{By: "an operator"}; return x }

// stagingBlocked adds four attempts on a node that each reported a blocker.
func stagingBlocked(x *sit, name string, since time.Duration) *sit {
	for i := range 4 {
		x.failed(model.OpStage, name, func(st *step) {
			ago(max(since-time.Duration(i)*time.Minute, time.Minute))(st)
			st.Outcome.Result.Blockers = []string{"no room"}
		})
	}
	return x
}

func TestStagingAndPreflightsPrecedeNodeUpdates(t *testing.T) {
	t.Parallel()
	both := func() *sit { // agents first
		return calm(3).rollout(func(d *model.Document) { d.Agent.RestartGeneration, d.Database.Version = 1, "2" })
	}
	staging := func() *sit {
		return calm(3).rollout(func(d *model.Document) {
			d.Database.Version, d.Releases = "2", map[string]model.Release{"demodb/2": v2}
		})
	}
	staged := func(x *sit, names ...string) *sit {
		for _, n := range names {
			x.view(n, func(v *model.NodeView) { v.Status.Staged = []string{"sha256:s2"} })
		}
		return x
	}
	blocked := func(x *sit, at time.Duration) *sit {
		return x.did(model.OpPreflight, "n2", func(st *step) {
			ago(at)(st)
			st.Outcome.Result.Blockers = []string{"a replication slot is in use"}
		})
	}
	others := func(x *sit) *sit {
		return x.did(model.OpPreflight, "n1", nil).did(model.OpPreflight, "n3", nil)
	}
	times := func(x *sit, n int, op model.Op, name string, at time.Duration) *sit {
		for range n {
			x.failed(op, name, ago(at))
		}
		return x
	}
	thrice := func(x *sit, op model.Op, name string) *sit { return times(x, 3, op, name, time.Minute) }
	missing := func(x *sit) *sit {
		return x.service("n2", func(s *model.ServiceStatus) { s.Unit.Missing = "no such unit" })
	}
	unfit := func(x *sit) *sit {
		return x.service("n2", func(s *model.ServiceStatus) { s.Unit.Unfit = "its unit does as it likes" })
	}
	packaged := func(x *sit) *sit {
		r := model.Release{Package: &model.Package{Name: "demodb", Version: "2"}}
		x.rollout(func(d *model.Document) {
			d.Database.Version, d.Releases = "2", map[string]model.Release{"demodb/2": r}
		})
		for _, n := range []string{"n1", "n2", "n3"} {
			x.view(n, func(v *model.NodeView) { v.Status.Staged = []string{r.Digest()} })
		}
		return x
	}
	looked := func(x *sit) *sit {
		return x.did(model.OpStage, "n1", nil).did(model.OpStage, "n2", nil).did(model.OpStage, "n3", nil)
	}
	otherVersion := func(x *sit) *sit { // as if staged for a new node
		for i := range x.s.Steps {
			x.s.Steps[i].Args.Version = "1"
		}
		return x
	}
	agentsOf := func(x *sit) *sit {
		for i := range x.s.Steps {
			x.s.Steps[i].Args.Engine = model.AgentEngine
		}
		return x
	}
	agentsOpen := func(x *sit) *sit {
		return x.part(model.PartAgents, func(pp *progress) { pp.Status = model.PartOpen })
	}
	never := func(x *sit, name string) *sit { // the node has never reported to this leader
		return x.view(name, func(v *model.NodeView) { *v = model.NodeView{} })
	}
	stale := func(x *sit) *sit { // generation 3 is accepted during the rollout of generation 2
		return x.republished("3", 0)
	}
	slow := func(x *sit) *sit {
		return x.database(func(pp *progress) { pp.Progress = t0.Add(-20 * time.Minute) })
	}
	try(t, []row{
		{"a new desired state begins a rollout", stale(calm(3)), "supersede", ""},
		{"agents come before the database", both(), "begin-passage n2 agents", ""},
		{"a release is first staged on all nodes", staging(), "stage n1 2; stage n2 2; stage n3 2", ""},
		{"preflights run on all nodes after staging", staged(staging(), "n1", "n2", "n3"), "preflight n1 2; preflight n2 2; preflight n3 2", ""},
		{"no update begins while one node lacks the release", others(staged(staging(), "n1", "n3")).did(model.OpPreflight, "n2", nil), "stage n2 2", ""},
		{"no update begins while one preflight reports a blocker", blocked(others(calm(3).upgrade()), time.Second), "", "preflight"},
		{"a blocked preflight is repeated after 10s", blocked(others(calm(3).upgrade()), 11*time.Second), "preflight n2 2", "preflight"},
		{"a preflight that is blocked for progressDeadline causes a rollback", blocked(slow(others(calm(3).upgrade())), 20*time.Minute), "part database reverting", "preflight"},
		{"a package is staged again even if it is cached", packaged(calm(3)), "stage n1 2; stage n2 2; stage n3 2", ""},
		{"a package is staged only once in each rollout", looked(packaged(calm(3))), "preflight n1 2; preflight n2 2; preflight n3 2", ""},
		{"a package is not staged where it is already installed", packaged(calm(3)).service("n2", func(s *model.ServiceStatus) { s.Selected.Version = "2" }), "stage n1 2; stage n3 2", ""},
		{"staging from before the rollout does not count", packaged(looked(calm(3))), "stage n1 2; stage n2 2; stage n3 2", ""},
		{"a missing unit blocks the rollout", missing(calm(3).upgrade()), "preflight n1 2; preflight n3 2", "preflight"},
		{"a missing unit causes no rollback after progressDeadline", missing(slow(others(calm(3).upgrade()))), "", "preflight"},
		{"a missing unit blocks the rollout even if the database is stopped", missing(others(calm(3).upgrade()).stopped("n2")), "start n2", "preflight"},
		{"a missing unit does not block a package for a stopped database", missing(looked(packaged(calm(3).stopped("n2")))), "start n2; preflight n1 2; preflight n3 2", ""},
		{"a missing unit blocks a package for a running database", missing(looked(packaged(calm(3)))), "preflight n1 2; preflight n3 2", "preflight"},
		{"a missing unit blocks a package for a database that runs outside the unit", missing(looked(packaged(calm(3)))).service("n2", func(s *model.ServiceStatus) { s.Unit.Active = false }), "start n2; preflight n1 2; preflight n3 2", "preflight"},
		{"a unit that could start writable blocks the rollout under a lease", unfit(leased(nil).upgrade()), "preflight n1 2; preflight n3 2", "preflight"},
		{"a unit that could start writable is accepted without a lease", unfit(calm(3).upgrade()), "preflight n1 2; preflight n2 2; preflight n3 2", ""},
		{"a new leader restarts progressDeadline for a blocked preflight", newLeader(blocked(slow(others(calm(3).upgrade())), time.Second)), "", "preflight"},
		{"an unreachable node blocks the budget instead of the preflight", others(calm(3).upgrade()).silent("n2", time.Second), "", "budget"},
		{"the rollout waits for a node that has not reported to a new leader", newLeader(others(calm(3).upgrade()).view("n2", func(v *model.NodeView) { *v = model.NodeView{} })), "", "unreachable"},
		{"an unchanged agent part completes without a dead node's report", never(agentsOpen(calm(3).upgrade()), "n3"), "part agents complete; request-hosts 4 remove [] lost []", "hosts"},
		{"an agent restart does not complete without a dead node's report", never(calm(3).rollout(func(d *model.Document) { d.Agent.RestartGeneration = 1 }), "n3"), "request-hosts 4 remove [] lost []", "budget hosts unreachable"},
		{"an unchanged agent part waits for a node that is not dead yet", newLeader(never(agentsOpen(calm(3).upgrade()), "n3")), "", "unreachable"},
		{"staging skips a dead node", never(staging(), "n3"), "request-hosts 4 remove [] lost []; stage n2 2", ""},
		{"staging is retried after two failures", staging().failed(model.OpStage, "n1", ago(time.Minute)).failed(model.OpStage, "n1", ago(time.Minute)), "stage n1 2; stage n2 2; stage n3 2", ""},
		{"three staging failures cause a rollback", thrice(staging(), model.OpStage, "n1"), "part database reverting; stage n2 2; stage n3 2", ""},
		{"staging failures with blockers are retried", stagingBlocked(staging(), "n1", 4*time.Minute), "stage n1 2; stage n2 2; stage n3 2", "preflight"},
		{"staging failures of another version do not count", otherVersion(stagingBlocked(slow(staging()), "n1", time.Hour)), "stage n1 2; stage n2 2; stage n3 2", ""},
		{"staging that is blocked for progressDeadline causes a rollback", stagingBlocked(slow(staging()), "n1", 20*time.Minute), "part database reverting; stage n2 2; stage n3 2", "preflight"},
		{"progressDeadline counts from the first staging blocker", stagingBlocked(slow(staging()), "n1", 19*time.Minute), "stage n1 2; stage n2 2; stage n3 2", "preflight"},
		{"a preflight that could not run is retried", thrice(others(calm(3).upgrade()), model.OpPreflight, "n2"), "preflight n2 2", ""},
		{"a preflight that fails for progressDeadline causes a rollback", times(slow(others(calm(3).upgrade())), 3, model.OpPreflight, "n2", 20*time.Minute), "part database reverting", ""},
		{"progressDeadline counts from the first preflight failure", times(slow(others(calm(3).upgrade())), 3, model.OpPreflight, "n2", 19*time.Minute), "preflight n2 2", ""},
		{"staging failures of the agent do not count against the database release", agentsOf(thrice(staging(), model.OpStage, "n1")), "stage n1 2; stage n2 2; stage n3 2", ""},
		{"attempts before this rollout do not count", thrice(calm(3), model.OpPreflight, "n2").upgrade(), "preflight n1 2; preflight n2 2; preflight n3 2", ""},
		{"an operator's pause prevents staging", paused(staging()), "", "paused"},
		{"a pause in the desired state prevents staging", staging().document(func(d *model.Document) { d.Paused = true }), "", "paused"},

		{"a rollout is superseded before its first node", stale(preflightedUpgrade(3)), "supersede", ""},
		{"a rollout is superseded between two node updates", stale(preflightedUpgrade(3).runs("n2", "2").updated("n2")), "supersede", ""},
		{"a rollout is not superseded during a node update", stale(preflightedUpgrade(3).updating(model.PartDatabase, "n2").stopped("n2")), "switch n2 2", "supersede"},
		{"no further node update begins toward an outdated target",
			stale(preflightedUpgrade(4).document(policy(func(p *model.Policy) { p.MaxUnavailable = 2 })).updating(model.PartDatabase, "n2").stopped("n2")), "switch n2 2", "supersede"},
		{"a rollback continues before the rollout is superseded", stale(reverting(preflightedUpgrade(3).runs("n2", "2").updated("n2"))), "begin-passage n2 database 1", "supersede"},
		{"an outdated open agent part does not delay the rollback",
			stale(reverting(both().preflighted(allowed).runs("n2", "2").updated("n2")).part(model.PartAgents, func(pp *progress) { pp.Status = model.PartOpen })), "begin-passage n2 database 1", "supersede"},
		{"a halted rollout is superseded despite an open node update",
			stale(preflightedUpgrade(3).updating(model.PartDatabase, "n2").database(func(pp *progress) { pp.Status = model.PartHalted })), "supersede", ""},
		{"a halted rollout is reported", preflightedUpgrade(3).database(func(pp *progress) { pp.Status, pp.Reason = model.PartHalted, "it broke" }), "", "halted"},
		{"a first installation is no rollout", preflightedUpgrade(3).database(func(pp *progress) { pp.First = true }), "", "installing"},
	})
}

func TestRolloutOrder(t *testing.T) {
	t.Parallel()
	second := func() *sit { return preflightedUpgrade(3).runs("n2", "2").updated("n2") }
	third := func() *sit { return second().runs("n3", "2").updated("n3") }
	since := func(x *sit, name string, d time.Duration) *sit {
		return x.view(name, func(v *model.NodeView) { v.HealthySince = t0.Add(-d) })
	}
	baking := func(x *sit, rest time.Duration) *sit {
		return x.database(func(pp *progress) { pp.Finished[0].Ended = t0.Add(rest - time.Minute) })
	}
	told := func(x *sit) *sit { return x.database(func(pp *progress) { pp.Continue = true }) }
	agents := func(n int) *sit {
		return calm(n).rollout(func(d *model.Document) { d.Agent.RestartGeneration = 1 })
	}
	restarted := func(x *sit, names ...string) *sit {
		for _, n := range names {
			x.view(n, func(v *model.NodeView) { v.Status.Agent.RestartGeneration = 1 })
		}
		return x
	}
	// updatedAgent adds a node whose update ended long ago, and whose agent has run for uptime.
	updatedAgent := func(x *sit, name string, uptime time.Duration) *sit {
		return restarted(x, name).view(name, func(v *model.NodeView) { v.AgentSince = t0.Add(-uptime) }).
			part(model.PartAgents, func(pp *progress) {
				pp.Finished = append(pp.Finished, model.FinishedUpdate{Node: model.NodeID(name), Ended: t0.Add(-2 * time.Minute)})
			})
	}
	afterCanary := func() *sit { return updatedAgent(agents(3), "n2", time.Minute) }
	beforeLast := func() *sit { return updatedAgent(afterCanary(), "n3", time.Minute) }
	joined := func(after time.Duration) func(*model.Member) {
		return func(m *model.Member) { m.Joined = t0.Add(after) }
	}
	two := policy(func(p *model.Policy) { p.MaxUnavailable = 2 })
	night := policy(func(p *model.Policy) { p.Windows = []model.Window{{Start: 2 * time.Hour, End: 5 * time.Hour}} })
	noon := policy(func(p *model.Policy) { p.Windows = []model.Window{{Start: 11 * time.Hour, End: 13 * time.Hour}} })
	manual := policy(func(p *model.Policy) { p.Finalize = model.FinalizeManual })
	try(t, []row{
		{"a replica is updated first", preflightedUpgrade(3), "begin-passage n2 database 2", ""},
		{"the second replica is updated before the primary", second(), "begin-passage n3 database 2", ""},
		{"the primary is updated last", third(), "begin-passage n1 database 2", ""},
		{"a node that is already down is updated first", preflightedUpgrade(3).stopped("n3"), "begin-passage n3 database 2; start n3", ""},
		{"parameters that require it are applied to the primary first",
			calm(3).rollout(func(d *model.Document) { d.Database.Parameters = map[string]string{"a": "b"} }).preflighted(model.Result{PrimaryFirst: true}), "begin-passage n1 database 1", ""},

		{"no second update begins if maxUnavailable is 1", preflightedUpgrade(3).updating(model.PartDatabase, "n2"), "stop n2", ""},
		{"two updates begin if maxUnavailable is 2", preflightedUpgrade(4).document(two), "begin-passage n2 database 2; begin-passage n3 database 2", ""},
		{"no third update begins if maxUnavailable is 2", preflightedUpgrade(4).document(two).updating(model.PartDatabase, "n2").updating(model.PartDatabase, "n3"), "stop n2; stop n3", ""},
		{"a second update joins a running one if maxUnavailable is 2", preflightedUpgrade(4).document(two).updating(model.PartDatabase, "n2"), "begin-passage n3 database 2; stop n2", ""},
		{"the primary is not updated together with a replica", preflightedUpgrade(3).document(two).runs("n2", "2").updated("n2").updating(model.PartDatabase, "n3"), "stop n3", ""},
		{"an unreachable node counts against the budget", preflightedUpgrade(4).silent("n4", time.Second), "", "budget"},
		{"a node in maintenance counts against the budget", preflightedUpgrade(4).member("n4", maintenance(time.Minute)), "", "budget"},
		{"an unreachable node is not updated", second().runs("n1", "2").silent("n3", time.Second), "", "unreachable"},
		{"the next update waits until the other nodes have been healthy for minHealthy", since(second(), "n2", 5*time.Second).database(func(pp *progress) { pp.Continue = true }), "", "min-healthy"},
		{"no update begins during a switchover", preflightedUpgrade(3).switching(nil).open(model.OpFence, "n1", nil), "verify n2 :0", "switchover"},
		{"no update begins during a pause", paused(second()), "", "paused"},
		{"a running update continues during a pause", paused(preflightedUpgrade(3).updating(model.PartDatabase, "n2").stopped("n2")), "switch n2 2", ""},
		{"progressDeadline does not apply during a pause", paused(second().database(func(pp *progress) { pp.Progress = t0.Add(-24 * time.Hour) })), "", "paused"},

		{"the canary bakes", baking(second(), time.Second), "", "bake"},
		{"the next update begins after the bake time", baking(second(), 0), "begin-passage n3 database 2", ""},
		{"rollout continue skips the bake time", told(baking(second(), time.Second)), "begin-passage n3 database 2", ""},
		{"the canary must be healthy for the whole bake time", since(second(), "n2", 30*time.Second), "", "bake"},
		{"nodes after the canary do not bake", since(third(), "n3", 30*time.Second), "begin-passage n1 database 2", ""},
		{"no update begins outside the windows", preflightedUpgrade(3).document(night), "", "window"},
		{"an update begins inside a window", preflightedUpgrade(3).document(noon), "begin-passage n2 database 2", ""},

		{"agents: non-voters first", agents(4), "begin-passage n4 agents", ""},
		{"agents: voters after non-voters", restarted(agents(4), "n4"), "begin-passage n2 agents", ""},
		{"agents: the leader last", restarted(agents(4), "n2", "n3", "n4"), "begin-passage n1 agents", ""},
		{"agents: the next update begins after the bake time", afterCanary(), "begin-passage n3 agents", ""},
		{"agents: a crash of the canary restarts the bake time", updatedAgent(agents(3), "n2", 59*time.Second), "", "bake"},
		{"agents: the next update waits for minHealthy", updatedAgent(afterCanary(), "n3", 9*time.Second), "", "min-healthy"},
		{"agents: the next update begins after minHealthy", beforeLast(), "begin-passage n1 agents", ""},
		{"agents: completion waits for minHealthy", updatedAgent(beforeLast(), "n1", 9*time.Second), "", "min-healthy"},
		{"agents: the part completes after minHealthy", updatedAgent(beforeLast(), "n1", 10*time.Second), "part agents complete", ""},
		{"agents: no update begins while another agent is unreachable", agents(3).silent("n3", time.Second), "", "budget"},
		{"agents: a larger budget does not override the quorum", agents(3).document(two).silent("n3", time.Second), "", "quorum"},
		{"agents: one at a time, however large the budget", agents(4).document(two), "begin-passage n4 agents", ""},
		{"agents: no second update joins a running one", agents(3).document(two).updating(model.PartAgents, "n2"), "exit n2", ""},
		{"agents: no update begins while a voter is leaving", agents(4).document(nodes(3)).member("n2", leaving).stopped("n2"), "retire-host n2; vote n4", "quorum"},
		{"agents: no update begins during a switchover", agents(3).switching(nil).open(model.OpFence, "n1", nil), "verify n2 :0", "switchover"},

		{"agents: a node that joined after the restart request is skipped", restarted(agents(3), "n1", "n2", "n3").add("n4").document(nodes(4)).member("n4", joined(time.Second)), "part agents complete", ""},
		{"agents: a node that joined before the restart request is restarted", restarted(agents(3), "n1", "n2", "n3").add("n4").document(nodes(4)), "begin-passage n4 agents", ""},
		{"agents: a completed restart is not repeated by a later rollout", func() *sit {
			x := agents(3)
			x.s.Complete[model.PartAgents] = x.s.Desired(model.PartAgents)
			return x.rollout(func(d *model.Document) { d.Nodes = 4 }).part(model.PartAgents, func(pp *progress) { pp.Status = model.PartOpen }).add("n4")
		}(), "part agents complete", ""},

		{"the part completes when all nodes are updated", third().runs("n1", "2").updated("n1"), "part database complete", ""},
		{"completion waits for minHealthy", since(third().runs("n1", "2").updated("n1"), "n3", time.Second), "", "min-healthy"},
		{"completion waits for the operator if finalize is manual", third().runs("n1", "2").updated("n1").document(manual), "", "finalize"},
		{"rollout continue completes a manually finalized part", told(third().runs("n1", "2").updated("n1").document(manual)), "part database complete", ""},
		{"manual finalization is not needed if no node had to be updated", preflightedUpgrade(3).runs("n1", "2").runs("n2", "2").runs("n3", "2").document(manual), "part database complete", ""},
	})
}

func TestNodeUpdate(t *testing.T) {
	t.Parallel()
	carry := func() *sit { return preflightedUpgrade(3).updating(model.PartDatabase, "n2") }
	selects := func(x *sit, version string) *sit {
		return x.service("n2", func(s *model.ServiceStatus) { s.Selected.Version = version })
	}
	times := func(x *sit, n int, op model.Op) *sit {
		for range n {
			x.failed(op, "n2", ago(2*time.Minute))
		}
		return x
	}
	halts := func(x *sit) *sit {
		return x.document(policy(func(p *model.Policy) { p.OnFailure = model.FailureHalt }))
	}
	began := func(x *sit, d time.Duration) *sit {
		pg := x.s.Rollout.Updates["n2"]
		pg.Began = t0.Add(-d)
		x.s.Rollout.Updates["n2"] = pg
		return x.database(func(pp *progress) { pp.Progress = t0.Add(-d) })
	}
	primary := func() *sit {
		return preflightedUpgrade(3).runs("n2", "2").updated("n2").runs("n3", "2").updated("n3").updating(model.PartDatabase, "n1")
	}
	before := func(in *instance) { in.Following, in.Epoch = "n4:5000", 2 } // a former primary
	again := func(x *sit) *sit {
		x.s.Rollout.Opened = t0.Add(-time.Hour)
		return x.database(func(pp *progress) { pp.FirstStep = x.s.LastStep + 1 })
	}
	packaged := func() *sit { // n2 is to be stopped for a package
		r := model.Release{Package: &model.Package{Name: "demodb", Version: "2"}}
		x := preflightedUpgrade(3).database(func(pp *progress) { pp.To.Release = r })
		for _, n := range []string{"n1", "n2", "n3"} {
			x.view(n, func(v *model.NodeView) { v.Status.Staged = []string{r.Digest()} })
			x.did(model.OpStage, n, nil)
		}
		return x.updating(model.PartDatabase, "n2")
	}
	lone := func() *sit { // the primary's update has reached progressDeadline
		x := preflightedUpgrade(3).updating(model.PartDatabase, "n1")
		pg := x.s.Rollout.Updates["n1"]
		pg.Began = t0.Add(-20 * time.Minute)
		x.s.Rollout.Updates["n1"] = pg
		return x.database(func(pp *progress) { pp.Progress = pg.Began })
	}
	noReturn := func(x *sit) *sit { return x.preflighted(model.Result{NoReturn: true}) }
	agent := func(version string) *sit {
		x := calm(3).rollout(func(d *model.Document) { d.Agent.RestartGeneration, d.Agent.Version = 1, version })
		return x.updating(model.PartAgents, "n2")
	}
	hasty := func(x *sit) *sit {
		x.v.Limits.DeadAfter = model.Duration(3 * time.Second)
		return x
	}
	putBack := func(x *sit, name, version string) *sit {
		return x.view(name, func(v *model.NodeView) {
			v.Status.BootID, v.Status.PutBack = "b2", &model.PutBack{Version: version, Reason: "it ended 2 times"}
		})
	}
	exited := func(x *sit) *sit { return x.did(model.OpExit, "n2", ago(time.Minute)) }
	straggler := func(x *sit, version string) *sit { // n4 has joined with a different agent version
		return x.add("n4").document(nodes(4)).view("n4", func(v *model.NodeView) {
			v.Status.Release, v.Status.Agent.Version, v.Status.Selected = "sha256:x", version, []string{"ferryman/" + version}
		})
	}
	knows := func(x *sit, formats ...uint32) *sit {
		for i, f := range formats {
			x.view([]string{"n1", "n2", "n3"}[i], func(v *model.NodeView) { v.Status.Format = f })
		}
		return x
	}
	gone := func(x *sit) *sit { // n4 is being updated to the cluster's agent version
		x.s.Rollout.Ended = time.Time{}
		c := x.s.Complete[model.PartAgents]
		return straggler(x, "9").part(model.PartAgents, func(pp *progress) { pp.Status, pp.From, pp.To = model.PartOpen, c, c }).updating(model.PartAgents, "n4")
	}
	crashes := func(restarts int) *sit {
		x := preflightedUpgrade(3).runs("n2", "2").updated("n2").stopped("n2")
		for range restarts {
			x.did(model.OpStart, "n2", func(st *step) { ago(9 * time.Minute)(st); st.Rule = model.RuleRepair })
		}
		return x
	}
	failing := func() *sit { return times(selects(carry(), "2").stopped("n2"), 3, model.OpStart) }
	first := func(pp *progress) { pp.First = true }
	t.Run("progress", func(t *testing.T) {
		t.Parallel()
		try(t, []row{
			{"a different agent version begins an agent rollout in an idle cluster", straggler(calm(3), "9"), "carry-agents n4", ""},
			{"a new node's agent is switched to the cluster's version", gone(calm(3)), "switch n4 ", ""},
			{"an idle cluster raises the format to the highest that all agents support", knows(calm(3), 9, 8, 8), "raise-format to 8", ""},
			{"the format is not raised beyond the oldest agent", knows(calm(3), 8, 7, 8), "", ""},
			{"the format is not raised while a node is unreachable", knows(calm(3), 8, 8, 8).silent("n2", time.Second), "", ""},
			{"the format is not raised before a different agent version is replaced", knows(straggler(calm(3), "9"), 8, 8, 8), "carry-agents n4", ""},
			{"the format is not raised while an agent may be rolled back", knows(agent("9"), 8, 8, 8), "switch n2 9", ""},
			{"a finished agent update ends even if the part is halted", func() *sit {
				x := agent("9").view("n2", func(v *model.NodeView) {
					v.Status.Agent, v.Status.BootID = model.Target{Version: "9", RestartGeneration: 1}, "b2"
				})
				return x.part(model.PartAgents, func(pp *progress) { pp.Status = model.PartHalted })
			}(), "end-passage n2", "halted"},
			{"a rollback switches back an agent that has not restarted yet", func() *sit {
				x := agent("9").view("n2", func(v *model.NodeView) { v.Status.Selected = []string{"ferryman/9"} })
				pg := x.s.Rollout.Updates["n2"]
				pg.Goal = x.s.Complete[model.PartAgents]
				x.s.Rollout.Updates["n2"] = pg
				return x.part(model.PartAgents, func(pp *progress) { pp.Status = model.PartReverting })
			}(), "switch n2 ", ""},
			{"the replica is stopped", carry(), "stop n2", ""},
			{"the stopped replica is switched to the new version", carry().stopped("n2"), "switch n2 2", ""},
			{"the switched replica is started", selects(carry(), "2").stopped("n2"), "start n2", ""},
			{"the started replica is told to follow", carry().runs("n2", "2").instance("n2", stopReplicating), "follow n2 epoch 3 from n1:5000", ""},
			{"the update waits until the replica streams", carry().runs("n2", "2").instance("n2", func(in *instance) { in.Streaming = false }), "", "passage"},
			{"the streaming replica is verified", carry().runs("n2", "2"), "verify n2 h:70", ""},
			{"the update ends after the verification", carry().runs("n2", "2").did(model.OpVerify, "n2", nil), "end-passage n2", ""},
			{"the primary switches over first", primary(), "begin-switchover n2", ""},
			{"the switchover waits for a candidate that streams", primary().instance("n2", stopReplicating).instance("n3", stopReplicating), "follow n2 epoch 3 from n1:5000; follow n3 epoch 3 from n1:5000", "switchover-candidate"},
			{"the switchover waits for a candidate that streams from the current primary", primary().instance("n2", before).instance("n3", before), "follow n2 epoch 3 from n1:5000; follow n3 epoch 3 from n1:5000", "switchover-candidate"},
			{"a missing release is staged", carry().stopped("n2").release(v2), "stage n2 2; stage n1 2; stage n3 2", ""},
			{"a database rollback continues while the agent part is open",
				times(selects(carry(), "2").stopped("n2"), 3, model.OpStart).database(func(pp *progress) { pp.Status = model.PartReverting }).
					part(model.PartAgents, func(pp *progress) { pp.Status = model.PartOpen }), "part agents complete; start n2", ""},
			{"a failed step is tried again", times(selects(carry(), "2").stopped("n2"), 2, model.OpStart), "start n2", ""},
			{"an unreachable node is awaited", carry().silent("n2", time.Second), "", "unreachable"},
			{"a slow update is awaited until progressDeadline", began(carry().runs("n2", "2").instance("n2", func(in *instance) { in.Streaming = false }), 19*time.Minute), "", "passage"},
			{"a new leader restarts progressDeadline", newLeader(began(carry(), time.Hour)), "stop n2", ""},
			{"progress on another node restarts progressDeadline", began(carry(), time.Hour).database(func(pp *progress) { pp.Progress = t0 }), "stop n2", ""},
			{"failures to follow do not count against the release", times(carry().runs("n2", "2").instance("n2", stopReplicating), 9, model.OpFollow), "follow n2 epoch 3 from n1:5000", ""},
			{"a host that reports blockers is awaited", stagingBlocked(packaged(), "n2", 4*time.Minute), "stage n2 2", "preflight"},
			{"a blocked host is awaited until progressDeadline", began(stagingBlocked(packaged(), "n2", 4*time.Minute), 19*time.Minute), "stage n2 2", "preflight"},
			{"progressDeadline counts from the beginning of the node update", stagingBlocked(packaged(), "n2", 4*time.Minute).database(func(pp *progress) { pp.Progress = t0.Add(-20 * time.Minute) }), "stage n2 2", "preflight"},
			{"blockers cause a rollback if the database is already stopped", times(carry().stopped("n2"), 3, model.OpSwitch).blockers("no room"), "part database reverting", ""},
			{"three real failures after blockers cause a rollback", times(stagingBlocked(packaged(), "n2", 4*time.Minute), 3, model.OpStage), "part database reverting", ""},
			{"a single crash causes no rollback", crashes(0), "start n2", "bake"},
			{"a reboot does not count as a crash", crashes(2).service("n2", func(s *model.ServiceStatus) { s.Unit.StartID = "" }), "start n2", "bake"},
		})
	})
	t.Run("failure", func(t *testing.T) {
		t.Parallel()
		try(t, []row{
			{"three failed starts cause a rollback", failing(), "part database reverting", ""},
			{"a crash after a successful start counts as a failed attempt", times(selects(carry(), "2").stopped("n2"), 2, model.OpStart).did(model.OpStart, "n2", ago(time.Minute)), "part database reverting", ""},
			{"the rollout halts if onFailure is halt", halts(failing()), "part database halted", ""},
			{"the rollout halts if no version was ever fully deployed", failing().database(first), "part database halted", ""},
			{"progressDeadline causes a rollback", began(carry(), 20*time.Minute), "part database reverting", ""},
			{"a rollback that reaches progressDeadline halts", reverting(began(carry(), 20*time.Minute)), "part database halted", ""},
			{"a rollback is retried until progressDeadline", reverting(failing()), "start n2", ""},
			{"a failure after the point of no return halts the rollout", noReturn(began(carry(), 20*time.Minute)).runs("n1", "2"), "part database halted", ""},
			{"no return: the rollout halts even if the updated primary has not reported", noReturn(times(selects(carry().updated("n1"), "2").stopped("n2"), 3, model.OpStart)).neverReported("n1"), "part database halted", ""},
			{"no return: the rollout halts if the primary has started the new version and is down", noReturn(lone()).did(model.OpStart, "n1", func(st *step) { st.Args.Version = "2" }).stopped("n1"), "part database halted", ""},
			{"no return: a rollback begins if the primary never started the new version", noReturn(lone()).failed(model.OpStart, "n1", ago(time.Minute)).stopped("n1"), "part database reverting", ""},
			{"no return: the rollout halts again after rollout continue", again(noReturn(began(carry().updated("n1"), 20*time.Minute))), "part database halted; preflight n1 2; preflight n3 2", ""},
			{"no return: the rollout halts if the primary started the new version in an abandoned update", noReturn(began(carry(), 20*time.Minute)).did(model.OpStart, "n1", func(st *step) { st.Args.Version = "2" }).stopped("n1"), "part database halted; start n1", ""},
			{"a failure before the point of no return causes a rollback", noReturn(began(carry(), 20*time.Minute)), "part database reverting", ""},
			{"repeated crashes of an updated node cause a rollback", crashes(2), "part database reverting; start n2", ""},
			{"the update of a dead node is abandoned", carry().silent("n2", time.Minute), "end-passage n2 lost; request-hosts 4 remove [] lost []", ""},
			{"the restart of a dead agent is abandoned", agent("").silent("n2", time.Minute), "end-passage n2 lost", "hosts"},
			{"a new agent version that does not return is rolled back", agent("9").silent("n2", time.Minute), "part agents reverting; end-passage n2 lost", "hosts"},
			{"a short dead_after does not fail an agent update before 20s", hasty(agent("9").silent("n2", 19*time.Second)), "switch n2 9", ""},
			{"with a short dead_after an agent update fails after 20s", hasty(agent("9").silent("n2", 20*time.Second)), "part agents reverting; end-passage n2 lost", "hosts"},
			{"an agent's local rollback rolls back the part", putBack(exited(agent("9")), "n2", "9"), "part agents reverting", ""},
			{"a local rollback from an earlier attempt is ignored", putBack(agent("9"), "n2", "9"), "switch n2 9", ""},
			{"a local rollback of another version is ignored", putBack(exited(agent("9")), "n2", "8"), "switch n2 9", ""},
			{"a local rollback after a finished update rolls back the part",
				putBack(calm(3).rollout(func(d *model.Document) { d.Agent.Version = "9" }).part(model.PartAgents, func(pp *progress) {
					pp.Finished = []model.FinishedUpdate{{Node: "n2", Ended: t0}}
				}), "n2", "9"), "part agents reverting", ""},
			{"a new node's local rollback of the cluster's agent version halts the part", putBack(gone(calm(3)).did(model.OpExit, "n4", ago(time.Minute)), "n4", ""), "part agents halted", ""},
			{"a new leader restarts the dead_after timer", newLeader(carry().silent("n2", time.Hour)), "", "unreachable"},
		})
	})
	t.Run("rollback", func(t *testing.T) {
		t.Parallel()
		undone := func() *sit { return reverting(preflightedUpgrade(3).runs("n2", "2").updated("n2")) }
		night := policy(func(p *model.Policy) { p.Windows = []model.Window{{Start: 2 * time.Hour, End: 5 * time.Hour}} })
		try(t, []row{
			{"updated nodes are rolled back", undone(), "begin-passage n2 database 1", ""},
			{"a rollback ignores windows and bake time",
				undone().document(night).database(func(pp *progress) { pp.Finished[0].Ended = t0 }), "begin-passage n2 database 1", ""},
			{"a node that is down is rolled back", undone().stopped("n2"), "begin-passage n2 database 1; start n2", ""},
			{"an operator's pause stops a rollback", paused(undone()), "", "paused"},
			{"a rollback respects the budget", undone().silent("n3", time.Second), "", "budget"},
			{"a rollback ends when all nodes run the old version", undone().runs("n2", "1"), "part database reverted", ""},
			{"a rollback begins with a preflight", reverting(calm(3).upgrade().runs("n2", "2")), "preflight n2 1", ""},
			{"a node on a third version is updated directly", preflightedUpgrade(4).runs("n2", "0"), "begin-passage n2 database 2", ""},
			{"a rolling restart keeps the version",
				calm(4).rollout(func(d *model.Document) { d.Database.RestartGeneration = 1 }).preflighted(allowed).runs("n1", "1"), "begin-passage n2 database 1", ""},
		})
	})
}

// release makes version 2 a release tarball.
func (x *sit) release(r model.Release) *sit {
	x.database(func(pp *progress) { pp.To.Release = r })
	for n, pg := range x.s.Rollout.Updates {
		pg.Goal.Release = r
		x.s.Rollout.Updates[n] = pg
	}
	return x
}

// A misspelt unit makes the running server look foreign, so the wait must name the unit.
func TestMissingUnitIsReportedBeforeAForeignProcess(t *testing.T) {
	t.Parallel()
	x := calm(3).upgrade().service("n2", func(s *model.ServiceStatus) {
		s.Unit.Active, s.Unit.Other, s.Unit.Missing = false, "process 7", "no such unit"
	})
	if got := waits(plan.Next(x.s, x.v, t0)); !strings.Contains(got, "no such unit") {
		t.Errorf("got the waits %q", got)
	}
}
