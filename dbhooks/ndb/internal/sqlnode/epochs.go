package sqlnode

import (
	"context"
	"database/sql"
	"regexp"
	"sync"
	"time"

	"ferryman/dbhooks/ndb/internal/configini"
	"ferryman/dbhooks/ndb/internal/product"
	"ferryman/dbhooks/ndb/internal/sqlrow"
	"ferryman/model"
)

// When a data node falls silent, commits wait until NDB has missed four of its heartbeats, although
// reads may succeed. The data nodes complete an epoch together, with or without writes, so the
// epochs stop as well. Watching them needs no write.

const (
	// EpochDelayLimit is how overdue an epoch must be for commits to count as stalled.
	EpochDelayLimit = 5 * time.Second
	// minEpochSamples is how many samples must show a stall, in case this host was only suspended.
	minEpochSamples  = 4
	epochSampleEvery = 900 * time.Millisecond
	// epochTimeout is short, because a slow status would make the server look hung.
	epochTimeout = 250 * time.Millisecond
)

// latestEpochs matches the last epoch that the SQL node has seen complete, and that of its own last
// commit, which can advance while a large transaction holds up the former. The first is zero until
// the node receives epochs.
var latestEpochs = regexp.MustCompile(`latest_epoch=[1-9]\d*, latest_trans_epoch=\d+`)

// epochWatch notices when an SQL node's epochs stop advancing.
type epochWatch struct {
	mu          sync.Mutex
	epochs      string    // as matched by latestEpochs
	first, last time.Time // of the samples with that value
	samples     int
}

// Stalled takes a sample if one is due, and reports whether the epochs have stopped.
func (w *epochWatch) Stalled(now time.Time, interval time.Duration, read func() string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now.Sub(w.last) >= epochSampleEvery {
		if epochs := read(); epochs != w.epochs || epochs == "" {
			w.epochs, w.first, w.samples = epochs, now, 0
		}
		w.last = now
		w.samples++
	}
	return w.samples >= minEpochSamples && w.last.Sub(w.first) >= interval+EpochDelayLimit
}

// StalledFor returns how long ago the epochs last advanced, or zero if they are unknown. A stall
// is noticed only seconds after that.
func (w *epochWatch) StalledFor(now time.Time) model.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if since := now.Sub(w.first); w.epochs != "" && since < 2*StallGrace { // older ones predate an absence
		return model.Duration(since)
	}
	return 0
}

// ReadEpochs returns "" if the epochs are unknown, which is no evidence of a stall.
func ReadEpochs(ctx context.Context, db *sql.DB) string {
	ctx, cancel := context.WithTimeout(ctx, epochTimeout)
	defer cancel()
	rows, _ := sqlrow.Query(ctx, db, "SHOW ENGINE NDBCLUSTER STATUS")
	for _, r := range rows {
		if r["name"] == "binlog" {
			return latestEpochs.FindString(r["status"])
		}
	}
	return ""
}

// epochInterval returns the longest time between two epochs of a healthy cluster.
func epochInterval(parameters map[string]string) time.Duration {
	value, set := configini.Params(model.ParametersOf(parameters, product.RoleData)).Get("TimeBetweenEpochs")
	if !set {
		return 100 * time.Millisecond
	}
	if ms, err := configini.ParseSize(value); err == nil && ms > 0 {
		return time.Duration(ms) * time.Millisecond
	}
	return 32 * time.Second // each epoch is a global checkpoint, and this is their longest interval
}
