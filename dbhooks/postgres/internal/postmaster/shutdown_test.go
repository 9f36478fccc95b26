package postmaster

import (
	"maps"
	"testing"
	"time"

	"ferryman/dbhooks/postgres/internal/wal"
)

func TestOnlySendersThatHoldUpAShutdownAreStragglers(t *testing.T) {
	const current, moving, stuck, logical = 1, 2, 3, 4
	var all Stragglers
	for second, look := range []struct {
		sent         map[int]wal.LSN
		checkpointed bool
		since        map[int]int64
	}{
		{map[int]wal.LSN{current: 90, moving: 10, stuck: 20, logical: 0}, false, map[int]int64{moving: 0, stuck: 0, logical: 0}},
		{map[int]wal.LSN{current: 90, moving: 50, stuck: 20, logical: 0}, false, map[int]int64{moving: 1, stuck: 0, logical: 0}},
		{map[int]wal.LSN{current: 90, moving: 90}, false, nil},
		// The senders' timeout restarts after the shutdown checkpoint, however long the checkpoint
		// took.
		{map[int]wal.LSN{current: 90, moving: 90}, true, map[int]int64{current: 3, moving: 3}},
	} {
		senders := map[int]senderProgress{}
		for pid, sent := range look.sent {
			senders[pid] = senderProgress{sent: sent}
		}
		all = all.next(senders, look.checkpointed, time.Unix(int64(second), 0))
		if !maps.EqualFunc(all, look.since, func(s straggler, since int64) bool { return s.since.Unix() == since }) {
			t.Errorf("look %d: got %v, want them since the looks %v", second, all, look.since)
		}
	}
}

func TestStuckWALSenderIsFoundByItsSendQueue(t *testing.T) {
	const idle, moving, stuck = 1, 2, 3
	first, second := time.Unix(1, 0), time.Unix(2, 0)
	all := Stragglers{}.next(map[int]senderProgress{idle: {}, moving: {queued: 5}, stuck: {queued: 9}}, false, first)
	all = all.next(map[int]senderProgress{idle: {}, moving: {queued: 7}, stuck: {queued: 9}}, false, second)
	if len(all) != 2 || !all[moving].since.Equal(second) || !all[stuck].since.Equal(first) {
		t.Errorf("got %v, want only the stuck sender to keep its time", all)
	}
}
