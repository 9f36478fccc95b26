package state_test

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"ferryman"
	"ferryman/agent/state"
)

var recordPairs = flag.Bool("record-pairs", false,
	"rewrite testdata/pairs-3.txt; use only in a checkout of the release that introduced format 3")

func askNode(kind ferryman.RequestKind, name string) command {
	return ask(kind, func(r *request) { r.Node = name })
}

// situations returns a cluster of the given format in each phase of each operation.
func situations(t *testing.T, format uint32) map[string]ferryman.State {
	const db = ferryman.PartDatabase
	start := func(s ferryman.State) ferryman.State {
		s.Format = format
		return s
	}
	edit := func(s ferryman.State, f func(*ferryman.Document)) ferryman.State {
		d := s.Accepted.Document
		d.Generation++
		f(&d)
		return apply(t, s, accept(d), moves(part(ferryman.PartAgents, ferryman.PartComplete)))
	}
	update := func(s ferryman.State) ferryman.State { return apply(t, s, moves(begin(s, "n3", db))) }
	backups := ferryman.BackupPolicy{Repository: ferryman.Repository{Path: "/a"}}
	idle := edit(start(enforced(t)), func(d *ferryman.Document) { d.Backups = &backups })
	idle = succeeded(t, apply(t, idle, moves(part(db, ferryman.PartComplete))), ferryman.OpBackupVerify)

	m := map[string]ferryman.State{"idle": idle}
	next := func(name, from string, c ...command) { m[name] = apply(t, m[from], c...) }
	m["new"] = apply(t, start(bootstrapped(t)), accept(document(1, "1")))
	m["first-update"] = update(m["new"])
	m["bootstrap-pending"] = edit(m["new"], func(d *ferryman.Document) {
		d.Backups = &ferryman.BackupPolicy{Repository: backups.Repository, Bootstrap: &ferryman.BackupBootstrap{}}
	})
	next("bootstrap", "bootstrap-pending", moves(change{Kind: ferryman.MoveBeginBootstrap}))
	next("switchover", "idle", askNode(ferryman.RequestSwitchover, "n2"))
	next("switchover-aborted", "switchover", moves(change{Kind: ferryman.MoveBackSwitchover, Reason: "a reason"}))
	m["switchover-committed"] = apply(t, start(verifiedSwitchover(t)), moves(commit))
	next("scheduled", "idle", ask(ferryman.RequestScheduleSwitchover, func(r *request) { r.At = t0.Add(time.Hour) }))
	next("failover", "idle", moves(beginFailover))
	next("restart", "idle", askNode(ferryman.RequestRestartNode, "n3"))
	next("leave", "idle", askNode(ferryman.RequestLeave, "n3"))
	next("backup", "idle", backupStep(idle, ferryman.OpBackupCreate, "n2", ""))

	next("restore-preparing", "idle", ask(ferryman.RequestRestore, nil))
	next("restore-copying", "restore-preparing", moves(change{Kind: ferryman.MovePlaceRestore, Node: "id-n2", Slot: "db"}))
	m["restore-ready"] = succeeded(t, m["restore-copying"], ferryman.OpRestoreCopy)
	next("restore+switchover", "restore-ready", askNode(ferryman.RequestSwitchover, "n2"))
	next("restore-fencing", "restore-ready", moves(change{Kind: ferryman.MoveFenceRestore}), steps(kill))
	m["restore-fencing"] = ended(t, m["restore-fencing"], ferryman.Result{})
	next("restore+failover", "restore-fencing", moves(beginFailover))
	next("restore-activating", "restore-fencing", moves(change{Kind: ferryman.MoveCommitRestore}))
	m["restore-starting"] = succeeded(t, m["restore-activating"], ferryman.OpRestoreActivate)
	loading := m["restore-activating"]
	loading.Primary, loading.Superseded, loading.Topology = ferryman.Primary{}, nil, &ferryman.Topology{}
	m["restore-loading"] = loading

	m["demotion"] = edit(idle, func(d *ferryman.Document) { d.Standby = &ferryman.StandbyPolicy{Demote: true} })
	next("demotion-fencing", "demotion", standbyStep(ferryman.OpFence, "n1", ferryman.Args{Epoch: 1}))
	next("demotion+failover", "demotion", moves(beginFailover))
	next("demotion+restore", "demotion-fencing", ask(ferryman.RequestRestore, nil))
	next("standby", "demotion-fencing", finishing(m["demotion-fencing"], finalPlace, demotion))

	m["rollout"] = edit(idle, func(d *ferryman.Document) { d.Database.Version, d.Releases = "2", document(0, "2").Releases })
	next("rollout-complete", "rollout", moves(part(db, ferryman.PartComplete)))
	m["update"] = update(m["rollout"])
	next("update-halted", "update", moves(part(db, ferryman.PartHalted)))
	next("rollback", "update", moves(part(db, ferryman.PartReverting)))
	next("rollback-halted", "rollback", moves(part(db, ferryman.PartHalted)))
	s := ended(t, apply(t, m["rollout"], steps(step(ferryman.OpPreflight, "n1"))), ferryman.Result{NoReturn: true})
	s = apply(t, s, steps(with(step(ferryman.OpStart, "n1"), ferryman.Args{Version: "2"})))
	m["update-irreversible"] = update(ended(t, s, ferryman.Result{}))
	s = apply(t, idle, accept(document(9, "1")))
	m["agent-update"] = apply(t, s, moves(begin(s, "n3", ferryman.PartAgents)))
	return m
}

