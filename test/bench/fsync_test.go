//go:build bench

package bench

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"
)

// fsyncTraceEnv names the directory in which scripts/bench-fsync has strace write a file for each
// thread.
const fsyncTraceEnv = "FERRYMAN_BENCH_FSYNCS"

type fsyncCall struct {
	path         string
	began, ended time.Time
}

var fsyncLine = regexp.MustCompile(`(?m)^([0-9.]+) f(?:data)?sync\(\d+<(.*?)>.* <([0-9.]+)>$`)

// readFsyncs returns the calls of all processes so far.
func readFsyncs(b *testing.B, dir string) (calls []fsyncCall) {
	files, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			b.Fatal(err)
		}
		for _, m := range fsyncLine.FindAllStringSubmatch(string(text), -1) {
			sinceEpoch, _ := time.ParseDuration(m[1] + "s")
			took, _ := time.ParseDuration(m[3] + "s")
			began := time.Unix(0, int64(sinceEpoch))
			calls = append(calls, fsyncCall{m[2], began, began.Add(took)})
		}
	}
	if len(calls) == 0 {
		b.Fatalf("%s has no fsync calls in the expected format", dir)
	}
	return calls
}

// consecutive returns the longest sequence of calls within a period that do not overlap. That is an
// upper bound, because it includes calls that nothing waited for.
func consecutive(calls []fsyncCall, from, until time.Time) (sequence []fsyncCall) {
	slices.SortFunc(calls, func(a, b fsyncCall) int { return a.ended.Compare(b.ended) })
	for _, call := range calls {
		if !call.began.Before(from) && !call.ended.After(until) {
			sequence, from = append(sequence, call), call.ended
		}
	}
	return sequence
}

// fsyncCounts holds the number of consecutive calls in each round.
type fsyncCounts []int

// awaitUpkeep separates traced rounds, as real switchovers are: an engine prepares for the next one
// within two seconds.
func awaitUpkeep() {
	if os.Getenv(fsyncTraceEnv) != "" {
		time.Sleep(3 * time.Second)
	}
}

// add counts the calls during a gap in the writes, if they are being traced.
func (c *fsyncCounts) add(b *testing.B, from time.Time, gap time.Duration) {
	dir := os.Getenv(fsyncTraceEnv)
	if dir == "" {
		return
	}
	calls := consecutive(readFsyncs(b, dir), from, from.Add(gap))
	*c = append(*c, len(calls))
	if os.Getenv("FERRYMAN_BENCH_TRACE") == "" {
		return
	}
	for _, call := range calls {
		b.Logf("fsync from %4d to %4d ms: %s",
			call.began.Sub(from).Milliseconds(), call.ended.Sub(from).Milliseconds(), call.path)
	}
}

// report reports the counts and resets them.
func (c *fsyncCounts) report(b *testing.B) {
	if counts := slices.Sorted(slices.Values(*c)); len(counts) > 0 {
		b.ReportMetric(float64(counts[len(counts)/2]), "fsyncs-median")
		b.ReportMetric(float64(slices.Max(counts)), "fsyncs-max")
	}
	*c = nil
}
