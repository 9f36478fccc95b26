package plan_test

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"ferryman/agent/plan"
	"ferryman/agent/plan/internal/disruption"
	"ferryman/agent/plan/internal/facts"
	"ferryman/agent/state"
	"ferryman/model"
)

// testedEngine builds a healthy cluster. Its node n2 is the subject of every action: the replica
// that is stopped or promoted, or a data node. n3 has another copy of the data.
type testedEngine struct {
	name  string
	build func(*testing.T) *sit
	// reports is false if the engine reports no more than the contract of an exec engine requires.
	reports bool
}

var testedEngines = []testedEngine{
	{"postgresql", func(*testing.T) *sit {
		x := withPrimary(true).document(func(d *model.Document) { d.Database.Durability, d.Database.SyncReplicas = model.DurabilityRequired, 1 })
		x.s.Primary.SyncReplicas = 1
		return x.instance("n1", func(in *instance) { in.SyncReplicas, in.SyncOf = 1, []string{"n1:5000", "n2:5000", "n3:5000"} })
	}, true},
	{"redis", func(*testing.T) *sit { return withPrimary(false) }, true},
	{"exec", func(*testing.T) *sit { return withPrimary(false) }, false},
	{"ndb", func(t *testing.T) *sit { return running(t) }, true},
}

// withPrimary returns three nodes of which only n2 can succeed the primary.
func withPrimary(fenceStops bool) *sit {
	x := calm(3).lead("n3").set(model.NodeSettings{NeverPromote: true}, "n3").format(state.Format)
	for _, name := range []string{"n1", "n2", "n3"} {
		x.service(name, func(s *model.ServiceStatus) { s.Traits.FenceStops = fenceStops })
	}
	return x.instance("n1", func(in *instance) { in.Replicas = []string{"n2:5000", "n3:5000"} })
}

// hazard is a condition under which some action does harm.
type hazard struct {
	letter string
	// optional means that only some engines report it, and primary that it concerns a primary.
	optional, primary bool
	apply             func(*sit)
}

// partner returns the node that has the other copy of n2's data.
func (x *sit) partner() string {
	if x.s.Topology != nil {
		return "n1"
	}
	return "n3"
}

func isAddress(name string) func(string) bool {
	return func(address string) bool { return address == name+":5000" }
}

func lacksLibrary(in *instance) { in.Lacks = []string{"extension library pltcl"} }

var hazards = []hazard{
	// Nothing is wrong.
	{"0", false, false, func(*sit) {}},
	// n2 is busy, as with a base backup.
	{"B", false, false, func(x *sit) { x.instance("n2", func(in *instance) { in.Blockers = []string{"it is busy"} }) }},
	// n2's configuration is invalid.
	{"C", true, false, func(x *sit) {
		x.instance("n2", func(in *instance) { in.Blockers, in.Warnings = []string{"a typo"}, []string{"a typo"} })
	}},
	// n2's unit is missing.
	{"U", false, false, func(x *sit) { x.service("n2", func(s *model.ServiceStatus) { s.Unit.Missing = "no unit" }) }},
	// n2 has users that it has not saved.
	{"V", true, false, func(x *sit) { x.instance("n2", func(in *instance) { in.Volatile = []string{"a user"} }) }},
	// The other copy is lost.
	{"O", false, false, func(x *sit) { x.silent(x.partner(), 20*time.Second) }},
	// The primary is unreachable.
	{"P", false, true, func(x *sit) { x.silent("n1", 20*time.Second) }},
	// The primary has restarted with fewer writes than n2.
	{"W", false, true, func(x *sit) {
		x.instance("n1", func(in *instance) { in.Role, in.Writable, in.Position = model.RoleReplica, false, 60 })
	}},
	// The primary's data are damaged.
	{"D", true, true, func(x *sit) { x.instance("n1", func(in *instance) { in.Damaged = "a file is missing" }) }},
	// Only the primary has a logical slot.
	{"L", true, true, func(x *sit) { x.instance("n1", withSlot) }},
	// The host of n2 lacks a library.
	{"X", true, true, func(x *sit) { x.instance("n2", lacksLibrary) }},
	// A firewall drops connections to n2.
	{"F", true, true, func(x *sit) {
		for _, name := range []string{"n1", "n3"} {
			x.service(name, func(s *model.ServiceStatus) {
				s.Peers = &model.PeerCheck{Failed: map[string]string{"n2:5000": "timeout"}, Switchover: t0.Add(-time.Second)}
			})
		}
	}},
	// Only n2 has space for a second copy of the data.
	{"S", true, true, func(x *sit) {
		for _, name := range []string{"n1", "n3"} {
			x.instance(name, func(in *instance) { in.Room = &model.CopyRoom{} })
		}
	}},
	// Archiving fails, and n3 confirms no commits.
	{"A", true, true, func(x *sit) {
		x.set(model.NodeSettings{NeverPromote: true, NeverSynchronous: true}, "n3").format(state.Format).instance("n1", func(in *instance) {
			in.Detail = &model.Detail{Archive: &model.Archiving{Waiting: 3, Failed: t0}}
			in.SyncOf = slices.DeleteFunc(in.SyncOf, isAddress("n3"))
		})
	}},
}

