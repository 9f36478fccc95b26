package postgres

import (
	"maps"
	"testing"
	"time"
)

func TestOnlySendersThatHoldUpAShutdownAreStragglers(t *testing.T) {
	const current, moving, stuck, logical = 1, 2, 3, 4
	var all stragglers
	for second, look := range []struct {
		sent         map[int]lsn
		checkpointed bool
		since        map[int]int64
	}{
		{map[int]lsn{current: 90, moving: 10, stuck: 20, logical: 0}, false, map[int]int64{moving: 0, stuck: 0, logical: 0}},
		{map[int]lsn{current: 90, moving: 50, stuck: 20, logical: 0}, false, map[int]int64{moving: 1, stuck: 0, logical: 0}},
		{map[int]lsn{current: 90, moving: 90}, false, nil},
		// However long the checkpoint took, they get their time to send it.
		{map[int]lsn{current: 90, moving: 90}, true, map[int]int64{current: 3, moving: 3}},
	} {
		all = all.next(look.sent, look.checkpointed, time.Unix(int64(second), 0))
		if !maps.EqualFunc(all, look.since, func(s straggler, since int64) bool { return s.since.Unix() == since }) {
			t.Errorf("look %d: got %v, want them since the looks %v", second, all, look.since)
		}
	}
}

func TestSenderPatience(t *testing.T) {
	for title, want := range map[string]time.Duration{
		"agent 127.0.0.1(4000) streaming 0/3000000": stuckFor,
		"agent [local] START_REPLICATION":           stuckFor,
		"agent 127.0.0.1(4000)":                     untitledStuckFor,
	} {
		if got := senderPatience(title); got != want {
			t.Errorf("%q: got %s, want %s", title, got, want)
		}
	}
}
