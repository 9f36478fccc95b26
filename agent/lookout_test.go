package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/source"
	"ferryman/agent/state/recovery"
	"ferryman/dbhooks"
	"ferryman/model"
)

type anyBackups struct{ dbhooks.BackupEngine }

func TestLookoutSeesHostsBehindAPartition(t *testing.T) {
	t.Parallel()
	other := newSite(t, "orders-1", t.TempDir())
	other.Node = "n3"
	other.own()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(source.HeaderLeaderless, "n4")
		_ = json.NewEncoder(w).Encode(model.Report{Time: time.Now(), View: model.View{Self: "b"},
			State: model.State{Cluster: "orders-1", Members: map[model.NodeID]model.Member{"b": {Name: "n2"}}}})
	}))
	cfg := config.Default()
	cfg.Node.Name, cfg.Source.URL = "n1", server.URL
	l, err := NewLookout(t.Context(), cfg, model.State{Cluster: "orders-1"})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	l.state, l.keeper.Engine = other.state, anyBackups{}
	if seen := l.Look(t.Context()); seen.Silent > 0 || len(seen.Problems) > 0 {
		t.Errorf("at first: got %+v", seen)
	}
	other.beat()
	want := []recovery.Sign{recovery.LeaderReports("n2"), recovery.Reports("n4"),
		recovery.RenewsHeartbeat("n1"), recovery.RenewsHeartbeat("n3")}
	if seen := l.Look(t.Context()); fmt.Sprint(seen.Signs) != fmt.Sprint(want) {
		t.Errorf("got %v, want %v", seen.Signs, want)
	}
	server.Close()
	if seen := l.Look(t.Context()); len(seen.Problems) != 1 || seen.Silent >= recovery.Silence {
		t.Errorf("without the server: got %+v", seen)
	}
}

func TestHungRepositoryDoesNotHideARecoveryInTheOther(t *testing.T) {
	t.Parallel()
	hung, working := t.TempDir(), t.TempDir()
	survivor, former := newSite(t, "orders-1", working), newSite(t, "orders-1", hung)
	survivor.own()
	survivor.state.Recovered = &model.Recovery{At: time.Now()}
	survivor.state.Members = map[model.NodeID]model.Member{"a": {}, "b": {Lost: true}}
	survivor.beat()
	former.own()
	pipe := filepath.Join(hung, "orders", "recovery.json")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	defer func() { // releases the reader
		if fd, err := syscall.Open(pipe, syscall.O_WRONLY|syscall.O_NONBLOCK, 0); err == nil {
			_ = syscall.Close(fd)
		}
	}()
	former.Engine, former.Log, former.state.SecondBackups = anyBackups{}, slog.New(slog.DiscardHandler), &model.BackupState{}
	former.state.Accepted.Document.Backups.Second = &model.SecondBackupPolicy{Repository: model.Repository{Path: working, Name: "orders"}}
	for id, excluded := range map[model.NodeID]bool{"a": false, "b": true, "joined later": true} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		if got := former.FindRecovery(ctx, id); got.At.IsZero() || got.Excludes != excluded {
			t.Errorf("%s: got %+v", id, got)
		}
		cancel()
	}
}
