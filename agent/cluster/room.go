package cluster

import (
	"bytes"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

const (
	// room is the space that the store reserves inside its file for use when the disk is full. It
	// is replenished when less than half remains. Moving the primary off a full disk takes about a
	// dozen small entries.
	room = 1 << 20
	// roomAgain is the delay before a failed reservation is retried.
	roomAgain = time.Minute
)

// roomKey is the key that is written and immediately shrunk to reserve space. Older agents ignore
// it.
var roomKey = []byte("ferryman-room")

// reservingStore is a store that stays writable for a while on a full disk. Its free pages remain
// in the file, where other processes cannot take them, and bbolt uses them first.
type reservingStore struct {
	*raftboltdb.BoltStore
	log *slog.Logger

	mu    sync.Mutex
	again time.Time // earliest time for the next attempt
}

func (s *reservingStore) StoreLog(entry *raft.Log) error { return s.StoreLogs([]*raft.Log{entry}) }

func (s *reservingStore) StoreLogs(entries []*raft.Log) error {
	if err := s.BoltStore.StoreLogs(entries); err != nil {
		return err
	}
	s.refillReserve()
	return nil
}

// refillReserve replenishes the reserve by writing a value too large for the free pages, which
// grows the file.
func (s *reservingStore) refillReserve() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Stats().FreeAlloc >= room/2 || time.Now().Before(s.again) {
		return
	}
	// Avoid zeros, which a sparse copy of the file could omit.
	err := s.Set(roomKey, bytes.Repeat([]byte("room"), room/4))
	if err == nil {
		err = s.Set(roomKey, []byte{0})
	}
	if err != nil {
		s.again = time.Now().Add(roomAgain)
		s.log.Warn("could not reserve disk space for the Raft store; free up space on the data directory's file system",
			"free", s.Stats().FreeAlloc, "want", room, "error", err)
	}
}
