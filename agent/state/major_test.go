package state_test

import (
	"maps"
	"slices"
	"testing"
	"time"

	"ferryman"
)

func enter(phase ferryman.MajorPhase, reserve ferryman.NodeID) command {
	return moves(change{Kind: ferryman.MoveMajor, Phase: phase, Node: reserve, Reason: "a reason"})
}

var undoAlone = moves(change{Kind: ferryman.MoveMajor, Phase: ferryman.MajorUndoing, Lost: true})

func majorStep(s ferryman.State, op ferryman.Op, name string) command {
	st := with(step(op, name), ferryman.Args{Epoch: s.Primary.Epoch, Kill: op == ferryman.OpFence})
	if st.Rule = ferryman.RuleMajor; st.Service == "" {
		st.Args.Major = &ferryman.MajorArgs{Upgrade: s.Major.ID}
	}
	if !op.RunsBesideService() {
		st.Service = "db"
	}
	return steps(st)
}

// ran runs op on each of the nodes, with the given findings.
func ran(t *testing.T, s ferryman.State, op ferryman.Op, found ferryman.MajorFindings, names ...string) ferryman.State {
	t.Helper()
	for _, name := range names {
		s = ended(t, apply(t, s, majorStep(s, op, name)), ferryman.Result{History: string(op), Position: 7, Major: &found})
	}
	return s
}

func republished(s ferryman.State, edit func(*ferryman.Document)) command {
	d := s.Accepted.Document
	d.Generation++
	edit(&d)
	return accept(d)
}

// majorSituations returns a cluster at each point of an upgrade from 15.1 to 17.1 whose reserve is
// n3.
func majorSituations(t *testing.T) map[string]ferryman.State {
	const db = ferryman.PartDatabase
	agentsDone := moves(part(ferryman.PartAgents, ferryman.PartComplete))
	m := map[string]ferryman.State{
		"idle": apply(t, enforced(t), accept(document(8, "15.1")), agentsDone, moves(part(db, ferryman.PartComplete))),
	}
	next := func(name, from string, c ...command) { m[name] = apply(t, m[from], c...) }
	run := func(name, from string, op ferryman.Op, names ...string) {
		m[name] = ran(t, m[from], op, ferryman.MajorFindings{}, names...)
	}
	next("published", "idle", accept(document(9, "17.1")), agentsDone)
	next("rehearsing", "published", moves(change{Kind: ferryman.MoveBeginMajor}))
	next("rehearsed", "rehearsing", enter(ferryman.MajorRehearsed, "id-n3"))
	next("approved", "rehearsed", ask(ferryman.RequestContinue, nil))
	next("preparing", "approved", enter(ferryman.MajorPreparing, "id-n3"))
	run("prepared", "preparing", ferryman.OpMajorPrepare, "n1", "n2", "n3")
	next("cancelled", "prepared", ask(ferryman.RequestAbort, nil))
	next("converting", "prepared", enter(ferryman.MajorConverting, ""))
	run("fenced", "converting", ferryman.OpMajorFence, "n1")
	run("converted", "fenced", ferryman.OpMajorConvert, "n1")
	run("halted", "converted", ferryman.OpMajorHalt, "n2", "n3")
	run("relinked", "halted", ferryman.OpMajorRelink, "n2")
	next("failed", "relinked", enter(ferryman.MajorFailed, ""))
	next("committed", "relinked", enter(ferryman.MajorFinishing, ""))
	run("activated", "committed", ferryman.OpMajorActivate, "n1", "n2")
	run("following", "activated", ferryman.OpReserveFollow, "n3")
	run("analyzed", "following", ferryman.OpMajorAnalyze, "n1")
	next("reversible", "analyzed", enter(ferryman.MajorReversible, ""), moves(part(db, ferryman.PartComplete)))
	next("released", "reversible", ask(ferryman.RequestReleaseReserve, nil))
	next("checking", "reversible", ask(ferryman.RequestUndoMajor, nil))
	next("consenting", "reversible", ask(ferryman.RequestUndoMajor, func(r *request) { r.AcceptLoss = true }))
	next("alone", "consenting", undoAlone)
	run("checked", "checking", ferryman.OpReserveCheck, "n3")
	next("undoing", "checked", enter(ferryman.MajorUndoing, ""))
	run("undo-fenced", "undoing", ferryman.OpMajorFence, "n1")
	run("exported", "undo-fenced", ferryman.OpReserveExport, "n1")
	run("imported", "exported", ferryman.OpReserveImport, "n3")
	next("undone", "imported", enter(ferryman.MajorUndone, ""))
	run("returned", "undone", ferryman.OpReservePromote, "n3")
	next("promoting", "returned", steps(with(step(ferryman.OpPromote, "n3"), ferryman.Args{Epoch: m["returned"].Primary.Epoch})))
	return m
}

