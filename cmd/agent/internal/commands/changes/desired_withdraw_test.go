package changes

import (
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"ferryman/agent/rpc"
	"ferryman/agent/source"
	"ferryman/agent/state"
	"ferryman/model"
)

// fileCluster is an agent whose cluster accepts its desired state file at once, and refuses to
// stop.
type fileCluster struct {
	rpc.Control
	path string
	// react changes each report that has `stopped: true` in its file.
	react func(*model.Report, model.Accepted)

	mu       sync.Mutex
	accepted *model.Accepted
}

func (f *fileCluster) Report(context.Context) (model.Report, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := model.Report{Time: time.Now(), State: model.State{Format: state.Format, Cluster: "orders-1"}}
	text, err := os.ReadFile(f.path)
	if err != nil {
		return r, err
	}
	doc, err := source.Parse(text, f.path)
	before := f.accepted
	r.State.Accepted = &model.Accepted{Document: doc, Digest: source.Digest(doc)}
	if doc.Stopped {
		r.Decision.Waits = []model.Wait{{Rule: model.RuleShutdown, Code: "shutdown-refused", Reason: "table t is NOLOGGING"}}
		if before != nil && f.react != nil {
			f.react(&r, *before)
		}
	}
	f.accepted = r.State.Accepted
	return r, err
}

func TestRefusedChangeIsWithdrawn(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		initial string
		react   func(*model.Report, model.Accepted)
		// The text of the error, and the desired state afterwards.
		want       string
		generation uint64
		stopped    bool
		nodes      int
	}{
		"the stop is refused":          {want: "has been withdrawn", generation: 3, nodes: 5},
		"another command asked for it": {initial: "stopped: true\n", want: "remains pending", generation: 2, stopped: true, nodes: 5},
		"the stop has begun after all": {want: "has begun", generation: 2, stopped: true, nodes: 5,
			react: func(r *model.Report, _ model.Accepted) {
				r.State.Shutdown = &model.Shutdown{Phase: model.ShutdownStopping}
			}},
		"someone has published since": {want: "someone else", generation: 2, stopped: true, nodes: 5,
			react: func(r *model.Report, before model.Accepted) {
				if before.Document.Stopped {
					r.State.Accepted.Document.Generation++
				}
			}},
		"the desired state is rejected": {want: "not today", generation: 1, nodes: 3,
			react: func(r *model.Report, before model.Accepted) {
				r.State.Refused = &model.Refusal{Digest: r.State.Accepted.Digest, Reason: "not today", At: r.Time}
				r.State.Accepted = &before
			}},
	} {
		dir, err := os.MkdirTemp("", "withdraw") // the path of a socket must be short
		if err != nil {
			t.Fatal(err)
		}
		defer os.RemoveAll(dir)
		agent := &fileCluster{path: filepath.Join(dir, "desired.yaml"), react: tt.react}
		config, socket := filepath.Join(dir, "agent.yaml"), filepath.Join(dir, "control")
		for path, text := range map[string]string{
			agent.path: "generation: 1\nnodes: 3\n" + tt.initial,
			config:     "node: {name: n1, address: '127.0.0.1:7440', witness: true}\nsource: {file: " + agent.path + "}\n",
		} {
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		listener, err := rpc.ListenControl(socket)
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		var server sync.WaitGroup
		server.Go(func() { _ = rpc.NewControlServer(agent, slog.New(slog.DiscardHandler)).Run(ctx, listener) })

		c := desiredSetCommand()
		c.SetOut(io.Discard)
		c.SetErr(io.Discard)
		c.SetArgs([]string{"stopped=true", "nodes=5", "--wait", "--yes", "--config", config, "--socket", socket})
		if err := c.ExecuteContext(ctx); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", name, err, tt.want)
		}
		stop()
		server.Wait()
		text, _ := os.ReadFile(agent.path)
		if doc, err := source.Parse(text, agent.path); err != nil || doc.Generation != tt.generation || doc.Stopped != tt.stopped || doc.Nodes != tt.nodes {
			t.Errorf("%s: the file has become\n%s(%v)", name, text, err)
		}
	}
}
