package reconcile_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent/reconcile"
	"ferryman/agent/state"
	"ferryman/model"
)

// eventSink is an api-server that records the newest event that it has received.
type eventSink struct {
	apiServer
	lock  sync.Mutex
	event uint64
	down  bool
}

func (s *eventSink) Report(_ context.Context, r model.Report) error {
	s.lock.Lock()
	defer s.lock.Unlock()
	s.reports.Add(1)
	if s.down {
		return model.ErrUnavailable
	}
	s.event = r.State.LastEvent
	return nil
}

// setDown starts or ends an outage, and returns the newest event.
func (s *eventSink) setDown(down bool) uint64 {
	s.lock.Lock()
	defer s.lock.Unlock()
	s.down = down
	return s.event
}

func TestEventsAreReportedPromptly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g, sink := newGroup(t, append(bootstrapped(), frozen())...), &eventSink{}
		_, stop := lead(g, &nodes{g: g, calls: map[uint64]int{}}, func(c *reconcile.Config) { c.Hosts = sink })
		defer stop()
		kinds := []model.RequestKind{model.RequestFreeze, model.RequestUnfreeze}
		emit := func() uint64 {
			kinds[0], kinds[1] = kinds[1], kinds[0]
			g.commit(t, state.Command{Request: &model.Request{Kind: kinds[0], By: "test"}})
			s, _ := g.store.State()
			return s.LastEvent
		}
		time.Sleep(10 * time.Second)
		before := sink.reports.Load()
		var event uint64
		for range 20 {
			event = emit()
			time.Sleep(49 * time.Millisecond)
		}
		time.Sleep(250 * time.Millisecond)
		if got, n := sink.setDown(true), sink.reports.Load()-before; got < event || n > 6 {
			t.Errorf("after a burst up to event %d, the server has event %d from %d reports", event, got, n)
		}

		event = emit()
		time.Sleep(5 * time.Second)
		sink.setDown(false)
		time.Sleep(2100 * time.Millisecond)
		if got := sink.setDown(false); got < event {
			t.Errorf("after an outage, the server has event %d, want %d", got, event)
		}

		time.Sleep(time.Minute)
		before = sink.reports.Load()
		time.Sleep(5 * time.Minute)
		if n := sink.reports.Load() - before; n != 10 {
			t.Errorf("an idle cluster sent %d reports in five minutes, want 10", n)
		}
	})
}
