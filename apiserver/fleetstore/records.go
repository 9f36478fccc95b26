package fleetstore

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"math"
	"slices"
	"strings"
	"time"

	bolt "go.etcd.io/bbolt"

	"ferryman/apiserver/fleet"
	"ferryman/model"
)

// Each cluster has a bucket with these keys and key prefixes.
const (
	keyReport    = "r" // the arrival time, followed by the compressed report
	keyOutages   = "o"
	keyRecovery  = "v"
	prefixEvent  = "e" // followed by the event's time and sequence number
	prefixSample = "s" // followed by the sample's time
)

// serverBucket holds the server's own data. No cluster name starts with a dot.
const (
	serverBucket = ".server"
	keySessions  = "c"
)

// maxEventSize is the largest encoded event that is kept.
const maxEventSize = 16 << 10

// timeKey encodes t so that byte order is time order.
func timeKey(t time.Time) string {
	return string(binary.BigEndian.AppendUint64(nil, uint64(max(0, t.UnixMicro()))))
}

func decodeTime(raw []byte) time.Time {
	return time.UnixMicro(int64(binary.BigEndian.Uint64(raw) & math.MaxInt64)).UTC()
}

// PutReport stores a cluster's last report, in whatever encoding the caller uses.
func (s *Store) PutReport(cluster string, report []byte, arrived time.Time) {
	s.put(cluster, keyReport, append([]byte(timeKey(arrived)), report...))
}

// Report returns what PutReport stored, or nil.
func (s *Store) Report(cluster string) (report []byte, arrived time.Time, err error) {
	values, err := s.scan(cluster, keyReport, "")
	if len(values) == 0 || len(values[0]) <= 8 {
		return nil, time.Time{}, err
	}
	return values[0][8:], decodeTime(values[0]), err
}

// Recovery is a cluster's latest `ferryman recover`.
type Recovery struct {
	Cluster string         `json:"cluster"` // its ID
	At      time.Time      `json:"at"`
	Removed []model.NodeID `json:"removed"`
}

// PutRecovery replaces a cluster's recovery.
func (s *Store) PutRecovery(cluster string, r Recovery) {
	s.putJSON(cluster, keyRecovery, r, math.MaxInt)
}

// Recovery returns what PutRecovery stored, or the zero value.
func (s *Store) Recovery(cluster string) (Recovery, error) {
	all, err := scanJSON[Recovery](s, cluster, keyRecovery, "")
	if len(all) == 0 {
		return Recovery{}, err
	}
	return all[0], err
}

// PutOutages replaces a cluster's outages.
func (s *Store) PutOutages(cluster string, outages []fleet.Outage) {
	s.putJSON(cluster, keyOutages, outages, math.MaxInt)
}

// Outages returns what PutOutages stored.
func (s *Store) Outages(cluster string) ([]fleet.Outage, error) {
	lists, err := scanJSON[[]fleet.Outage](s, cluster, keyOutages, "")
	return slices.Concat(lists...), err
}

// PutEvent stores an event. Storing it again has no effect.
func (s *Store) PutEvent(cluster string, e model.Event) {
	if len(e.Text) > maxEventSize/4 {
		e.Text = strings.ToValidUTF8(e.Text[:maxEventSize/4], "") + "…"
	}
	key := binary.BigEndian.AppendUint64([]byte(prefixEvent+timeKey(e.Time)), e.Seq)
	s.putJSON(cluster, string(key), e, maxEventSize)
}

// Events returns a cluster's stored events, oldest first.
func (s *Store) Events(cluster string) ([]model.Event, error) {
	return scanJSON[model.Event](s, cluster, prefixEvent, "")
}

// PutSample stores a sample, replacing any with the same time.
func (s *Store) PutSample(cluster string, sample fleet.Sample) {
	s.putJSON(cluster, prefixSample+timeKey(sample.Time), sample, math.MaxInt)
}

// Samples returns a cluster's samples from the given time on, oldest first.
func (s *Store) Samples(cluster string, from time.Time) ([]fleet.Sample, error) {
	return scanJSON[fleet.Sample](s, cluster, prefixSample, timeKey(from))
}

