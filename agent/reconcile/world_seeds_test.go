package reconcile_test

import (
	"encoding/json"
	"errors"
	"flag"
	"os"
	"sync"
	"testing"
)

const bugSeedsFile = "testdata/bug-seeds.json"

var worldUpdate = flag.Bool("world.update", false, "record the seeds that expose planted bugs in "+bugSeedsFile)

// bugSeeds remembers one seed that exposes each planted bug. A change to the planner or the
// simulation can make a seed stale. The test then searches for another, which is slow until the
// result is recorded:
//
//	go test ./agent/reconcile -run PlantedBugs -world.update
type bugSeeds struct {
	mu    sync.Mutex
	seeds map[bug]uint64
}

func loadBugSeeds(t *testing.T) *bugSeeds {
	b := &bugSeeds{}
	data, err := os.ReadFile(bugSeedsFile)
	if err == nil {
		err = json.Unmarshal(data, &b.seeds)
	}
	if err != nil {
		t.Fatal(err)
	}
	if *worldUpdate {
		t.Cleanup(func() {
			data, err := json.MarshalIndent(b.seeds, "", "\t")
			if err == nil {
				err = os.WriteFile(bugSeedsFile, append(data, '\n'), 0o644)
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
	return b
}

// expose fails the test unless some seed makes the planted bug violate the invariant.
func (b *bugSeeds) expose(t *testing.T, plant bug, k kind, invariant string) {
	violated := map[string]int{}
	exposes := func(seed uint64) bool {
		var v violation
		if _, err := runWorld(seed, false, plant); errors.As(err, &v) {
			violated[v.invariant]++
		}
		return v.invariant == invariant
	}
	b.mu.Lock()
	seed, known := b.seeds[plant]
	b.mu.Unlock()
	if known && exposes(seed) {
		return
	}
	const limit = 10000
	for i := range uint64(limit) {
		if seed = uint64(k)*kinds + i + 1; exposes(seed) {
			t.Logf("the recorded seed is stale; -world.update records seed %d", seed)
			b.mu.Lock()
			defer b.mu.Unlock()
			b.seeds[plant] = seed
			return
		}
	}
	t.Errorf("none of %d seeds violated %s; other violations: %v", limit, invariant, violated)
}