func TestMajorUpgradeRefusals(t *testing.T) {
	t.Parallel()
	m := majorSituations(t)
	old := m["published"]
	old.Format = ferryman.FormatControls
	begin := moves(change{Kind: ferryman.MoveBeginMajor})
	commit, undo := enter(ferryman.MajorFinishing, ""), ask(ferryman.RequestUndoMajor, nil)
	lacking := ferryman.MajorFindings{Losses: []string{"a table"}}
	risky := ran(t, ran(t, m["preparing"], ferryman.OpMajorPrepare, ferryman.MajorFindings{}, "n2", "n3"),
		ferryman.OpMajorPrepare, ferryman.MajorFindings{Risks: []string{"a standby"}}, "n1")
	neverServed := apply(t, ran(t, m["committed"], ferryman.OpReserveFollow, ferryman.MajorFindings{}, "n3"), undo)
	barred := apply(t, m["reversible"], republished(m["reversible"], func(d *ferryman.Document) {
		d.NodeSettings = map[string]ferryman.NodeSettings{"n3": {NeverPromote: true}}
	}))
	demote := func(s ferryman.State) command {
		return republished(s, func(d *ferryman.Document) { d.Standby = &ferryman.StandbyPolicy{Demote: true} })
	}
	stepRow := func(in string, op ferryman.Op, node, want string) row {
		return row{string(op) + " on " + node + " when " + in, m[in], majorStep(m[in], op, node), want}
	}
	const undue, held = "does not need this operation", "in charge of the node's database"
	try(t, []row{
		{"begin in format 3", old, begin, "older agent"},
		{"begin without a rollout", m["idle"], begin, "no rollout of a higher major version"},
		{"begin twice", m["rehearsing"], begin, "a major upgrade is in progress"},
		{"begin before the last attempt is taken back", apply(t, m["failed"], ask(ferryman.RequestContinue, nil)), begin, "has not ended on all nodes"},
		{"approve during the rehearsal", m["rehearsing"], ask(ferryman.RequestContinue, nil), "has not finished"},
		{"approve twice", m["approved"], ask(ferryman.RequestContinue, nil), "already been approved"},
		{"prepare without approval", m["rehearsed"], enter(ferryman.MajorPreparing, ""), "not been approved"},
		{"the primary as the reserve", m["approved"], enter(ferryman.MajorPreparing, "id-n1"), "two nodes"},
		{"fence before all are prepared", m["preparing"], enter(ferryman.MajorConverting, ""), "not all nodes are prepared"},
		{"fence after a new risk", risky, enter(ferryman.MajorConverting, ""), "not all nodes are prepared"},
		{"fence during a failover", apply(t, m["prepared"], moves(beginFailover)), enter(ferryman.MajorConverting, ""), "a failover"},
		{"fence while frozen", apply(t, m["prepared"], ask(ferryman.RequestFreeze, nil)), enter(ferryman.MajorConverting, ""), "frozen"},
		{"commit before the conversion", m["fenced"], commit, "have not been converted"},
		{"commit before the reserve has stopped", m["converted"], commit, "has not stopped"},
		{"commit without a replica", m["halted"], commit, "no replica has"},
		{"commit while frozen", apply(t, m["relinked"], ask(ferryman.RequestFreeze, nil)), commit, ""},
		{"fail after the commit", m["committed"], enter(ferryman.MajorFailed, ""), "in phase finishing"},
		{"abort in the downtime", m["relinked"], ask(ferryman.RequestAbort, nil), ""},
		{"abort after the commit", m["following"], ask(ferryman.RequestAbort, nil), "`ferryman rollout undo --major` returns"},
		{"complete without statistics", m["following"], enter(ferryman.MajorReversible, ""), "in phase finishing"},

		{"pause in the downtime", m["fenced"], ask(ferryman.RequestUnmanage, nil), "a major upgrade is in progress"},
		{"failover in the downtime", m["fenced"], moves(beginFailover), "a major upgrade is in progress"},
		{"failover after a failure", m["failed"], moves(beginFailover), ""},
		{"failover after the commit", m["committed"], moves(beginFailover), ""},
		{"demotion in the downtime", m["fenced"], demote(m["fenced"]), "cannot become a standby"},
		{"demotion with a reserve", m["reversible"], demote(m["reversible"]), "cannot become a standby"},
		{"switchover to the reserve", m["reversible"], askNode(ferryman.RequestSwitchover, "n3"), "is the reserve"},
		{"failover to the reserve", m["reversible"], askNode(ferryman.RequestFailover, "n3"), "is the reserve"},
		{"scheduled switchover to the reserve", m["reversible"], ask(ferryman.RequestScheduleSwitchover,
			func(r *request) { r.Node, r.At = "n3", t0.Add(2*time.Hour) }), "is the reserve"},
		{"restart of the reserve", m["reversible"], askNode(ferryman.RequestRestartNode, "n3"), "release-reserve"},
		{"restore with a reserve", m["reversible"], ask(ferryman.RequestRestore, nil), "release-reserve"},
		{"reinit before the reset", m["released"], askNode(ferryman.RequestReinit, "n3"), "has yet to deal with"},
		{"start before the revert", m["failed"], steps(step(ferryman.OpStart, "n2")), held},
		{"start of a server that was never stopped", m["cancelled"], steps(step(ferryman.OpStart, "n2")), ""},
		{"start before the activation", m["committed"], steps(step(ferryman.OpStart, "n2")), held},
		{"start after it", m["activated"], steps(step(ferryman.OpStart, "n2")), ""},

		stepRow("prepared", ferryman.OpMajorFence, "n1", undue),
		stepRow("converting", ferryman.OpMajorFence, "n2", undue),
		stepRow("converting", ferryman.OpMajorHalt, "n2", undue),
		stepRow("converting", ferryman.OpMajorConvert, "n1", undue),
		stepRow("halted", ferryman.OpMajorRelink, "n3", undue),
		stepRow("relinked", ferryman.OpMajorActivate, "n1", undue),
		stepRow("failed", ferryman.OpMajorActivate, "n1", undue),
		stepRow("committed", ferryman.OpMajorRevert, "n1", undue),
		stepRow("reversible", ferryman.OpMajorReset, "n3", undue),
		stepRow("reversible", ferryman.OpReserveDrop, "n1", undue),
		stepRow("reversible", ferryman.OpFence, "n1", undue),
		stepRow("reversible", ferryman.OpStart, "n2", undue),
		stepRow("reversible", ferryman.OpStart, "n3", ""),
		stepRow("undo-fenced", ferryman.OpReserveImport, "n3", undue),
		stepRow("imported", ferryman.OpReservePromote, "n3", undue),
		stepRow("alone", ferryman.OpReserveImport, "n3", undue),
		stepRow("alone", ferryman.OpFence, "n1", ""),

		{"undo before the commit", m["rehearsed"], undo, "a major upgrade is in progress"},
		{"undo after the release", m["released"], undo, "no major upgrade has a reserve"},
		{"undo to a node that is never promoted", barred, undo, "neverPromote"},
		{"undo without a check", m["checking"], enter(ferryman.MajorUndoing, ""), "has not shown"},
		{"undo with a loss", ran(t, m["checking"], ferryman.OpReserveCheck, lacking, "n3"), enter(ferryman.MajorUndoing, ""), "has not shown"},
		{"undo with an accepted loss", ran(t, m["consenting"], ferryman.OpReserveCheck, lacking, "n3"), enter(ferryman.MajorUndoing, ""), ""},
		{"undo alone without consent", m["checked"], undoAlone, "may not have reached"},
		{"undo alone before the new version could start", neverServed, undoAlone, ""},
		{"commit of an undo before the import", m["exported"], enter(ferryman.MajorUndone, ""), "has not shown"},
		{"commit of an undo with a late loss", ran(t, m["exported"], ferryman.OpReserveImport, lacking, "n3"), enter(ferryman.MajorUndone, ""), "has not shown"},
		{"release during an undo", m["undoing"], ask(ferryman.RequestReleaseReserve, nil), "is being undone"},
		{"take an undo back", m["returned"], commit, ""},
		{"take it back after a promotion", m["promoting"], commit, "may have accepted writes"},
		{"take it back after a pause", apply(t, m["returned"], ask(ferryman.RequestUnmanage, nil), ask(ferryman.RequestManage, nil)), commit, "may have accepted writes"},
	})
}