// Secret returns a random key that stays the same for as long as the file exists.
func (s *Store) Secret() []byte {
	const key = "k"
	if values, _ := s.scan(serverBucket, key, ""); len(values) > 0 { // if it is unreadable, replace it
		return values[0]
	}
	secret := []byte(rand.Text())
	s.put(serverBucket, key, secret)
	return secret
}

// PutSessions replaces the expiry times of the browsers' sessions, by ID.
func (s *Store) PutSessions(expires map[string]time.Time) {
	s.putJSON(serverBucket, keySessions, expires, math.MaxInt)
}

// Sessions returns what PutSessions stored. If that is unreadable, the browsers must sign in again.
func (s *Store) Sessions() map[string]time.Time {
	if all, _ := scanJSON[map[string]time.Time](s, serverBucket, keySessions, ""); len(all) > 0 && all[0] != nil {
		return all[0]
	}
	return map[string]time.Time{}
}

// putJSON stores value unless it is larger than limit, or has a time that JSON cannot express.
func (s *Store) putJSON(cluster, key string, value any, limit int) {
	if raw, err := json.Marshal(value); err == nil && len(raw) <= limit {
		s.put(cluster, key, raw)
	}
}

func scanJSON[T any](s *Store, cluster, prefix, from string) ([]T, error) {
	values, err := s.scan(cluster, prefix, from)
	all := make([]T, 0, len(values))
	for _, raw := range values {
		var one T
		if bad := json.Unmarshal(raw, &one); bad != nil {
			err = errors.Join(err, bad)
			continue
		}
		all = append(all, one)
	}
	return all, err
}

// write puts values in a cluster's bucket, and deletes the oldest events beyond fleet.MaxEvents.
// The bucket's sequence number holds the event count, so that counting needs no scan.
func write(b *bolt.Bucket, values map[string][]byte) error {
	b.FillPercent = 0.9 // keys are appended in time order
	events := b.Sequence()
	for key, value := range values {
		if strings.HasPrefix(key, prefixEvent) && b.Get([]byte(key)) == nil {
			events++
		}
		if err := b.Put([]byte(key), value); err != nil {
			return err
		}
	}
	err := deleteWhile(b, prefixEvent, func(string) bool {
		if events <= fleet.MaxEvents {
			return false
		}
		events--
		return true
	})
	return errors.Join(err, b.SetSequence(events))
}

// deleteWhile deletes the keys with the prefix, in order, up to the first that is not old.
func deleteWhile(b *bolt.Bucket, prefix string, old func(key string) bool) error {
	var keys []string // a cursor may skip a key after a deletion
	cursor := b.Cursor()
	k, _ := cursor.Seek([]byte(prefix))
	for ; strings.HasPrefix(string(k), prefix) && old(string(k)); k, _ = cursor.Next() {
		keys = append(keys, string(k))
	}
	for _, key := range keys {
		if err := b.Delete([]byte(key)); err != nil {
			return err
		}
	}
	return nil
}

// Prune deletes expired samples, and everything about a cluster that is no longer served and has
// not reported for fleet.Retention.
func (s *Store) Prune(now time.Time, served func(cluster string) bool) error {
	if s.db == nil {
		return nil
	}
	return s.update(func(tx *bolt.Tx) error {
		oldestSample := prefixSample + timeKey(now.Add(-fleet.SampleRetention))
		var clusters []string
		cursor := tx.Cursor()
		for k, _ := cursor.First(); k != nil; k, _ = cursor.Next() {
			clusters = append(clusters, string(k))
		}
		for _, name := range clusters {
			b := tx.Bucket([]byte(name))
			report := b.Get([]byte(keyReport))
			var err error
			if len(report) > 8 && now.Sub(decodeTime(report)) > fleet.Retention && !served(name) {
				err = tx.DeleteBucket([]byte(name))
			} else {
				err = deleteWhile(b, prefixSample, func(key string) bool { return key < oldestSample })
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// expired returns those of the sorted keys that are samples past their retention, or are not among
// the newest keep events or the newest keep samples.
func expired(keys []string, now time.Time, keep int) (old []string) {
	oldestSample, seen := prefixSample+timeKey(now.Add(-fleet.SampleRetention)), map[string]int{}
	for _, key := range slices.Backward(keys) {
		prefix := key[:1]
		seen[prefix]++
		if seen[prefix] > keep || prefix == prefixSample && key < oldestSample {
			old = append(old, key)
		}
	}
	return old
}
