package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/identity"
	"ferryman/model"
)

func TestExitCode(t *testing.T) {
	t.Parallel()
	tests := []struct {
		err  error
		want int
	}{
		{errors.New("disk full"), exitFailed},
		{fmt.Errorf("resume: %w: nothing is paused", model.ErrRefused), exitRefused},
		{fmt.Errorf("x: %w", model.ErrConflict), exitRefused},
		{fmt.Errorf("x: %w", model.ErrNotLeader), exitUnreachable},
		{fmt.Errorf("x: %w", context.DeadlineExceeded), exitUnreachable},
		{config.Problems{{Text: "x"}}, exitUsage},
		{fmt.Errorf("x: %w", model.ErrInvalid), exitUsage},
	}
	for _, test := range tests {
		if got := exitCode(test.err); got != test.want {
			t.Errorf("%v: got %d, want %d", test.err, got, test.want)
		}
	}
}

// TestExitStatusesAreExplained holds the table and the codes together.
func TestExitStatusesAreExplained(t *testing.T) {
	t.Parallel()
	topic := exitCodesTopic().Long
	for _, code := range []int{exitOK, exitFailed, exitUsage, exitUnreachable, exitRefused, exitRestart, exitStay} {
		if !strings.Contains(topic, fmt.Sprintf("\n  %2d  ", code)) {
			t.Errorf("%d is not explained in\n%s", code, topic)
		}
	}
}

func TestWatchedRollout(t *testing.T) {
	t.Parallel()
	at := time.Date(2026, 5, 4, 3, 2, 1, 0, time.UTC)
	rollout := func(generation uint64, status model.PartStatus) *model.Rollout {
		r := &model.Rollout{Generation: generation, Opened: at.Add(time.Duration(generation) * time.Hour),
			Parts: map[model.Part]model.PartProgress{model.PartAgents: {Status: model.PartComplete}, model.PartDatabase: {Status: status, Reason: "because"}}}
		if status.Done() {
			r.Ended = r.Opened.Add(time.Minute)
		}
		return r
	}
	state := func(now *model.Rollout, history ...*model.Rollout) model.State {
		s := model.State{Rollout: now}
		for _, h := range history {
			s.Past = append(s.Past, *h)
		}
		return s
	}
	about := func(s model.State, generation uint64) model.State {
		s.Accepted = &model.Accepted{Document: model.Document{Generation: generation}}
		return s
	}
	const open, complete, reverted, reverting, halted, superseded = model.PartOpen, model.PartComplete, model.PartReverted, model.PartReverting, model.PartHalted, model.PartSuperseded
	tests := []struct {
		name string
		seen []model.State
		over int    // which of seen ends the watch; len(seen) if none
		want string // of the error
	}{
		{"none yet", []model.State{state(nil)}, 1, ""},
		{"complete before", []model.State{state(rollout(1, complete))}, 0, ""},
		{"reverted before", []model.State{state(rollout(1, reverted))}, 0, "database rolled back: because"},
		{"becomes complete", []model.State{state(rollout(1, open)), state(rollout(1, complete))}, 1, ""},
		{"goes back", []model.State{state(rollout(1, open)), state(rollout(1, reverting)), state(rollout(1, reverted))}, 2, "generation 1 is not complete: database rolled back"},
		{"stands still", []model.State{state(rollout(1, open)), state(rollout(1, halted))}, 1, "`ferryman rollout continue`"},
		{"superseded", []model.State{state(rollout(1, open)), state(rollout(2, open), rollout(1, superseded))}, 1, "generation 1 is not complete: database superseded"},
		{"complete, and another begins", []model.State{state(rollout(1, open)), state(rollout(2, open), rollout(1, complete))}, 1, ""},
		{"forgotten", []model.State{state(rollout(1, open)), state(rollout(9, open))}, 1, "superseded"},
		{"the next is about to begin", []model.State{about(state(rollout(1, complete)), 2), about(state(rollout(2, open), rollout(1, complete)), 2), about(state(rollout(2, complete)), 2)}, 2, ""},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			var w watchedRollout
			for i, s := range test.seen {
				over, err := w.done(model.Report{State: s})
				if over != (i == test.over) {
					t.Fatalf("report %d: over is %v (%v)", i, over, err)
				}
				if !over {
					continue
				}
				if test.want == "" && err != nil || test.want != "" && (err == nil || !strings.Contains(err.Error(), test.want)) {
					t.Errorf("got error %v, want %q", err, test.want)
				}
				return
			}
		})
	}
}