// plannedAction arranges that a rule wants to act, and names the step or transition that does the
// harm. primary means that it needs an engine with a primary, and roles one with roles.
type plannedAction struct {
	name           string
	primary, roles bool
	arrange        func(*sit)
	act            string
	// requests are the requests that lead to it.
	requests []model.RequestKind
	// refused has the hazards under which it must not proceed, for each of testedEngines. It must
	// proceed under all others.
	refused [4]string
}

func (x *sit) slot() string { return x.s.Members["n2"].Services[0].Slot }

// beginUpdate opens the update of a node, whose preflights have passed.
func (x *sit) beginUpdate(name string) {
	x.upgrade().preflighted(allowed).updating(model.PartDatabase, name)
	if x.s.Topology != nil {
		update := x.s.Rollout.Updates[model.NodeID(name)]
		update.Service = x.slot()
		x.s.Rollout.Updates[model.NodeID(name)] = update
	}
}

var plannedActions = []plannedAction{
	{name: "update a replica", act: "stop n2", arrange: func(x *sit) { x.beginUpdate("n2") },
		requests: []model.RequestKind{model.RequestRestart, model.RequestContinue, model.RequestAbort, model.RequestUndo, model.RequestResume, model.RequestLift},
		refused:  [4]string{"BCUVOPW", "BCUVOPW", "BUOPW", "BCUVO"}},
	{name: "restart a node", act: "stop n2", arrange: func(x *sit) { x.requested(model.RequestRestartNode, 0, "n2") },
		requests: []model.RequestKind{model.RequestRestartNode},
		refused:  [4]string{"BCUVOPWA", "BCUVOPW", "BUOPW", "BCUVO"}},
	{name: "reinit a replica", primary: true, act: "clone n2", arrange: func(x *sit) { x.requested(model.RequestReinit, 0, "n2") },
		requests: []model.RequestKind{model.RequestReinit},
		refused:  [4]string{"UOPWDA", "UOPWD", "UOPW", ""}},
	{name: "reinit a data node", roles: true, act: "stop n2", arrange: func(x *sit) { x.requested(model.RequestReinit, 0, "n2") },
		refused: [4]string{"", "", "", "BCUO"}},
	{name: "re-clone a diverged replica", primary: true, act: "clone n2", arrange: func(x *sit) {
		x.instance("n2", func(in *instance) { in.Diverged, in.Streaming = true, false })
	}, refused: [4]string{"WD", "WD", "W", ""}},
	{name: "stop for upkeep", act: "upkeep-stop n2", arrange: func(x *sit) {
		x.service("n2", func(s *model.ServiceStatus) {
			s.Traits.Ops, s.Instance.Upkeep = []model.Op{model.OpUpkeep}, []model.Upkeep{{ID: "stop", Stops: true}}
		})
	}, refused: [4]string{"BCUVOPW", "BCUVOPW", "BUOPW", "BCUVO"}},
	{name: "restart for the topology", roles: true, act: "stop n2", arrange: func(x *sit) { x.needsRestart("n2") },
		refused: [4]string{"", "", "", "BCUVO"}},
	{name: "grant a turn", act: "turn n2 granted", arrange: func(x *sit) {
		x.asks("n2", model.TurnPreparing, model.TurnRequest{})
		x.instance("n1", func(in *instance) { in.SyncOf = slices.DeleteFunc(in.SyncOf, isAddress("n2")) })
	},
		requests: []model.RequestKind{model.RequestTurn, model.RequestAdvanceTurn, model.RequestContinueHosts},
		refused:  [4]string{"BCUVOPWA", "BCUVOPW", "BUOPW", "BCUVO"}},
	{name: "remove a replica", primary: true, act: "stop n2", arrange: func(x *sit) { x.document(nodes(2)).member("n2", leaving) },
		requests: []model.RequestKind{model.RequestLeave},
		refused:  [4]string{"BCOPW", "BCOPW", "BOPW", ""}},
	{name: "fence for a switchover", primary: true, act: "fence n1", arrange: func(x *sit) { x.switching(nil).candidateChecked() },
		requests: []model.RequestKind{model.RequestSwitchover},
		refused:  [4]string{"PLXFA", "PLXF", "P", ""}},
	{name: "run a scheduled switchover", primary: true, act: "run-schedule n2", arrange: func(x *sit) {
		x.s.Scheduled = &model.ScheduledSwitchover{From: "n1", To: "n2", At: t0}
	}, requests: []model.RequestKind{model.RequestScheduleSwitchover},
		refused: [4]string{"PWLXFA", "PWLXF", "PW", ""}},
	{name: "switch over for an update", primary: true, act: "begin-switchover n2", arrange: func(x *sit) {
		x.runs("n2", "2").runs("n3", "2").beginUpdate("n1")
	}, refused: [4]string{"OPDLXFA", "OPDLXF", "OP", ""}},
	{name: "switch over for a restart", primary: true, act: "begin-switchover n2", arrange: func(x *sit) {
		x.requested(model.RequestRestartNode, 0, "n1")
	}, refused: [4]string{"OPDLXFA", "OPDLXF", "OP", ""}},
	{name: "switch over for a turn", primary: true, act: "begin-switchover n2", arrange: func(x *sit) {
		x.asks("n1", model.TurnPreparing, model.TurnRequest{}).did(model.OpPreflight, "n1", withVersion("1"))
	}, refused: [4]string{"OPDLXFA", "OPDLXF", "OP", ""}},
	{name: "switch over for a removal", primary: true, act: "begin-switchover n2", arrange: func(x *sit) { x.member("n1", leaving) },
		refused: [4]string{"OPLXFA", "PLXF", "P", ""}},
	{name: "switch over for a stopping agent", primary: true, act: "begin-switchover n2", arrange: func(x *sit) {
		x.document(mode(model.FailoverAutomatic)).lease(seconds(5), seconds(5), true).holdsLease(3, seconds(5)).
			member("n1", maintenance(time.Minute))
	}, requests: []model.RequestKind{model.RequestMaintain},
		refused: [4]string{"OPLFA", "PLF", "P", ""}},
	{name: "stop the cluster", act: "shutdown", arrange: func(x *sit) {
		x.document(func(d *model.Document) { d.Stopped = true })
		for id, m := range x.s.Members {
			x.did(model.OpCheckShutdown, string(id), func(st *step) { st.Service = m.Services[0].Slot })
		}
	}, refused: [4]string{"CUVPWD", "CUVPWD", "UPW", "CUV"}},
	{name: "stop for a major upgrade", primary: true, act: "major converting", arrange: func(x *sit) {
		prepared := majorIn(model.MajorPreparing, 3, model.StagePrepared, model.StagePrepared, model.StagePrepared)
		x.document(func(d *model.Document) { d.Generation, d.Database.Version = 2, "17.1" })
		x.s.Major, x.s.Rollout, x.s.Complete = prepared.s.Major, prepared.s.Rollout, prepared.s.Complete
		x.runs("n1", "15.1").runs("n2", "15.1").runs("n3", "15.1")
	}, refused: [4]string{"BCUVOPWD", "BCUVOPWD", "BUOPW", ""}},
	{name: "fence for a demotion", primary: true, act: "fence n1", arrange: func(x *sit) {
		x.standbyBlock(model.StandbyPolicy{Demote: true})
	}, refused: [4]string{"PWD", "PW", "PW", ""}},
	{name: "fence for a restore", primary: true, act: "fence-restore n1", arrange: func(x *sit) {
		x.s.Restore = &model.Restore{ID: 7, Phase: model.RestoreReady, Since: t0, Node: "n2", Slot: "db",
			Restored: &model.RestorePoint{Size: 1 << 30}}
	}, requests: []model.RequestKind{model.RequestRestore},
		refused: [4]string{"PS", "P", "P", ""}},
	{name: "undo a major upgrade", primary: true, act: "major undoing", arrange: func(x *sit) {
		x.s.Major = &model.MajorUpgrade{ID: 9, Phase: model.MajorChecking, Since: t0, Committed: t0, Source: "n1", Reserve: "n2",
			Nodes: map[model.NodeID]model.MajorStage{"n2": model.StageReserve}, Undo: &model.MajorUndo{Done: model.OpReserveCheck},
			Findings: map[model.NodeID]model.MajorFindings{"n1": {Size: 1 << 30}}}
	}, requests: []model.RequestKind{model.RequestUndoMajor},
		refused: [4]string{"OPWS", "OPW", "OPW", ""}},
	{name: "remove a data node", roles: true, act: "stop n2", arrange: func(x *sit) {
		x.member("n2", leaving)
	}, refused: [4]string{"", "", "", "BCO"}},
	{name: "destroy a replaced host", primary: true, act: "request-hosts n3", arrange: func(x *sit) {
		x.did(model.OpPromote, "n1", inEpoch(3, 55)).add("n4").did(model.OpClone, "n4", inEpoch(3, 50)).former("n4").
			lists("n1", "n2", "n3", "n4")
	}, refused: [4]string{"OPW", "OPW", "OPW", ""}},
	{name: "add a node group", roles: true, act: "add-group n5", arrange: func(x *sit) {
		for i := 2; i < 4; i++ {
			x.s.Topology.Services[i].Stage = model.StageJoining
		}
	}, refused: [4]string{"", "", "", "O"}},
}