// operatorCommands returns the requests that operators can make, by their command lines.
func operatorCommands() map[string]command {
	return map[string]command{
		"pause":                      ask(ferryman.RequestUnmanage, nil),
		"resume":                     ask(ferryman.RequestManage, nil),
		"freeze":                     ask(ferryman.RequestFreeze, nil),
		"unfreeze":                   ask(ferryman.RequestUnfreeze, nil),
		"rollout resume":             ask(ferryman.RequestResume, nil),
		"rollout continue":           ask(ferryman.RequestContinue, nil),
		"rollout abort":              ask(ferryman.RequestAbort, nil),
		"rollout undo":               ask(ferryman.RequestUndo, nil),
		"rollout lift demodb/2":      ask(ferryman.RequestLift, func(r *request) { r.Release = "demodb/2" }),
		"switchover":                 askNode(ferryman.RequestSwitchover, "n2"),
		"switchover n3":              askNode(ferryman.RequestSwitchover, "n3"),
		"switchover --at":            ask(ferryman.RequestScheduleSwitchover, func(r *request) { r.At = t0.AddDate(0, 0, 1) }),
		"switchover --cancel":        ask(ferryman.RequestCancelSwitchover, nil),
		"failover":                   ask(ferryman.RequestFailover, nil),
		"failover --primary-is-dead": ask(ferryman.RequestFailover, func(r *request) { r.Dead = true }),
		"restart":                    ask(ferryman.RequestRestart, nil),
		"restart n3":                 askNode(ferryman.RequestRestartNode, "n3"),
		"restart n3 --cancel":        askNode(ferryman.RequestCancelRestart, "n3"),
		"reinit n1":                  askNode(ferryman.RequestReinit, "n1"),
		"reinit n3":                  askNode(ferryman.RequestReinit, "n3"),
		"leave n3":                   askNode(ferryman.RequestLeave, "n3"),
		"leave n1 --revoke":          ask(ferryman.RequestLeave, func(r *request) { r.Node, r.Revoke = "n1", true }),
		"adopt n1":                   askNode(ferryman.RequestAdopt, "n1"),
		"backups create":             ask(ferryman.RequestBackup, nil),
		"backups verify":             ask(ferryman.RequestVerifyBackup, nil),
		"restore":                    ask(ferryman.RequestRestore, nil),
		"restore --cancel":           ask(ferryman.RequestCancelRestore, nil),
	}
}