func TestMajorUpgradeEffects(t *testing.T) {
	t.Parallel()
	m := majorSituations(t)
	type stages = map[ferryman.NodeID]ferryman.MajorStage
	all := func(n1, n2, n3 ferryman.MajorStage) stages {
		nodes := stages{"id-n1": n1, "id-n2": n2, "id-n3": n3}
		maps.DeleteFunc(nodes, func(_ ferryman.NodeID, stage ferryman.MajorStage) bool { return stage == "" })
		return nodes
	}
	const reverting, upgraded, obsolete = ferryman.StageReverting, ferryman.StageUpgraded, ferryman.StageObsolete
	newer := func(s ferryman.State) command { return republished(s, func(*ferryman.Document) {}) }
	pause := ask(ferryman.RequestUnmanage, nil)
	late := ran(t, m["committed"], ferryman.OpMajorActivate, ferryman.MajorFindings{}, "n1")
	authoritative := ask(ferryman.RequestManage, func(r *request) { r.Node, r.Resume.Authoritative = "n1", true })
	for name, tt := range map[string]struct {
		s       ferryman.State
		phase   ferryman.MajorPhase
		nodes   stages
		version string
		primary ferryman.NodeID
	}{
		"a new desired state cancels a preparation": {apply(t, m["prepared"], newer(m["prepared"])), ferryman.MajorFailed, all(reverting, reverting, reverting), "15.1", "id-n1"},
		"but not the downtime":                      {apply(t, m["relinked"], newer(m["relinked"]), enter(ferryman.MajorFinishing, "")), ferryman.MajorFinishing, m["committed"].Major.Nodes, "17.1", "id-n1"},
		"a pause takes a preparation back":          {apply(t, m["prepared"], pause), ferryman.MajorRehearsed, all(reverting, reverting, reverting), "15.1", "id-n1"},
		"and withdraws an undo":                     {apply(t, m["checked"], pause), ferryman.MajorFinishing, m["reversible"].Major.Nodes, "17.1", "id-n1"},
		"authoritative data void a late replica's":  {apply(t, late, pause, authoritative), ferryman.MajorFinishing, all(upgraded, obsolete, ferryman.StageHalted), "17.1", "id-n1"},
		"a leaving reserve ends an undo":            {apply(t, m["exported"], askNode(ferryman.RequestLeave, "n3")), ferryman.MajorFinishing, all(reverting, upgraded, obsolete), "17.1", "id-n1"},
		"an undo replaces all other data":           {m["undone"], ferryman.MajorUndone, all(obsolete, obsolete, ferryman.StageReturning), "15.1", "id-n3"},
		"and so does taking it back":                {apply(t, m["undone"], enter(ferryman.MajorFinishing, "")), ferryman.MajorFinishing, all(reverting, obsolete, obsolete), "17.1", "id-n1"},
	} {
		got, version := tt.s.Major, tt.s.Complete[ferryman.PartDatabase].Target.Version
		if got.Phase != tt.phase || !maps.Equal(got.Nodes, tt.nodes) || version != tt.version || tt.s.Primary.Node != tt.primary {
			t.Errorf("%s: got %s, %v, version %s, primary %s", name, got.Phase, got.Nodes, version, tt.s.Primary.Node)
		}
		if _, quarantined := tt.s.Quarantined[release("17.1").Digest()]; quarantined != (tt.phase == ferryman.MajorUndone) {
			t.Errorf("%s: quarantined releases are %v", name, tt.s.Quarantined)
		}
	}
	for situation, want := range map[string][]ferryman.NodeID{
		"failed": {"id-n2", "id-n3"}, "committed": nil, "reversible": {"id-n2"}, "released": {"id-n2"}, "undone": nil,
	} {
		if got := m[situation].Holders(); !slices.Equal(got, want) {
			t.Errorf("%s: a failover counts on %v, want %v", situation, got, want)
		}
	}
}

func TestApprovalInAdvance(t *testing.T) {
	t.Parallel()
	published := majorSituations(t)["published"]
	for name, tt := range map[string]struct {
		approve int
		risks   []string
		want    bool
	}{
		"for this version":    {17, nil, true},
		"for another version": {16, nil, false},
		"with a risk":         {17, []string{"a standby"}, false},
	} {
		s := apply(t, published, republished(published, func(d *ferryman.Document) {
			d.Rollout.MajorUpgrade.Approve = tt.approve
			d.Backups = &ferryman.BackupPolicy{Repository: ferryman.Repository{Path: "/a"}}
		}), moves(change{Kind: ferryman.MoveBeginMajor}))
		s = ran(t, s, ferryman.OpMajorRehearse, ferryman.MajorFindings{Risks: tt.risks}, "n1")
		s = apply(t, s, enter(ferryman.MajorRehearsed, ""))
		if approved, backup := !s.Major.Approved.IsZero(), s.Backups.Create.Requested > 0; approved != tt.want || backup != tt.want {
			t.Errorf("%s: approved is %t, and a backup is requested: %t", name, approved, backup)
		}
	}
}
