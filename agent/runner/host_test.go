package runner_test

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent/runner"
	disk "ferryman/agent/runner/fake"
	database "ferryman/dbhooks/fake"
	"ferryman/model"
	units "ferryman/systemd/fake"
	store "ferryman/upgrade/install/fake"
)

// host is the state that survives an agent: a disk, a service manager, a release store, the
// database "db" and its primary "p".
type host struct {
	file    disk.File
	units   *units.Units
	store   store.Store
	cluster *database.Cluster
	db, p   *database.Engine
	// exits records the reason of each exit request, and whether the step's outcome was already
	// journaled.
	exits    []string
	recorded []bool
}

func newHost(t *testing.T) *host {
	t.Helper()
	h := &host{units: units.New(), cluster: database.NewCluster()}
	h.db, h.p = h.cluster.Engine("db"), h.cluster.Engine("p")
	h.units.Install("db", h.db)
	if err := h.p.Start([]string{"fakedb", "1.0"}, func(int) {}); err != nil {
		t.Fatal(err)
	}
	for _, op := range []model.Op{model.OpInitialise, model.OpPromote} {
		if _, err := h.p.Do(t.Context(), op, model.Args{Epoch: 1}); err != nil {
			t.Fatal(err)
		}
	}
	return h
}

func (h *host) deps() runner.Deps {
	return runner.Deps{
		Services: []runner.Service{{
			Service: model.Service{Slot: "db", Engine: "fakedb", Address: "db"}, Engine: h.db, Unit: "db", Log: h.db.Log,
		}},
		Units: h.units, Store: &h.store, Journal: &h.file, Log: slog.New(slog.DiscardHandler),
		Exit: func(reason string) {
			raw, _ := h.file.Load()
			h.exits = append(h.exits, reason)
			h.recorded = append(h.recorded, bytes.Contains(raw, []byte(`"status":"done"`)))
		},
	}
}

// agent is one process of an agent on a host.
type agent struct {
	*runner.Runner
	end func()
}

func run(t *testing.T, d runner.Deps) agent {
	t.Helper()
	r, err := runner.New(d)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- r.Loop(ctx) }()
	synctest.Wait()
	done := false
	a := agent{Runner: r, end: func() {
		if done {
			return
		}
		done = true
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("loop: %v", err)
		}
	}}
	t.Cleanup(a.end)
	return a
}

func (h *host) run(t *testing.T) agent { t.Helper(); return run(t, h.deps()) }

// runToEnd runs a step to completion.
func (a agent) runToEnd(t *testing.T, s model.Step) model.Outcome {
	t.Helper()
	for {
		seq := a.Status().Seq
		out, err := a.Run(s)
		if err != nil {
			t.Fatalf("run step %d (%s): %v", s.ID, s.Op, err)
		}
		if out.Status != model.StatusRunning {
			return out
		}
		select {
		case <-a.Changed(seq):
		case <-time.After(time.Hour):
			t.Fatalf("step %d (%s) did not end within an hour", s.ID, s.Op)
		}
	}
}

func (a agent) must(t *testing.T, s model.Step) model.Outcome {
	t.Helper()
	out := a.runToEnd(t, s)
	if out.Status != model.StatusDone {
		t.Fatalf("step %d (%s): got %s (%s), want done", s.ID, s.Op, out.Status, out.Reason)
	}
	return out
}

func (a agent) service(t *testing.T) model.ServiceStatus {
	t.Helper()
	s, ok := a.Status().Service("db")
	if !ok {
		t.Fatal("no status of db")
	}
	return s
}

// step is a step on db.
func step(id uint64, op model.Op, args model.Args) model.Step {
	return model.Step{ID: id, Op: op, Service: "db", Args: args, Attempt: 1, Deadline: model.Duration(10 * time.Minute)}
}

// node is a step on the node itself.
func node(id uint64, op model.Op, args model.Args) model.Step {
	s := step(id, op, args)
	s.Service = ""
	return s
}

func release(digit string) *model.Release {
	return &model.Release{Archive: &model.Archive{URL: "https://example.com/" + digit, SHA256: strings.Repeat(digit, 64), Size: 1}}
}

// follower runs the steps that start db as a replica, numbering them from id.
func (a agent) follower(t *testing.T, id uint64) uint64 {
	t.Helper()
	a.must(t, step(id, model.OpStart, model.Args{}))
	a.must(t, step(id+1, model.OpClone, model.Args{From: "p"}))
	a.must(t, step(id+2, model.OpFollow, model.Args{From: "p", Epoch: 1}))
	return id + 3
}
