package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ferryman/agent/config"
	"ferryman/internal/fleet"
	"ferryman/model"
)

func TestReusedGenerationIsNoSuccess(t *testing.T) {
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
		"same content":      {file: "# a comment\n" + accepted, want: exitOK},
		"restored content":  {file: accepted, change: refuse(8), want: exitOK},
		"newer file":        {file: "generation: 9\nnodes: 5\n", change: refuse(9), want: exitOK},
		"other content":     {file: other, want: exitRefused},
		"older file":        {file: "generation: 7\nnodes: 3\n", want: exitRefused},
		"conflict markers":  {file: "<<<<<<< HEAD\n" + other + "=======\n", want: exitRefused},
		"held by a server":  {file: accepted, pending: "it drops settings", want: waits},
		"unknown file":      {want: exitOK},
		"leader refuses it": {change: refuse(8), want: exitRefused},
		"unparsable":        {change: refuse(0), want: exitRefused},
		"server cannot use it": {want: exitRefused,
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
		var status exitStatus
		over, err := w.done(r)
		if errors.As(err, &status); !over {
			status.code = waits
		}
		if status.code != test.want {
			t.Errorf("%s: got %d, %v; want %d", name, status.code, err, test.want)
		}
	}
}

func TestReportsCannotControlTheTerminal(t *testing.T) {
	t.Parallel()
	const evil = "n\x1b]0;title\a\x1b[2J\u009b2J\r\b\x7f\u202e1"
	r := model.Report{Time: time.Now(), View: model.View{Self: "a",
		Nodes: map[model.NodeID]model.NodeView{"a": {Error: evil}}}}
	r.State = model.State{Cluster: evil, Members: map[model.NodeID]model.Member{"a": {ID: "a", Name: evil}},
		Events: []model.Event{{Seq: 1, Kind: evil, Text: evil}}, LastEvent: 1,
		Rollout: &model.Rollout{Generation: 1, Parts: map[model.Part]model.PartProgress{
			model.PartDatabase: {Status: model.PartHalted, Reason: evil}}}}
	raw, _ := json.Marshal(r)
	summary := fleet.Summarize(r)
	summary.Name, summary.Reported = evil, r.Time
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(map[string]any{"time": r.Time, "report": json.RawMessage(raw),
			"summary": summary, "events": r.State.Events, "clusters": []fleet.Summary{summary}})
	}))
	defer server.Close()
	for _, command := range []string{"clusters --fail-on busy", "status --cluster c", "events --cluster c",
		"rollout status --watch --cluster c"} {
		for _, form := range []string{formTable, formJSON, formYAML} {
			var out bytes.Buffer
			run(t.Context(), "0.0.1", append(strings.Fields(command), "-o", form, "--api-server", server.URL), nil, &out, &out)
			if got := out.String(); !strings.Contains(got, "title") || strings.ContainsAny(got, "\x1b\a\u009b\r\b\x7f") ||
				form != formYAML && strings.Contains(got, "\u202e") {
				t.Errorf("%s -o %s printed %q", command, form, got)
			}
		}
	}
}

func TestSingleClusterServerKeepsItsStateWhereItCanWrite(t *testing.T) {
	t.Parallel()
	used, absent := t.TempDir(), filepath.Join(t.TempDir(), "absent")
	if err := os.WriteFile(filepath.Join(used, "api-server.state.json"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct{ fileDir, dataDir, want string }{
		{used, used, used + "/api-server.state.json"},
		{used, "/data", used + "/api-server.state.json"},
		{absent, "/data", "/data/api-server.d.yaml.state.json"},
		{absent, absent, "/unit/api-server.d.yaml.state.json"},
	} {
		cfg := config.APIServer{File: filepath.Join(test.fileDir, "d.yaml"), DataDir: test.dataDir}
		if got := serverConfig(cfg, "/unit").State; got != test.want {
			t.Errorf("%+v: got %s", test, got)
		}
	}
}
