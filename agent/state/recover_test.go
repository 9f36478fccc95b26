package state_test

import (
	"encoding/json"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/agent/state"
	"ferryman/agent/state/recovery"
	"ferryman/model"
)

// backupFile returns the contents of a backup file of s.
func backupFile(t *testing.T, s model.State) []byte {
	t.Helper()
	raw, err := json.Marshal(state.Backup{Format: s.Format, Index: 9, Term: 2, At: t0, State: s})
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func TestRecoverRebuildsTheClusterFromOneNode(t *testing.T) {
	t.Parallel()
	before := apply(t, keyed(t), transitions(want("n2", model.WantLeaving, false)))
	before.Failovers = []time.Time{t0, t0, t0}
	store := state.NewStore(slog.New(slog.DiscardHandler), func(err error) { t.Error(err) })
	if err := store.Restore(backupFile(t, before)); err != nil {
		t.Fatal(err)
	}
	if err := store.Recover(state.Recovery{Node: "id-n2", By: "anna", At: t0}); err != nil {
		t.Fatal(err)
	}
	s, index := store.State()
	if index != 9 || s.Primary != before.Primary {
		t.Errorf("at entry %d the primary is %+v, and was %+v", index, s.Primary, before.Primary)
	}
	if len(s.Failovers) > 0 {
		t.Error("earlier failovers still suspend the promotion of the survivor")
	}
	for id, m := range s.Members {
		alone := id == "id-n2"
		if m.Lost == alone || s.Admits(m.Name, m.Keys[0], t0) == alone || (m.Want == model.WantActive) != alone || slices.Contains(s.Departed, id) == alone {
			t.Errorf("%s is %+v; the departed nodes are %v", m.Name, m, s.Departed)
		}
	}
	if text := s.Events[len(before.Events)].Text; !strings.Contains(text, "anna rebuilt the cluster from node n2 alone") {
		t.Errorf("the event is %q", text)
	}
}

func TestRecoverRepeatsWhatTheSurvivorMissed(t *testing.T) {
	t.Parallel()
	before := keyed(t)
	before.Remote.ClusterKey, before.DatabaseCA = "old", &model.DatabaseCA{Current: "ca", Next: "lost", Rotating: true}
	store := state.NewStore(slog.New(slog.DiscardHandler), func(err error) { t.Error(err) })
	if err := store.Restore(backupFile(t, before)); err != nil {
		t.Fatal(err)
	}
	if err := store.Recover(state.Recovery{Node: "id-n2", At: t0, ClusterKey: "new", Missed: recovery.Missed{
		Nodes: []model.Outcast{{Name: "n3", Keys: []string{"key-n3"}}}, Keys: true, OldKeys: []string{"key-n1"},
		Closed: []string{"authority"}, Secrets: map[model.Secret]model.Rotation{model.SecretPassword: {ID: "lost"}}}}); err != nil {
		t.Fatal(err)
	}
	s, _ := store.State()
	_, revoked := s.Outcast("n3", "key-n3")
	for what, ok := range map[string]bool{
		"the revocation":    revoked && !s.Admits("n3", "key-n3", t0),
		"the members' keys": s.Renewal != nil && !s.Admits("n1", "key-n1", t0) && slices.Contains(s.Closed, "authority"),
		"the cluster's key": s.Remote.ClusterKey == "new" && slices.Contains(s.Remote.FormerKeys, "old"),
		"the database CA":   s.DatabaseCA.IsWanted(),
		"the password":      recovery.HasLostSecret(s, model.SecretPassword),
	} {
		if !ok {
			t.Errorf("the recovery has undone %s", what)
		}
	}
}

func TestReadBackup(t *testing.T) {
	t.Parallel()
	s := running(t)
	if b, err := state.ReadBackup(backupFile(t, s)); err != nil || b.State.Cluster != s.Cluster {
		t.Errorf("got %q, %v", b.State.Cluster, err)
	}
	s.Format = state.Format + 1
	for what, raw := range map[string][]byte{"install the version": backupFile(t, s), "not written by `ferryman save-state`": []byte(`{}`), "invalid backup": []byte("\x00")} {
		if _, err := state.ReadBackup(raw); err == nil || !strings.Contains(err.Error(), what) {
			t.Errorf("got %v, want %q", err, what)
		}
	}
}
