package changes

import (
	"errors"
	"strings"
	"testing"
	"time"

	"ferryman/apiserver/fleet"
	"ferryman/cmd/agent/internal/cli"
	"ferryman/model"
)

func TestWatchRejectsReusedGeneration(t *testing.T) {
	t.Parallel()
	const accepted, other = "generation: 8\nnodes: 3\n", "generation: 8\nnodes: 5\n"
	refuse := func(generation uint64) func(*model.Report) {
		return func(r *model.Report) {
			r.State.Refused, r.View.Source.Generation = &model.Refusal{At: time.Now()}, generation
		}
	}
	const waits = -1
	for name, test := range map[string]struct {
		file    string // empty if it is not known
		pending string
		change  func(*model.Report)
		want    int
	}{
		"same content":               {file: "# a comment\n" + accepted, want: cli.ExitOK},
		"restored content":           {file: accepted, change: refuse(8), want: cli.ExitOK},
		"newer file":                 {file: "generation: 9\nnodes: 5\n", change: refuse(9), want: cli.ExitOK},
		"other content":              {file: other, want: cli.ExitRefused},
		"older file":                 {file: "generation: 7\nnodes: 3\n", want: cli.ExitRefused},
		"conflict markers":           {file: "<<<<<<< HEAD\n" + other + "=======\n", want: cli.ExitRefused},
		"source holds the file back": {file: accepted, pending: "it drops settings", want: waits},
		"unknown file":               {want: cli.ExitOK},
		"leader refuses it":          {change: refuse(8), want: cli.ExitRefused},
		"unparsable":                 {change: refuse(0), want: cli.ExitRefused},
		"server cannot use it": {want: cli.ExitRefused,
			change: func(r *model.Report) { r.Decision.Waits = []model.Wait{{Code: "source", Reason: "line 2"}} }},
		"first explicit generation": {file: other, want: waits,
			change: func(r *model.Report) { r.State.Accepted.Implicit = true }},
	} {
		r := model.Report{State: model.State{Rollout: &model.Rollout{Generation: 8, Ended: time.Now()},
			Accepted: &model.Accepted{Document: model.Document{Generation: 8},
				Digest: describeFile([]byte(accepted), "").Digest}}}
		if test.change != nil {
			test.change(&r)
		}
		w := watchedRollout{generation: 8, published: func() (d fleet.Desired) {
			if test.file != "" {
				d = describeFile([]byte(test.file), "orders.yaml")
			}
			d.Pending = test.pending
			return d
		}}
		var status cli.ExitError
		over, err := w.done(r)
		if errors.As(err, &status); !over {
			status.Code = waits
		}
		if status.Code != test.want {
			t.Errorf("%s: got %d, %v; want %d", name, status.Code, err, test.want)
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
		want string // in the error
	}{
		{"no rollout yet", []model.State{state(nil)}, 1, ""},
		{"already complete", []model.State{state(rollout(1, complete))}, 0, ""},
		{"already rolled back", []model.State{state(rollout(1, reverted))}, 0, "database rolled back: because"},
		{"becomes complete", []model.State{state(rollout(1, open)), state(rollout(1, complete))}, 1, ""},
		{"rolls back", []model.State{state(rollout(1, open)), state(rollout(1, reverting)), state(rollout(1, reverted))}, 2, "generation 1 is not complete: database rolled back"},
		{"halted", []model.State{state(rollout(1, open)), state(rollout(1, halted))}, 1, "`ferryman rollout continue`"},
		{"superseded", []model.State{state(rollout(1, open)), state(rollout(2, open), rollout(1, superseded))}, 1, "generation 1 is not complete: database superseded"},
		{"complete, and another begins", []model.State{state(rollout(1, open)), state(rollout(2, open), rollout(1, complete))}, 1, ""},
		{"no longer in the rollout history", []model.State{state(rollout(1, open)), state(rollout(9, open))}, 1, "superseded"},
		{"next rollout is about to begin", []model.State{about(state(rollout(1, complete)), 2), about(state(rollout(2, open), rollout(1, complete)), 2), about(state(rollout(2, complete)), 2)}, 2, ""},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			var w watchedRollout
			for i, s := range test.seen {
				over, err := w.done(model.Report{State: s})
				if over != (i == test.over) {
					t.Fatalf("report %d: done is %v (%v)", i, over, err)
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
	corrected := report(7, seven) // the rejection predates this generation
	corrected.State.Refused = refused.State.Refused
	for _, test := range []struct {
		name string
		in   model.Report
		over bool
		want string // in the error
		code int
	}{
		{"not fetched yet", report(7, seven), false, "", 0},
		{"accepted but not started", report(8, seven), false, "", 0},
		{"in progress", report(8, seven, rollout(8, model.PartOpen)), false, "", 0},
		{"complete", report(8, seven, rollout(8, model.PartComplete)), true, "", 0},
		{"reverted", report(8, seven, rollout(8, model.PartReverted)), true, "generation 8 is not complete: database rolled back: because", cli.ExitFailed},
		{"halted", report(8, seven, rollout(8, model.PartHalted)), true, "generation 8 is halted", cli.ExitFailed},
		{"complete, and the next is open", report(9, seven, rollout(8, model.PartComplete), rollout(9, model.PartOpen)), true, "", 0},
		{"superseded", report(9, seven, rollout(8, model.PartSuperseded), rollout(9, model.PartOpen)), true, "database superseded", cli.ExitFailed},
		{"skipped by a newer generation", report(9, seven, rollout(9, model.PartOpen)), true, "generation 9 is already in effect", cli.ExitFailed},
		{"refused", refused, true, "generation 8 was rejected: unknown key", cli.ExitRefused},
		{"earlier rejection is ignored", corrected, false, "", 0},
	} {
		w := watchedRollout{generation: 8}
		over, err := w.done(test.in)
		var status cli.ExitError
		if errors.As(err, &status); over != test.over || status.Code != test.code || test.want == "" && err != nil || test.want != "" && (err == nil || !strings.Contains(err.Error(), test.want)) {
			t.Errorf("%s: done %t, %v; want %t, %q", test.name, over, err, test.over, test.want)
		}
	}
}

// An unparsable desired state has no generation. A watch for a generation still reports the
// rejection, once the source has been polled since the watch began.
func TestWatchReportsUnparsableDesiredState(t *testing.T) {
	t.Parallel()
	now := time.Now()
	r := model.Report{Time: now, State: model.State{
		Accepted: &model.Accepted{Document: model.Document{Generation: 7}, At: now.Add(-time.Hour)},
		Refused:  &model.Refusal{Reason: "line 7", At: now.Add(-time.Minute)}}}
	r.View.Source.Answered = now.Add(-time.Second)
	w := watchedRollout{generation: 8}
	if over, err := w.done(r); over || err != nil {
		t.Errorf("before the source was polled: got %t, %v; want the watch to continue", over, err)
	}
	r.View.Source.Answered = now.Add(time.Second)
	fresh := watchedRollout{generation: 8, began: now, settled: now.Add(time.Hour)}
	if over, err := fresh.done(r); over || err != nil {
		t.Errorf("before a corrected file can have arrived: got %t, %v; want the watch to continue", over, err)
	}
	var status cli.ExitError
	if over, err := w.done(r); !over || !errors.As(err, &status) || status.Code != cli.ExitRefused || !strings.Contains(err.Error(), "line 7") {
		t.Errorf("after it was: got %t, %v; want it refused", over, err)
	}
	r.State.Rollout = &model.Rollout{Generation: 7, Ended: now, Parts: map[model.Part]model.PartProgress{
		model.PartAgents: {Status: model.PartComplete}, model.PartDatabase: {Status: model.PartComplete}}}
	if over, err := new(watchedRollout).done(r); !over || !errors.As(err, &status) || status.Code != cli.ExitRefused {
		t.Errorf("a watch that begins after the previous rollout: got %t, %v; want a refusal", over, err)
	}
}
func TestWatchFailsOnlyForItsOwnKeys(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		set, changed []string
		want         int
	}{
		"the command sets nodes":       {[]string{"nodes"}, []string{"rollout.bake"}, cli.ExitFailed},
		"it sets another key":          {[]string{"rollout.bake"}, []string{"nodes"}, cli.ExitOK},
		"the generation changes nodes": {nil, []string{"nodes"}, cli.ExitFailed},
		"it changes another key":       {nil, []string{"rollout.bake"}, cli.ExitOK},
		"it is the first":              {nil, nil, cli.ExitOK},
	} {
		r := model.Report{Time: time.Now(), View: model.View{Hosts: model.HostsView{None: true}}, State: model.State{
			Rollout:  &model.Rollout{Generation: 8, Ended: time.Now()},
			Accepted: &model.Accepted{Document: model.Document{Generation: 8, Nodes: 5}, Changed: test.changed},
		}}
		w := watchedRollout{generation: 8, effect: effectWatch{keys: test.set}}
		if over, err := w.done(r); over != (test.want == cli.ExitOK) || err != nil {
			t.Errorf("%s: the first report gives %t, %v", name, over, err)
		}
		r.Time = r.Time.Add(stuckFor)
		if over, err := w.done(r); !over || (err != nil) != (test.want != cli.ExitOK) ||
			err != nil && !strings.Contains(err.Error(), "nodes is not in effect") {
			t.Errorf("%s: got %t, %v; want exit status %d", name, over, err, test.want)
		}
	}
}
