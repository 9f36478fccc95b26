package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"ferryman/model"
)

// Applied is the result of a Raft log entry: its events, or the reason why it was refused.
type Applied struct {
	Events []model.Event
	Err    error
}

// Proposer commits a Raft log entry and returns the store's result.
type Proposer interface {
	Propose(ctx context.Context, data []byte) (index uint64, result any, err error)
}

// Propose commits a command that was planned on state s. The command may be refused if the state
// has changed since.
func Propose(ctx context.Context, s model.State, to Proposer, c Command) error {
	data, err := Encode(s, c)
	if err != nil {
		return err
	}
	_, result, err := to.Propose(ctx, data)
	if err != nil {
		return err
	}
	if applied, ok := result.(Applied); ok {
		return applied.Err
	}
	return errors.New("internal error: applying the change to the cluster state returned no result")
}

// Store holds the replicated state on one node. Only Raft modifies it, and a returned State is
// never modified.
type Store struct {
	log     *slog.Logger
	fail    func(error)
	created time.Time

	mu      sync.Mutex
	state   model.State
	index   uint64
	changed chan struct{}
}

// NewStore returns an empty store. It calls fail if a Raft log entry cannot be decoded; the node
// must then stop.
func NewStore(log *slog.Logger, fail func(error)) *Store {
	return &Store{log: log, fail: fail, created: time.Now(), changed: make(chan struct{})}
}

// State returns the state and the index of the last Raft log entry applied to it.
func (s *Store) State() (model.State, uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state, s.index
}

// Changed returns a channel that is closed with the next change.
func (s *Store) Changed() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changed
}

// Apply applies a Raft log entry and returns an Applied.
func (s *Store) Apply(index uint64, data []byte) any {
	c, err := Decode(data)
	if err != nil {
		s.fail(fmt.Errorf("apply log entry %d: %w", index, err))
		return Applied{Err: err}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	next, events, err := Apply(s.state, c)
	s.index = index
	if err != nil {
		s.log.Debug("command refused", "index", index, "reason", err)
		return Applied{Err: err}
	}
	s.set(next)
	for _, e := range events {
		s.logEvent(e)
	}
	return Applied{Events: events}
}

// logEvent logs an event of the current state. Raft replays its log whenever an agent starts, so
// events from before that are marked as past, and are not warnings.
func (s *Store) logEvent(e model.Event) {
	level, text := slog.LevelInfo, e.Text
	attrs := []any{"kind", e.Kind, "code", string(e.Code)}
	if e.Node != "" {
		// The key "node" already names the agent that logs.
		attrs = append(attrs, "event_node", s.state.NodeName(e.Node))
	}
	attrs = append(attrs, "step", e.Step, "event", e.Seq)
	switch {
	case e.Time.Before(s.created):
		text = fmt.Sprintf("past event (%s UTC): %s", e.Time.UTC().Format(time.DateTime), text)
		attrs = append(attrs, "replayed", true)
	case e.Bad:
		level = slog.LevelWarn
	}
	s.log.Log(context.Background(), level, text, attrs...)
}

func (s *Store) set(next model.State) {
	s.state = next
	close(s.changed)
	s.changed = make(chan struct{})
}

type snapshot struct {
	Format uint32      `json:"format"`
	Index  uint64      `json:"index"`
	State  model.State `json:"state"`
}

// Snapshot returns the state as JSON, readable by every agent that supports its format.
func (s *Store) Snapshot() ([]byte, error) {
	state, index := s.State()
	return json.Marshal(snapshot{Format: state.Format, Index: index, State: state})
}

// Restore replaces the state with that of a snapshot.
func (s *Store) Restore(data []byte) error {
	var snap snapshot
	if err := json.Unmarshal(data, &snap); err != nil {
		return fmt.Errorf("restore snapshot: %w", err)
	}
	if snap.Format > Format {
		err := fmt.Errorf("restore snapshot: %w", tooNew(snap.Format))
		s.fail(err)
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.index = snap.Index
	s.set(snap.State)
	return nil
}