// proceeds reports whether d contains the step or transition that act describes.
func proceeds(d model.Decision, act string) bool {
	return slices.ContainsFunc(d.Steps, func(st model.Step) bool { return fmt.Sprint(st.Op, " ", st.Node) == act }) ||
		slices.ContainsFunc(d.Transitions, func(m model.Transition) bool {
			return strings.Join(strings.Fields(fmt.Sprintln(m.Kind, m.Node, m.TurnPhase, m.Phase)), " ") == act
		})
}

func TestEveryActionUnderEveryHazardOnEveryEngine(t *testing.T) {
	t.Parallel()
	for _, action := range plannedActions {
		for i, engine := range testedEngines {
			hasRoles, refused, reasons := engine.name == "ndb", "", ""
			if action.primary && hasRoles || action.roles && !hasRoles {
				continue
			}
			for _, h := range hazards {
				if h.primary && hasRoles || h.optional && !engine.reports {
					continue
				}
				x := engine.build(t)
				action.arrange(x)
				h.apply(x.format(state.Format))
				d := plan.Next(x.s, x.v, t0)
				if len(d.Transitions) == 1 && d.Transitions[0].Kind == model.TransitionSyncReplicas { // it records the new settings
					x.apply(t, state.Command{At: t0, Transitions: d.Transitions})
					d = plan.Next(x.s, x.v, t0)
				}
				if !proceeds(d, action.act) {
					refused += h.letter
					if !strings.Contains(action.refused[i], h.letter) {
						reasons += fmt.Sprintf("\n  %s: %s: %s", h.letter, acts(d), waits(d))
					}
				}
			}
			if refused != action.refused[i] {
				t.Errorf("%s, %s: refused under %q, want %q%s", action.name, engine.name, refused, action.refused[i], reasons)
			}
		}
	}
}