// allCommands adds desired states, and the transitions and steps that a leader could propose in s.
func allCommands(s ferryman.State) map[string]command {
	m, p := operatorCommands(), s.Primary
	m["new repository"] = withBackups(s, "/b")
	m["move demote-cluster"] = finishing(s, finalPlace, demotion)
	for _, move := range []change{
		beginFailover, leased(9*second, 9*second, p.Lease != nil), begin(s, "n2", ferryman.PartDatabase),
		{Kind: ferryman.MoveBeginSwitchover, Node: "id-n3"}, {Kind: ferryman.MoveRunSchedule, Node: "id-n3"},
		{Kind: ferryman.MoveSyncReplicas, Node: p.Node, Epoch: p.Epoch},
		{Kind: ferryman.MoveHistory, Node: p.Node, Epoch: p.Epoch, History: "h9"},
		{Kind: ferryman.MoveBeginBootstrap}, {Kind: ferryman.MoveFenceRestore}, {Kind: ferryman.MoveCommitRestore},
		{Kind: ferryman.MoveTopology, Topology: &ferryman.Topology{Generation: 1}},
	} {
		m["move "+string(move.Kind)] = moves(move)
	}
	add := func(rule ferryman.Rule, node string, ops ...ferryman.Op) {
		for _, op := range ops {
			st := with(step(op, node), ferryman.Args{Epoch: p.Epoch, Kill: true})
			if st.Rule = rule; node == "primary" {
				st.Node = p.Node
			}
			if op == ferryman.OpUpkeep {
				st.Service, st.Args.Upkeep = "", &ferryman.Upkeep{Service: "db"}
			}
			m[fmt.Sprintf("step %s on %s for %s", op, node, rule)] = steps(st)
		}
	}
	add(ferryman.RulePrimary, "primary", ferryman.OpPromote, ferryman.OpUnfence, ferryman.OpFence, ferryman.OpStart)
	add(ferryman.RuleStandby, "primary", ferryman.OpFence)
	add(ferryman.RuleRepair, "n3", ferryman.OpStart, ferryman.OpClone, ferryman.OpFollow, ferryman.OpRewind)
	add(ferryman.RuleRestore, "n3", ferryman.OpStop)
	add(ferryman.RuleUpgrade, "n3", ferryman.OpStop)
	add(ferryman.RuleUpkeep, "n3", ferryman.OpUpkeep)
	if s.Backups != nil {
		for _, op := range []ferryman.Op{ferryman.OpBackupPrepare, ferryman.OpBackupCreate, ferryman.OpBackupExpire,
			ferryman.OpRestoreCopy, ferryman.OpRestoreActivate, ferryman.OpRestoreDiscard} {
			m["step "+string(op)] = backupStep(s, op, "n2", "b1")
		}
	}
	return m
}

// A variant is a state at a time.
type variant struct {
	ferryman.State
	at time.Time
}

func (v variant) apply(c command) (variant, []ferryman.Event, error) {
	c.At = v.at
	s, events, err := state.Apply(v.State, c)
	return variant{s, v.at}, events, err
}

// variants returns s at once, after an hour, and then under each of the three holds.
func variants(t *testing.T, s ferryman.State) []variant {
	late := variant{s, t0.Add(time.Hour)}
	all := []variant{{s, t0.Add(time.Duration(s.LastEvent) * time.Second)}, late}
	for _, hold := range []ferryman.RequestKind{ferryman.RequestPause, ferryman.RequestFreeze, ferryman.RequestUnmanage} {
		held, _, err := late.apply(ask(hold, nil))
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, held)
	}
	return all
}

// Agents of different releases apply the same log, so they must agree on every pair of operations.
func TestPairsOfOperationsInFormat3(t *testing.T) {
	t.Parallel()
	const path = "testdata/pairs-3.txt"
	lines := []string{
		"# The number of events that a command emits, or - if it is refused: at once, after an hour,",
		"# with rollouts paused, frozen, and paused. The situations with that result follow.",
	}
	results := map[string][]string{}
	for situation, s := range situations(t, ferryman.FormatControls) {
		all := variants(t, s)
		for name, c := range allCommands(s) {
			result := name + ": "
			for _, v := range all {
				if _, events, err := v.apply(c); err != nil {
					result += "-"
				} else {
					result += strconv.Itoa(len(events))
				}
			}
			results[result] = append(results[result], situation)
		}
	}
	for _, result := range slices.Sorted(maps.Keys(results)) {
		slices.Sort(results[result])
		lines = append(lines, result+" "+strings.Join(results[result], " "))
	}
	if *recordPairs {
		if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	want := strings.Split(strings.TrimSpace(string(raw)), "\n")
	if len(lines) != len(want) {
		t.Errorf("got %d lines, want %d", len(lines), len(want))
	}
	for _, line := range lines {
		if !slices.Contains(want, line) {
			t.Errorf("%s does not have: %s", path, line)
		}
	}
}
