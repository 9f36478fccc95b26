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

	"ferryman"
	"ferryman/agent/config"
	"ferryman/agent/identity"
)

func TestExitCode(t *testing.T) {
	t.Parallel()
	tests := []struct {
		err  error
		want int
	}{
		{errors.New("disk full"), exitFailed},
		{fmt.Errorf("resume: %w: nothing is paused", ferryman.ErrRefused), exitRefused},
		{fmt.Errorf("x: %w", ferryman.ErrConflict), exitRefused},
		{fmt.Errorf("x: %w", ferryman.ErrNotLeader), exitUnreachable},
		{fmt.Errorf("x: %w", context.DeadlineExceeded), exitUnreachable},
		{config.Problems{{Text: "x"}}, exitUsage},
		{fmt.Errorf("x: %w", ferryman.ErrInvalid), exitUsage},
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
	rollout := func(generation uint64, status ferryman.PartStatus) *ferryman.Rollout {
		r := &ferryman.Rollout{Generation: generation, Opened: at.Add(time.Duration(generation) * time.Hour),
			Parts: map[ferryman.Part]ferryman.PartProgress{ferryman.PartAgents: {Status: ferryman.PartComplete}, ferryman.PartDatabase: {Status: status, Reason: "because"}}}
		if status.Done() {
			r.Ended = r.Opened.Add(time.Minute)
		}
		return r
	}
	state := func(now *ferryman.Rollout, history ...*ferryman.Rollout) ferryman.State {
		s := ferryman.State{Rollout: now}
		for _, h := range history {
			s.Past = append(s.Past, *h)
		}
		return s
	}
	about := func(s ferryman.State, generation uint64) ferryman.State {
		s.Accepted = &ferryman.Accepted{Document: ferryman.Document{Generation: generation}}
		return s
	}
	const open, complete, reverted, reverting, halted, superseded = ferryman.PartOpen, ferryman.PartComplete, ferryman.PartReverted, ferryman.PartReverting, ferryman.PartHalted, ferryman.PartSuperseded
	tests := []struct {
		name string
		seen []ferryman.State
		over int    // which of seen ends the watch; len(seen) if none
		want string // of the error
	}{
		{"none yet", []ferryman.State{state(nil)}, 1, ""},
		{"complete before", []ferryman.State{state(rollout(1, complete))}, 0, ""},
		{"reverted before", []ferryman.State{state(rollout(1, reverted))}, 0, "database rolled back: because"},
		{"becomes complete", []ferryman.State{state(rollout(1, open)), state(rollout(1, complete))}, 1, ""},
		{"goes back", []ferryman.State{state(rollout(1, open)), state(rollout(1, reverting)), state(rollout(1, reverted))}, 2, "generation 1 is not complete: database rolled back"},
		{"stands still", []ferryman.State{state(rollout(1, open)), state(rollout(1, halted))}, 1, "`ferryman rollout continue`"},
		{"superseded", []ferryman.State{state(rollout(1, open)), state(rollout(2, open), rollout(1, superseded))}, 1, "generation 1 is not complete: database superseded"},
		{"complete, and another begins", []ferryman.State{state(rollout(1, open)), state(rollout(2, open), rollout(1, complete))}, 1, ""},
		{"forgotten", []ferryman.State{state(rollout(1, open)), state(rollout(9, open))}, 1, "superseded"},
		{"the next is about to begin", []ferryman.State{about(state(rollout(1, complete)), 2), about(state(rollout(2, open), rollout(1, complete)), 2), about(state(rollout(2, complete)), 2)}, 2, ""},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			var w watchedRollout
			for i, s := range test.seen {
				over, err := w.done(ferryman.Report{State: s})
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
	of := func(nodes int, mode ferryman.FailoverMode, leaving ...string) (r ferryman.Report) {
		r.State.Members = map[ferryman.NodeID]ferryman.Member{}
		for i := range nodes {
			name := fmt.Sprintf("n%d", i+1)
			m := ferryman.Member{ID: ferryman.NodeID("id-" + name), Name: name, Want: ferryman.WantActive}
			if slices.Contains(leaving, name) {
				m.Want = ferryman.WantLeaving
			}
			r.State.Members[m.ID] = m
		}
		r.State.Accepted = &ferryman.Accepted{Document: ferryman.Document{Generation: 1, Nodes: 3, Database: ferryman.Database{Failover: ferryman.FailoverPolicy{Mode: mode}}}}
		return r
	}
	away := func(r ferryman.Report, names ...string) ferryman.Report {
		r.View.Raft, r.View.Nodes = map[ferryman.NodeID]ferryman.Suffrage{}, map[ferryman.NodeID]ferryman.NodeView{}
		for id, m := range r.State.Members {
			r.View.Raft[id], r.View.Nodes[id] = ferryman.Voter, ferryman.NodeView{Reachable: !slices.Contains(names, m.Name)}
		}
		return r
	}
	for _, test := range []struct {
		name string
		in   ferryman.Report
		node string
		want string
	}{
		{"one of three is away", away(of(3, ferryman.FailoverManual), "n2"), "n3", "n2 is unreachable, so removing n3 would break the quorum"},
		{"the one that leaves is away", away(of(3, ferryman.FailoverManual), "n3"), "n3", "a single Raft voter"},
		{"one of five is away", away(of(5, ferryman.FailoverManual), "n2"), "n3", ""},
		{"three of four stay", of(4, ferryman.FailoverAutomatic), "n4", ""},
		{"two of three", of(3, ferryman.FailoverManual), "n3", "without n3 the cluster has a single Raft voter and loses quorum"},
		{"with automatic failover", of(3, ferryman.FailoverAutomatic), "id-n3", "automatic failover will be impossible"},
		{"while another leaves", of(4, ferryman.FailoverManual, "n1"), "n4", "without n4 the cluster has a single Raft voter"},
		{"one that leaves already", of(3, ferryman.FailoverManual, "n3"), "n3", ""},
		{"one of two: there was one vote before", of(2, ferryman.FailoverManual), "n2", ""},
		{"nobody of that name, which the cluster says", of(2, ferryman.FailoverManual), "n9", ""},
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
	rollout := func(generation uint64, status ferryman.PartStatus) ferryman.Rollout {
		r := ferryman.Rollout{Generation: generation, Opened: at.Add(time.Duration(generation) * time.Hour),
			Parts: map[ferryman.Part]ferryman.PartProgress{ferryman.PartDatabase: {Status: status, Reason: "because"}}}
		if status.Done() {
			r.Ended = r.Opened.Add(time.Minute)
		}
		return r
	}
	report := func(accepted uint64, all ...ferryman.Rollout) (r ferryman.Report) {
		r.State.Accepted = &ferryman.Accepted{At: at, Document: ferryman.Document{Generation: accepted}}
		last := len(all) - 1
		r.State.Past, r.State.Rollout, r.View.Source.Generation = all[:last], &all[last], accepted
		return r
	}
	seven := rollout(7, ferryman.PartComplete)
	refused := report(7, seven)
	refused.View.Source.Generation, refused.State.Refused = 8, &ferryman.Refusal{At: at.Add(time.Hour), Reason: "unknown key"}
	corrected := report(7, seven) // the one that was refused is of before
	corrected.State.Refused = refused.State.Refused
	for _, test := range []struct {
		name string
		in   ferryman.Report
		over bool
		want string // of the error
		code int
	}{
		{"not fetched yet", report(7, seven), false, "", 0},
		{"accepted, and not begun", report(8, seven), false, "", 0},
		{"under way", report(8, seven, rollout(8, ferryman.PartOpen)), false, "", 0},
		{"complete", report(8, seven, rollout(8, ferryman.PartComplete)), true, "", 0},
		{"reverted", report(8, seven, rollout(8, ferryman.PartReverted)), true, "generation 8 is not complete: database rolled back: because", exitFailed},
		{"stands still", report(8, seven, rollout(8, ferryman.PartHalted)), true, "generation 8 is halted", exitFailed},
		{"complete, and the next is open", report(9, seven, rollout(8, ferryman.PartComplete), rollout(9, ferryman.PartOpen)), true, "", 0},
		{"superseded", report(9, seven, rollout(8, ferryman.PartSuperseded), rollout(9, ferryman.PartOpen)), true, "database superseded", exitFailed},
		{"never begun", report(9, seven, rollout(9, ferryman.PartOpen)), true, "generation 9 is already in effect", exitFailed},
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
	r := ferryman.Report{Time: now, State: ferryman.State{
		Accepted: &ferryman.Accepted{Document: ferryman.Document{Generation: 7}, At: now.Add(-time.Hour)},
		Refused:  &ferryman.Refusal{Reason: "line 7", At: now.Add(-time.Minute)}}}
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
	r.State.Rollout = &ferryman.Rollout{Generation: 7, Ended: now, Parts: map[ferryman.Part]ferryman.PartProgress{
		ferryman.PartAgents: {Status: ferryman.PartComplete}, ferryman.PartDatabase: {Status: ferryman.PartComplete}}}
	if over, err := new(watchedRollout).done(r); !over || !errors.As(err, &status) || status.code != exitRefused {
		t.Errorf("a watch that begins after the rollout before: got %t, %v; want it refused", over, err)
	}
}

func TestSuccessor(t *testing.T) {
	t.Parallel()
	r := ferryman.Report{
		State: ferryman.State{Primary: ferryman.Primary{Node: "a", Slot: "db", Epoch: 1}, Members: map[ferryman.NodeID]ferryman.Member{}},
		View:  ferryman.View{Self: "a", Nodes: map[ferryman.NodeID]ferryman.NodeView{}},
	}
	add := func(id ferryman.NodeID, name string, change func(*ferryman.NodeView)) {
		r.State.Members[id] = ferryman.Member{ID: id, Name: name, Want: ferryman.WantActive, Services: []ferryman.Service{{Slot: "db"}}}
		v := ferryman.NodeView{Known: true, Reachable: true, Status: ferryman.NodeStatus{Services: []ferryman.ServiceStatus{{
			Service: ferryman.Service{Slot: "db"}, Unit: ferryman.UnitState{Active: true},
			Instance: ferryman.Instance{Running: true, Healthy: true, Role: ferryman.RoleReplica, Streaming: true, Epoch: 1, Position: 1 << 20}}}}}
		change(&v)
		r.View.Nodes[id] = v
	}
	add("a", "n1", func(*ferryman.NodeView) {})
	add("b", "n2", func(v *ferryman.NodeView) { v.Status.Services[0].Instance.Streaming = false })
	add("c", "n3", func(v *ferryman.NodeView) { v.Reachable = false })
	add("d", "n4", func(v *ferryman.NodeView) { v.Status.Services[0].Instance.Healthy = false })
	add("e", "n5", func(*ferryman.NodeView) {})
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
		if got != test.want || test.why != "" && (!errors.Is(err, ferryman.ErrRefused) || !strings.Contains(err.Error(), test.why)) || test.why == "" && err != nil {
			t.Errorf("switchover %s: got %q, %v; want %q, %q", test.named, got, err, test.want, test.why)
		}
	}
}

func TestWhatASwitchoverCosts(t *testing.T) {
	t.Parallel()
	node := func(what string) ferryman.NodeView {
		return ferryman.NodeView{Status: ferryman.NodeStatus{Services: []ferryman.ServiceStatus{{Service: ferryman.Service{Slot: "db"}, Instance: ferryman.Instance{Differs: []string{what}}}}}}
	}
	r := ferryman.Report{State: ferryman.State{Members: map[ferryman.NodeID]ferryman.Member{"a": {ID: "a", Name: "n1"}, "b": {ID: "b", Name: "n2"}, "c": {ID: "c", Name: "n3"}},
		Primary: ferryman.Primary{Node: "a", Slot: "db", Epoch: 1}}, View: ferryman.View{Nodes: map[ferryman.NodeID]ferryman.NodeView{"a": node("slots"), "b": node("sorts"), "c": node("else")}}}
	if got := strings.Join(differences(r, "n2"), ", "); got != "n1: slots, n2: sorts" {
		t.Errorf("got %q, want what the old and the new primary say", got)
	}
}

func TestEndOfSwitchover(t *testing.T) {
	t.Parallel()
	report := func(epoch uint64, primary ferryman.NodeID, events ...ferryman.Event) ferryman.Report {
		return ferryman.Report{State: ferryman.State{Primary: ferryman.Primary{Node: primary, Epoch: epoch}, Events: events, LastEvent: uint64(len(events)),
			Members: map[ferryman.NodeID]ferryman.Member{"a": {Name: "n1"}, "b": {Name: "n2"}, "c": {Name: "n3"}}}}
	}
	old := ferryman.Event{Seq: 1, Kind: "switchover", Bad: true, Text: "another time"}
	began := ferryman.Event{Seq: 2, Kind: "switchover", Text: "began"}
	back := ferryman.Event{Seq: 3, Kind: "switchover", Bad: true, Text: "switchover was aborted"}
	stays := ferryman.Event{Seq: 4, Kind: "switchover", Text: "stays"}
	going, failing := report(1, "a", old, began, back), report(1, "a", old, began, back)
	going.State.Switchover, failing.State.Failover = &ferryman.Switchover{}, &ferryman.Failover{}
	for _, tt := range []struct {
		name string
		now  ferryman.Report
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
	var r ferryman.Report
	if err := notYet(r); err != nil {
		t.Errorf("nothing waits: %v", err)
	}
	r.Decision.Waits = []ferryman.Wait{{Rule: ferryman.RuleRepair, Reason: "not this"}, {Rule: ferryman.RulePrimary, Reason: "n1 has no data"}}
	if err := notYet(r); !errors.Is(err, ferryman.ErrUnavailable) || !strings.Contains(err.Error(), "n1 has no data") {
		t.Errorf("got %v", err)
	}
}

func TestMayFailOver(t *testing.T) {
	t.Parallel()
	report := func(reachable, writable bool, waits ...ferryman.Wait) ferryman.Report {
		var r ferryman.Report
		r.State.Members = map[ferryman.NodeID]ferryman.Member{"1": {ID: "1", Name: "n1"}, "2": {ID: "2", Name: "n2"}}
		r.State.Primary = ferryman.Primary{Node: "1", Slot: "db", Epoch: 1}
		v := ferryman.NodeView{Reachable: reachable, Status: ferryman.NodeStatus{Services: []ferryman.ServiceStatus{{
			Service: ferryman.Service{Slot: "db"}, Instance: ferryman.Instance{Writable: writable}}}}}
		r.View.Nodes = map[ferryman.NodeID]ferryman.NodeView{"1": v}
		r.Decision.Waits = waits
		return r
	}
	busy := report(true, true)
	busy.State.Format, busy.View.Nodes["1"].Status.Services[0].Instance.Unobservable = ferryman.FormatOperations, "BUSY"
	flapping := ferryman.Wait{Rule: ferryman.RulePrimary, Code: "flapping"}
	dead, to := ferryman.Request{Dead: true}, ferryman.Request{Node: "n2"}
	for _, tt := range []struct {
		name string
		r    ferryman.Report
		req  ferryman.Request
		want string // in the refusal
	}{
		{"of a lost primary", report(false, true), ferryman.Request{}, ""},
		{"of one that accepts no writes", report(true, false), dead, ""},
		{"of one that is well", report(true, true), ferryman.Request{}, "ferryman switchover"},
		{"which is said to be dead", report(true, true), dead, "ferryman switchover"},
		{"or to be replaced by another", report(true, true), to, "ferryman switchover"},
		{"of one that ends again and again", report(true, true, flapping), ferryman.Request{}, ""},
		{"of one in an endless script", busy, ferryman.Request{}, "add --primary-is-dead"},
		{"of one in an endless script, with consent", busy, dead, ""},
		{"to nobody", report(false, false), ferryman.Request{Node: "n9"}, "ferryman nodes"},
		{"before there is a primary", ferryman.Report{}, dead, "no primary yet"},
	} {
		err := checkFailoverAllowed(tt.r, tt.req)
		if refused := errors.Is(err, ferryman.ErrRefused); refused != (tt.want != "") || refused && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q in a refusal", tt.name, err, tt.want)
		}
	}
}

func TestIsScaling(t *testing.T) {
	t.Parallel()
	topology := &ferryman.Topology{Roles: []ferryman.RoleTraits{{Name: "sql"}}, Services: []ferryman.Placement{{Role: "sql"}}}
	for count, want := range map[int]bool{1: false, 2: true} {
		s := ferryman.State{Topology: topology, Accepted: &ferryman.Accepted{}}
		s.Accepted.Document.Database.Roles = map[string]ferryman.RoleSpec{"sql": {Count: count}}
		if got := isScaling(s); got != want {
			t.Errorf("one service, %d desired: got %t", count, got)
		}
	}
}