// exempt lists the steps, transitions and requests that the table has no row for, by the reason.
var exempt = map[string]string{
	"it takes nothing away": `Op: initialise follow sync checkpoint undrain verify preflight stage start admit vote
		check-shutdown host-check backup-prepare backup-create backup-verify restore-copy major-rehearse major-prepare
		add-package major-analyze reserve-follow reserve-check reserve-export
		TransitionKind: end-node-request drop-schedule begin-bootstrap place-restore end-passage part supersede carry-agents
		history end-hold forget-request raise-format keys end-turn halt-hosts end-pass standby-seeded expire-promotion way-back retire-host slots
		unreplicated replicate-by-default resume-poolers default-tls no-default-tls role-defaults temporary
		RequestKind: cancel-reinit cancel-restart cancel-switchover backup full-backup verify-backup list-backups
		cancel-restore end-turn cancel-turn abort-hosts pause adopt token use-token drop-token admit keys note add-ca certified
		rotate-ca confirm-ca cluster-key remote-call add-operator revoke-operator rotate-secret holds-secret
		rotate-cluster-key`,
	"it prepares or follows a step that has a row": `Op: drain switch configure rewind redistribute depart host-update host-reboot
		host-relocate TransitionKind: begin-passage begin-major topology want forget pause-poolers`,
	"it affects no database, and its rule waits for the other poolers": `Op: restart-pooler`,
	"it ends an outage or prevents split brain, and must not wait": `Op: promote unfence
		TransitionKind: back-switchover end-switchover begin-failover back-failover fenced primary lease sync-replicas manage-sync
		suspend end-suspension acknowledge-stop
		RequestKind: failover`,
	"it is part of a committed operation": `Op: shutdown restore-activate restore-discard major-fence major-halt major-convert
		major-relink major-revert major-activate major-reset major-clean reserve-import reserve-promote reserve-drop
		TransitionKind: commit-restore back-restore end-restore demote-cluster promote-cluster`,
	"the loss is its purpose, and its own rule or plan.Judge checks the rest": `Op: upkeep backup-expire
		RequestKind: reclaim-backups release-reserve release-host pause-management resume-management freeze unfreeze`,
	"it concerns only the Raft quorum": `Op: exit demote remove transfer`,
}

