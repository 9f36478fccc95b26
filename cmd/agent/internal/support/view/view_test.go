package view

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"math"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/spf13/cobra"

	"ferryman/agent/rpc"
	"ferryman/model"
)

// electingAgent has no leader for a number of reports, then has one for a single report.
type electingAgent struct {
	rpc.Control
	leaderless atomic.Int32
}

func (a *electingAgent) Report(context.Context) (model.Report, error) {
	if a.leaderless.Add(-1) != -1 {
		return model.Report{}, rpc.NotLeader{}
	}
	return model.Report{}, nil
}

func TestWatchThatBeginsWithoutALeader(t *testing.T) {
	for name, tt := range map[string]struct {
		leaderless int32
		timeout    string
		want       error
	}{
		"election":  {2, "1m", nil},
		"no quorum": {math.MaxInt32, "4s", model.ErrNotLeader},
	} {
		agent, socket := &electingAgent{}, filepath.Join(t.TempDir(), "s")
		agent.leaderless.Store(tt.leaderless)
		ln, err := rpc.ListenControl(socket)
		if err != nil {
			t.Fatal(err)
		}
		var server sync.WaitGroup
		server.Go(func() { _ = rpc.NewControlServer(agent, slog.New(slog.DiscardHandler)).Run(t.Context(), ln) })
		t.Cleanup(server.Wait)

		var v Viewer
		page := Page{Data: func(model.Report) any { return "" }, Done: func(model.Report) (bool, error) { return true, nil }}
		c := &cobra.Command{SilenceErrors: true, RunE: func(c *cobra.Command, _ []string) error { return v.Show(c, page) }}
		v.AddFlags(c, true)
		c.SetOut(io.Discard)
		c.SetArgs([]string{"--watch", "-o", "json", "--socket", socket, "--timeout", tt.timeout})
		if err := c.ExecuteContext(t.Context()); !errors.Is(err, tt.want) {
			t.Errorf("%s: got %v, want %v", name, err, tt.want)
		}
	}
}
