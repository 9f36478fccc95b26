// Package fleetstore keeps each cluster's last report, older events and history for the api-server.
// Writes go to memory and reach the bbolt file at the next Flush. A slow, full or damaged disk
// therefore delays no request; the unwritten data are lost only if the server restarts.
package fleetstore

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// Store is safe for concurrent use. The zero value keeps everything in memory.
type Store struct {
	db *bolt.DB
	// damage is set once bbolt has panicked. It may still hold its locks, so db is not used again.
	damage atomic.Pointer[error]

	flushing sync.Mutex // keeps an older value from overwriting a newer one

	mu      sync.Mutex
	pending map[string]map[string][]byte // unwritten values, by cluster and key
}

// Open opens or creates the file at path.
func Open(path string) (*Store, error) {
	s := &Store{}
	err := s.guarded(func() (err error) {
		s.db, err = bolt.Open(path, 0o600, &bolt.Options{Timeout: time.Second, FreelistType: bolt.FreelistMapType})
		return err
	})
	if errors.Is(err, bolterrors.ErrTimeout) {
		err = errors.New("another process is using the file")
	} else if errors.Is(err, bolterrors.ErrInvalid) || errors.Is(err, bolterrors.ErrChecksum) {
		err = damaged(err)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot open %s: %w", path, err)
	}
	return s, nil
}

// Close writes what is pending and closes the file.
func (s *Store) Close() error {
	if s.db == nil {
		return nil
	}
	err := s.Flush()
	if s.damage.Load() != nil {
		return err
	}
	return errors.Join(err, s.db.Close())
}

func damaged(cause any) error {
	return fmt.Errorf("the file is damaged (%v); stop the api-server and delete it", cause)
}

// guarded returns a panic as an error, because that is how bbolt reacts to a damaged file.
func (s *Store) guarded(f func() error) (err error) {
	if earlier := s.damage.Load(); earlier != nil {
		return *earlier
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if cause := recover(); cause != nil {
			err = damaged(cause)
			s.damage.Store(new(err))
		}
	}()
	return f()
}

func (s *Store) put(cluster, key string, value []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending == nil {
		s.pending = map[string]map[string][]byte{}
	}
	if s.pending[cluster] == nil {
		s.pending[cluster] = map[string][]byte{}
	}
	values := s.pending[cluster]
	values[key] = value
	if len(values) > maxPending { // the file is absent or failing
		keys := slices.Sorted(maps.Keys(values))
		for _, old := range expired(keys, time.Now(), maxPending/4) {
			delete(values, old)
		}
	}
}

// maxPending limits the unwritten values that are kept in memory for each cluster.
const maxPending = 2000

// scan returns the values whose keys have the prefix and are at least prefix+from, in key order.
func (s *Store) scan(cluster, prefix, from string) ([][]byte, error) {
	// Read memory before the file, so that a value moved by a concurrent Flush is not missed.
	found := map[string][]byte{}
	s.mu.Lock()
	for key, value := range s.pending[cluster] {
		if strings.HasPrefix(key, prefix) && key >= prefix+from {
			found[key] = value
		}
	}
	s.mu.Unlock()
	var err error
	if s.db != nil && s.damage.Load() == nil { // Flush reports the damage
		err = s.guarded(func() error {
			return s.db.View(func(tx *bolt.Tx) error {
				defer unmapPages(tx)
				b := tx.Bucket([]byte(cluster))
				if b == nil {
					return nil
				}
				c := b.Cursor()
				for k, v := c.Seek([]byte(prefix + from)); bytes.HasPrefix(k, []byte(prefix)); k, v = c.Next() {
					if _, newer := found[string(k)]; !newer {
						found[string(k)] = bytes.Clone(v)
					}
				}
				return nil
			})
		})
	}
	values := make([][]byte, 0, len(found))
	for _, key := range slices.Sorted(maps.Keys(found)) {
		values = append(values, found[key])
	}
	return values, err
}

// Flush writes the pending values in one transaction. After an error they stay pending.
func (s *Store) Flush() error {
	if s.db == nil {
		return nil
	}
	s.flushing.Lock()
	defer s.flushing.Unlock()
	s.mu.Lock()
	batch := make(map[string]map[string][]byte, len(s.pending))
	for cluster, values := range s.pending {
		batch[cluster] = maps.Clone(values)
	}
	s.mu.Unlock()
	if len(batch) == 0 && s.damage.Load() == nil {
		return nil
	}
	err := s.update(func(tx *bolt.Tx) error {
		for cluster, values := range batch {
			b, err := tx.CreateBucketIfNotExists([]byte(cluster))
			if err != nil {
				return err
			}
			if err := write(b, values); err != nil {
				return err
			}
			unmapPages(tx)
		}
		return nil
	})
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for cluster, written := range batch {
		values := s.pending[cluster]
		maps.DeleteFunc(values, func(key string, value []byte) bool { return bytes.Equal(value, written[key]) })
		if len(values) == 0 {
			delete(s.pending, cluster)
		}
	}
	return nil
}

func (s *Store) update(f func(*bolt.Tx) error) error {
	if err := s.guarded(func() error { return s.db.Update(f) }); err != nil {
		return fmt.Errorf("cannot write %s: %w", s.db.Path(), err)
	}
	return s.guarded(func() error { // the commit read pages too
		return s.db.View(func(tx *bolt.Tx) error {
			unmapPages(tx)
			return nil
		})
	})
}

// unmapPages drops the pages that bbolt has read from this process's resident memory, which would
// otherwise grow to the file's size. The open transaction keeps bbolt from remapping meanwhile.
func unmapPages(tx *bolt.Tx) {
	// This is only advice, so a failure does not matter.
	_, _, _ = syscall.Syscall(syscall.SYS_MADVISE, tx.DB().Info().Data, uintptr(tx.Size()),
		syscall.MADV_DONTNEED)
}