// A new kind of step, transition or request needs a row in plannedActions, or a reason in exempt.
func TestEveryKindOfActionIsJudged(t *testing.T) {
	t.Parallel()
	covered := map[string]bool{}
	for _, action := range plannedActions {
		name := strings.Fields(action.act)[0]
		covered["Op:"+name], covered["TransitionKind:"+name] = true, true
		for _, kind := range action.requests {
			covered["RequestKind:"+string(kind)] = true
		}
	}
	for _, list := range exempt {
		var of string
		for word := range strings.FieldsSeq(list) {
			if strings.HasSuffix(word, ":") {
				of = word
			} else {
				covered[of+word] = true
			}
		}
	}
	found := 0
	inspect(t, []string{"../../model"}, func(at token.Position, n ast.Node) {
		spec, ok := n.(*ast.ValueSpec)
		if !ok || spec.Type == nil || len(spec.Values) != 1 {
			return
		}
		of := types.ExprString(spec.Type)
		value, err := strconv.Unquote(types.ExprString(spec.Values[0]))
		if err == nil && (of == "Op" || of == "TransitionKind" || of == "RequestKind") {
			if found++; !covered[of+":"+value] {
				t.Errorf("%s: %s %q has neither a row in plannedActions nor a reason in exempt", at, of, value)
			}
		}
	})
	if found < 100 {
		t.Errorf("found %d constants in package model", found)
	}
}

// Admission judges a step by what it does, whichever rule has proposed it.
func TestStepsAreJudgedByTheirKind(t *testing.T) {
	t.Parallel()
	x := calm(3).switching(nil)
	c := facts.New(x.s, x.v, t0)
	for op, want := range map[model.Op]disruption.Kind{
		model.OpDrain: disruption.Stop, model.OpStop: disruption.Stop, model.OpClone: disruption.Wipe,
		model.OpRewind: disruption.Wipe, model.OpFence: disruption.Fence, model.OpAddGroup: disruption.Regroup,
		model.OpRedistribute: disruption.Regroup, model.OpRequestHosts: disruption.Destroy,
	} {
		if a, ok := disruption.OfStep(c, model.Step{Op: op, Node: "n1", Service: "db", Rule: "new"}); !ok || a.Kind != want {
			t.Errorf("%s is judged as %+v (%t), want kind %d", op, a, ok, want)
		}
	}
	if _, ok := disruption.OfStep(c, model.Step{Op: model.OpFence, Node: "n3", Service: "db"}); ok {
		t.Error("the fence of a stray primary can be refused")
	}
}

// Admission refuses the destruction of a needed host, whichever rule asks for it.
func TestNeededHostsAreNotDestroyed(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		x       *sit
		refused bool
	}{
		"a running member":      {calm(3), true},
		"a lost replica":        {withLostReplica(), false},
		"a lost primary":        {withLostPrimary(), true},
		"a removed old primary": {withLostPrimary().former("n3"), true},
	} {
		c := facts.New(tt.x.s, tt.x.v, t0)
		st := model.Step{Op: model.OpRequestHosts, Rule: "new", Args: model.Args{Lost: []string{"n3"}}}
		if gate := disruption.New(c).AdmitStep(st); gate.Open() == tt.refused {
			t.Errorf("%s: got %q, want refused = %t", name, gate.Reason, tt.refused)
		}
	}
}
