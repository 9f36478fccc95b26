package harness

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// parseHistory parses lines such as "A 10-20" (A accepted a write between these milliseconds), "A
// 10-20 refused", and "A@1 5" (A is the primary of epoch 1 from 5 ms on).
func parseHistory(t *testing.T, lines ...string) (writes []Attempt, epochs []Epoch) {
	t.Helper()
	zero := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	at := func(ms int) time.Time { return zero.Add(time.Duration(ms) * time.Millisecond) }
	kinds := map[string]Outcome{"": Acknowledged, "accepted": Accepted, "refused": Refused, "unknown": Unknown}
	for i, l := range lines {
		var instance, kind string
		var epoch uint64
		var from, to int
		if name, rest, ok := strings.Cut(l, "@"); ok {
			if _, err := fmt.Sscanf(rest, "%d %d", &epoch, &from); err != nil {
				t.Fatalf("%q: %v", l, err)
			}
			epochs = append(epochs, Epoch{epoch, name, at(from)})
			continue
		}
		if n, err := fmt.Sscanf(l, "%s %d-%d %s", &instance, &from, &to, &kind); n < 3 {
			t.Fatalf("%q: %v", l, err)
		}
		writes = append(writes, Attempt{instance, fmt.Sprint("key-", i), at(from), at(to), kinds[kind]})
	}
	return writes, epochs
}

func TestCheckerDetectsSplitBrain(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		record []string
		want   int // the number of violations
	}{
		{"one primary", []string{"A@1 0", "A 10-20", "A 20-30", "A 25-40"}, 0},
		{"a failover", []string{"A@1 0", "B@2 100", "A 10-20", "A 80-95", "B 90-130", "B 130-140"}, 0},
		{"sent before the end of an epoch and answered long after", []string{"A@1 0", "B@2 100", "A 90-200", "B 120-130"}, 0},
		{"a second primary beside the first", []string{"A@1 0", "A 10-20", "B 30-40", "A 50-60"}, 1},
		{"the old primary accepts a write in the new epoch", []string{"A@1 0", "B@2 100", "A 10-20", "A 101-120"}, 1},
		{"writes of both primaries overlap the change of epoch", []string{"A@1 0", "B@2 100", "B 90-100", "A 99-101", "A 100-101"}, 0},
		{"the new primary accepts a write before its epoch", []string{"A@1 0", "B@2 100", "B 80-99", "B 110-120"}, 1},
		{"failover and failback", []string{"A@1 0", "B@2 100", "A@3 200", "A 10-20", "B 110-120", "A 210-220"}, 0},
		{"the old primary accepts a write between failover and failback", []string{"A@1 0", "B@2 100", "A@3 200", "A 10-20", "B 110-120", "A 130-140", "B 150-160", "A 210-220"}, 1},
		{"a write overlaps the failback", []string{"A@1 0", "B@2 100", "A@3 200", "A 190-201", "B 195-200"}, 0},
		{"a write of the previous epoch follows one of the new epoch", []string{"A@1 0", "B@2 100", "A@3 200", "A 190-201", "B 202-203"}, 1},
		{"two instances alternate within one epoch", []string{"A@1 0", "A 10-11", "B 12-13", "A 14-15", "B 16-17", "A 18-19"}, 2},
		{"a write on an instance that is never the primary", []string{"A@1 0", "C 10-20"}, 1},
		{"refused and indeterminate writes do not count", []string{"A@1 0", "A 10-20", "B 30-40 refused", "B 30-40 unknown", "A 50-60"}, 0},
		{"unreplicated writes count", []string{"A@1 0", "A 10-20", "B 30-40 accepted", "A 50-60"}, 1},
		{"an epoch is missing from the record", []string{"A@1 0", "B@3 100", "A 10-20", "B 110-120"}, 1},
		{"no epoch is committed", []string{"A 10-20"}, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			writes, epochs := parseHistory(t, c.record...)
			if _, got := EpochViolations(writes, epochs); len(got) != c.want {
				t.Errorf("got %d problems, want %d: %q", len(got), c.want, got)
			}
			slices.Reverse(writes) // the order of recording must not matter
			if _, got := EpochViolations(writes, epochs); len(got) != c.want {
				t.Errorf("in another order: got %d problems, want %d: %q", len(got), c.want, got)
			}
		})
	}
}

func TestCheckerDetectsLostWrites(t *testing.T) {
	t.Parallel()
	writes, epochs := parseHistory(t, "A@1 0", "B@2 100", "A 10-20", "A 30-40", "A 50-60 unknown", "A 60-70 refused", "B 110-120", "B 130-140 accepted")
	held := map[string]string{}
	for _, w := range writes {
		held[w.Key] = ValueOf(w.Key)
	}
	if lost := MissingWrites(writes, Acknowledged, held); len(lost) > 0 {
		t.Errorf("all writes are present, but %v are reported as missing", lost)
	}
	delete(held, "key-2")
	delete(held, "key-4")           // its outcome is unknown
	delete(held, "key-5")           // was refused
	held["key-6"] = "another value" // a wrong value counts as lost
	delete(held, "key-7")
	keys := func(all []Attempt) (out []string) {
		for _, w := range all {
			out = append(out, w.Key)
		}
		return out
	}
	lost := MissingWrites(writes, Acknowledged, held)
	if got, want := keys(lost), []string{"key-2", "key-6"}; !slices.Equal(got, want) {
		t.Errorf("acknowledged and missing: got %q, want %q", got, want)
	}
	if got, want := keys(MissingWrites(writes, Accepted, held)), []string{"key-7"}; !slices.Equal(got, want) {
		t.Errorf("accepted and missing: got %q, want %q", got, want)
	}
	found, _ := EpochViolations(writes, epochs)
	one := len("*3\r\n$3\r\nset\r\n$5\r\nkey-2\r\n$14\r\nvalue of key-2\r\n")
	if got := LostBytes(writes, found, epochs, lost); len(got) != 2 || got[1] != one || got[2] != one {
		t.Errorf("lost bytes by epoch: got %v, want %d in epochs 1 and 2", got, one)
	}
}

func TestGapIsMeasuredBetweenAcknowledgements(t *testing.T) {
	t.Parallel()
	writes, _ := parseHistory(t, "A 0-10", "A 10-20", "B 20-30 refused", "B 40-50 accepted", "B 110-120", "B 120-125")
	zero := writes[0].Sent
	at := func(ms int) time.Time { return zero.Add(time.Duration(ms) * time.Millisecond) }
	for _, c := range []struct {
		least    Outcome
		from, to int
		want     int
	}{
		{Acknowledged, 0, 130, 100}, {Accepted, 0, 130, 70}, {Acknowledged, 0, 15, 10}, {Acknowledged, 122, 200, 75}, {Acknowledged, 200, 300, 100},
	} {
		if got, want := Gap(writes, c.least, at(c.from), at(c.to)), time.Duration(c.want)*time.Millisecond; got != want {
			t.Errorf("between %d and %d: got %v, want %v", c.from, c.to, got, want)
		}
	}
}