func TestWhatALeaveCosts(t *testing.T) {
	t.Parallel()
	of := func(nodes int, mode model.FailoverMode, leaving ...string) (r model.Report) {
		r.State.Members = map[model.NodeID]model.Member{}
		for i := range nodes {
			name := fmt.Sprintf("n%d", i+1)
			m := model.Member{ID: model.NodeID("id-" + name), Name: name, Want: model.WantActive}
			if slices.Contains(leaving, name) {
				m.Want = model.WantLeaving
			}
			r.State.Members[m.ID] = m
		}
		r.State.Accepted = &model.Accepted{Document: model.Document{Generation: 1, Nodes: 3, Database: model.Database{Failover: model.FailoverPolicy{Mode: mode}}}}
		return r
	}
	away := func(r model.Report, names ...string) model.Report {
		r.View.Raft, r.View.Nodes = map[model.NodeID]model.Suffrage{}, map[model.NodeID]model.NodeView{}
		for id, m := range r.State.Members {
			r.View.Raft[id], r.View.Nodes[id] = model.Voter, model.NodeView{Reachable: !slices.Contains(names, m.Name)}
		}
		return r
	}
	for _, test := range []struct {
		name string
		in   model.Report
		node string
		want string
	}{
		{"one of three is away", away(of(3, model.FailoverManual), "n2"), "n3", "n2 is unreachable, so removing n3 would break the quorum"},
		{"the one that leaves is away", away(of(3, model.FailoverManual), "n3"), "n3", "a single Raft voter"},
		{"one of five is away", away(of(5, model.FailoverManual), "n2"), "n3", ""},
		{"three of four stay", of(4, model.FailoverAutomatic), "n4", ""},
		{"two of three", of(3, model.FailoverManual), "n3", "without n3 the cluster has a single Raft voter and loses quorum"},
		{"with automatic failover", of(3, model.FailoverAutomatic), "id-n3", "automatic failover will be impossible"},
		{"while another leaves", of(4, model.FailoverManual, "n1"), "n4", "without n4 the cluster has a single Raft voter"},
		{"one that leaves already", of(3, model.FailoverManual, "n3"), "n3", ""},
		{"one of two: there was one vote before", of(2, model.FailoverManual), "n2", ""},
		{"nobody of that name, which the cluster says", of(2, model.FailoverManual), "n9", ""},
	} {
		if got := leaveCosts(test.in, test.node); !strings.Contains(got, test.want) || (got == "") != (test.want == "") {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
}

// What root leaves for the agent is for those who read its configuration.
func TestTheTokenIsLeftForTheAgent(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	config, file := filepath.Join(dir, "agent.yaml"), filepath.Join(dir, "join-token")
	if err := os.WriteFile(config, nil, 0o640); err != nil {
		t.Fatal(err)
	}
	mode, group := os.FileMode(0o600), os.Getegid()
	if os.Geteuid() == 0 {
		mode, group = 0o640, 65534
		if err := os.Chown(config, 0, group); err != nil {
			t.Fatal(err)
		}
	}
	if err := keepToken(file, identity.Token{}, config); err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(file)
	if err != nil {
		t.Fatal(err)
	}
	if got := int(info.Sys().(*syscall.Stat_t).Gid); info.Mode().Perm() != mode || got != group {
		t.Errorf("the token has mode %v and group %d, want %v and %d", info.Mode(), got, mode, group)
	}
}

func TestWatchedGeneration(t *testing.T) {
	t.Parallel()
	at := time.Date(2026, 5, 4, 3, 2, 1, 0, time.UTC)
	rollout := func(generation uint64, status model.PartStatus) model.Rollout {
		r := model.Rollout{Generation: generation, Opened: at.Add(time.Duration(generation) * time.Hour),
			Parts: map[model.Part]model.PartProgress{model.PartDatabase: {Status: status, Reason: "because"}}}
		if status.Done() {
			r.Ended = r.Opened.Add(time.Minute)
		}
		return r
	}
	report := func(accepted uint64, all ...model.Rollout) (r model.Report) {
		r.State.Accepted = &model.Accepted{At: at, Document: model.Document{Generation: accepted}}
		last := len(all) - 1
		r.State.Past, r.State.Rollout, r.View.Source.Generation = all[:last], &all[last], accepted
		return r
	}
	seven := rollout(7, model.PartComplete)
	refused := report(7, seven)
	refused.View.Source.Generation, refused.State.Refused = 8, &model.Refusal{At: at.Add(time.Hour), Reason: "unknown key"}
	corrected := report(7, seven) // the one that was refused is of before
	corrected.State.Refused = refused.State.Refused
	for _, test := range []struct {
		name string
		in   model.Report
		over bool
		want string // of the error
		code int
	}{
		{"not fetched yet", report(7, seven), false, "", 0},
		{"accepted, and not begun", report(8, seven), false, "", 0},
		{"under way", report(8, seven, rollout(8, model.PartOpen)), false, "", 0},
		{"complete", report(8, seven, rollout(8, model.PartComplete)), true, "", 0},
		{"reverted", report(8, seven, rollout(8, model.PartReverted)), true, "generation 8 is not complete: database rolled back: because", exitFailed},
		{"stands still", report(8, seven, rollout(8, model.PartHalted)), true, "generation 8 is halted", exitFailed},
		{"complete, and the next is open", report(9, seven, rollout(8, model.PartComplete), rollout(9, model.PartOpen)), true, "", 0},
		{"superseded", report(9, seven, rollout(8, model.PartSuperseded), rollout(9, model.PartOpen)), true, "database superseded", exitFailed},
		{"never begun", report(9, seven, rollout(9, model.PartOpen)), true, "generation 9 is already in effect", exitFailed},
		{"refused", refused, true, "generation 8 was rejected: unknown key", exitRefused},
		{"another was refused before", corrected, false, "", 0},
	} {
		w := watchedRollout{generation: 8}
		over, err := w.done(test.in)
		var status exitStatus
		if errors.As(err, &status); over != test.over || status.code != test.code || test.want == "" && err != nil || test.want != "" && (err == nil || !strings.Contains(err.Error(), test.want)) {
			t.Errorf("%s: over %t, %v; want %t, %q", test.name, over, err, test.over, test.want)
		}
	}
}

// A document that cannot be read has no generation: who waits for one hears of it, once the source
// was asked since.
func TestWatchedGenerationThatCannotBeRead(t *testing.T) {
	t.Parallel()
	now := time.Now()
	r := model.Report{Time: now, State: model.State{
		Accepted: &model.Accepted{Document: model.Document{Generation: 7}, At: now.Add(-time.Hour)},
		Refused:  &model.Refusal{Reason: "line 7", At: now.Add(-time.Minute)}}}
	r.View.Source.Answered = now.Add(-time.Second)
	w := watchedRollout{generation: 8}
	if over, err := w.done(r); over || err != nil {
		t.Errorf("before the source was asked: got %t, %v; want it to go on", over, err)
	}
	r.View.Source.Answered = now.Add(time.Second)
	fresh := watchedRollout{generation: 8, began: now, settled: now.Add(time.Hour)}
	if over, err := fresh.done(r); over || err != nil {
		t.Errorf("before a corrected file can have arrived: got %t, %v; want it to go on", over, err)
	}
	var status exitStatus
	if over, err := w.done(r); !over || !errors.As(err, &status) || status.code != exitRefused || !strings.Contains(err.Error(), "line 7") {
		t.Errorf("after it was: got %t, %v; want it refused", over, err)
	}
	r.State.Rollout = &model.Rollout{Generation: 7, Ended: now, Parts: map[model.Part]model.PartProgress{
		model.PartAgents: {Status: model.PartComplete}, model.PartDatabase: {Status: model.PartComplete}}}
	if over, err := new(watchedRollout).done(r); !over || !errors.As(err, &status) || status.code != exitRefused {
		t.Errorf("a watch that begins after the rollout before: got %t, %v; want it refused", over, err)
	}
}

func TestSuccessor(t *testing.T) {
	t.Parallel()
	r := model.Report{
		State: model.State{Primary: model.Primary{Node: "a", Slot: "db", Epoch: 1}, Members: map[model.NodeID]model.Member{}},
		View:  model.View{Self: "a", Nodes: map[model.NodeID]model.NodeView{}},
	}
	add := func(id model.NodeID, name string, change func(*model.NodeView)) {
		r.State.Members[id] = model.Member{ID: id, Name: name, Want: model.WantActive, Services: []model.Service{{Slot: "db"}}}
		v := model.NodeView{Known: true, Reachable: true, Status: model.NodeStatus{Services: []model.ServiceStatus{{
			Service: model.Service{Slot: "db"}, Unit: model.UnitState{Active: true},
			Instance: model.Instance{Running: true, Healthy: true, Role: model.RoleReplica, Streaming: true, Epoch: 1, Position: 1 << 20}}}}}
		change(&v)
		r.View.Nodes[id] = v
	}
	add("a", "n1", func(*model.NodeView) {})
	add("b", "n2", func(v *model.NodeView) { v.Status.Services[0].Instance.Streaming = false })
	add("c", "n3", func(v *model.NodeView) { v.Reachable = false })
	add("d", "n4", func(v *model.NodeView) { v.Status.Services[0].Instance.Healthy = false })
	add("e", "n5", func(*model.NodeView) {})
	tests := []struct {
		named string
		want  string
		why   string
	}{
		{"", "n5", ""},
		{"n5", "n5", ""},
		{"e", "n5", ""},
		{"n1", "", "n1 is already the primary"},
		{"n2", "", "is not replicating"},
		{"n3", "", "unreachable"},
		{"n4", "", "n4 cannot become the primary now"},
		{"n9", "", "there is no node"},
	}
	for _, test := range tests {
		var named []string
		if test.named != "" {
			named = []string{test.named}
		}
		got, err := switchoverCandidate(r, named)
		if got != test.want || test.why != "" && (!errors.Is(err, model.ErrRefused) || !strings.Contains(err.Error(), test.why)) || test.why == "" && err != nil {
			t.Errorf("switchover %s: got %q, %v; want %q, %q", test.named, got, err, test.want, test.why)
		}
	}
}

func TestWhatASwitchoverCosts(t *testing.T) {
	t.Parallel()
	node := func(what string) model.NodeView {
		return model.NodeView{Status: model.NodeStatus{Services: []model.ServiceStatus{{Service: model.Service{Slot: "db"}, Instance: model.Instance{Differs: []string{what}}}}}}
	}
	r := model.Report{State: model.State{Members: map[model.NodeID]model.Member{"a": {ID: "a", Name: "n1"}, "b": {ID: "b", Name: "n2"}, "c": {ID: "c", Name: "n3"}},
		Primary: model.Primary{Node: "a", Slot: "db", Epoch: 1}}, View: model.View{Nodes: map[model.NodeID]model.NodeView{"a": node("slots"), "b": node("sorts"), "c": node("else")}}}
	if got := strings.Join(differences(r, "n2"), ", "); got != "n1: slots, n2: sorts" {
		t.Errorf("got %q, want what the old and the new primary say", got)
	}
}

func TestEndOfSwitchover(t *testing.T) {
	t.Parallel()
	report := func(epoch uint64, primary model.NodeID, events ...model.Event) model.Report {
		return model.Report{State: model.State{Primary: model.Primary{Node: primary, Epoch: epoch}, Events: events, LastEvent: uint64(len(events)),
			Members: map[model.NodeID]model.Member{"a": {Name: "n1"}, "b": {Name: "n2"}, "c": {Name: "n3"}}}}
	}
	old := model.Event{Seq: 1, Kind: "switchover", Bad: true, Text: "another time"}
	began := model.Event{Seq: 2, Kind: "switchover", Text: "began"}
	back := model.Event{Seq: 3, Kind: "switchover", Bad: true, Text: "switchover was aborted"}
	stays := model.Event{Seq: 4, Kind: "switchover", Text: "stays"}
	going, failing := report(1, "a", old, began, back), report(1, "a", old, began, back)
	going.State.Switchover, failing.State.Failover = &model.Switchover{}, &model.Failover{}
	for _, tt := range []struct {
		name string
		now  model.Report
		over bool
		why  string
	}{
		{"not known yet", report(1, "a", old), false, ""},
		{"under way", going, false, ""},
		{"its primary is lost", failing, false, ""},
		{"done", report(2, "b", old, began), true, ""},
		{"gone back", report(1, "a", old, began, back, stays), true, "switchover was aborted"},
		{"another took over", report(2, "c", old, began, back), true, "after the switchover the primary is n3, not n2: switchover was aborted"},
	} {
		over, err := endOfSwitchover(report(1, "a", old), tt.now, "n2")
		if over != tt.over || (err != nil) != (tt.why != "") || err != nil && (exitCode(err) == exitOK || err.Error() != tt.why) {
			t.Errorf("%s: got %t, %v; want %t, %q", tt.name, over, err, tt.over, tt.why)
		}
	}
}

func TestAFailoverThatDoesNotComeSaysWhy(t *testing.T) {
	t.Parallel()
	var r model.Report
	if err := notYet(r); err != nil {
		t.Errorf("nothing waits: %v", err)
	}
	r.Decision.Waits = []model.Wait{{Rule: model.RuleRepair, Reason: "not this"}, {Rule: model.RulePrimary, Reason: "n1 has no data"}}
	if err := notYet(r); !errors.Is(err, model.ErrUnavailable) || !strings.Contains(err.Error(), "n1 has no data") {
		t.Errorf("got %v", err)
	}
}

func TestMayFailOver(t *testing.T) {
	t.Parallel()
	report := func(reachable, writable bool, waits ...model.Wait) model.Report {
		var r model.Report
		r.State.Members = map[model.NodeID]model.Member{"1": {ID: "1", Name: "n1"}, "2": {ID: "2", Name: "n2"}}
		r.State.Primary = model.Primary{Node: "1", Slot: "db", Epoch: 1}
		v := model.NodeView{Reachable: reachable, Status: model.NodeStatus{Services: []model.ServiceStatus{{
			Service: model.Service{Slot: "db"}, Instance: model.Instance{Writable: writable}}}}}
		r.View.Nodes = map[model.NodeID]model.NodeView{"1": v}
		r.Decision.Waits = waits
		return r
	}
	busy := report(true, true)
	busy.State.Format, busy.View.Nodes["1"].Status.Services[0].Instance.Unobservable = model.FormatOperations, "BUSY"
	flapping := model.Wait{Rule: model.RulePrimary, Code: "flapping"}
	dead, to := model.Request{Dead: true}, model.Request{Node: "n2"}
	for _, tt := range []struct {
		name string
		r    model.Report
		req  model.Request
		want string // in the refusal
	}{
		{"of a lost primary", report(false, true), model.Request{}, ""},
		{"of one that accepts no writes", report(true, false), dead, ""},
		{"of one that is well", report(true, true), model.Request{}, "ferryman switchover"},
		{"which is said to be dead", report(true, true), dead, "ferryman switchover"},
		{"or to be replaced by another", report(true, true), to, "ferryman switchover"},
		{"of one that ends again and again", report(true, true, flapping), model.Request{}, ""},
		{"of one in an endless script", busy, model.Request{}, "add --primary-is-dead"},
		{"of one in an endless script, with consent", busy, dead, ""},
		{"to nobody", report(false, false), model.Request{Node: "n9"}, "ferryman nodes"},
		{"before there is a primary", model.Report{}, dead, "no primary yet"},
	} {
		err := checkFailoverAllowed(tt.r, tt.req)
		if refused := errors.Is(err, model.ErrRefused); refused != (tt.want != "") || refused && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q in a refusal", tt.name, err, tt.want)
		}
	}
}

func TestIsScaling(t *testing.T) {
	t.Parallel()
	topology := &model.Topology{Roles: []model.RoleTraits{{Name: "sql"}}, Services: []model.Placement{{Role: "sql"}}}
	for count, want := range map[int]bool{1: false, 2: true} {
		s := model.State{Topology: topology, Accepted: &model.Accepted{}}
		s.Accepted.Document.Database.Roles = map[string]model.RoleSpec{"sql": {Count: count}}
		if got := isScaling(s); got != want {
			t.Errorf("one service, %d desired: got %t", count, got)
		}
	}
}
