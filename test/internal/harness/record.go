package harness

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Attempt is one attempt to write a unique key to one instance.
type Attempt struct {
	Instance       string
	Key            string
	Sent, Answered time.Time
	Outcome        Outcome
}

// Outcome is what the client knows about a write.
type Outcome int

const (
	Refused      Outcome = iota // nothing was written
	Unknown                     // it may have been written, or may still be
	Accepted                    // the instance has it, but maybe no replica does
	Acknowledged                // it is replicated as the configuration guarantees
)

func (a Attempt) Succeeded() bool { return a.Outcome == Accepted || a.Outcome == Acknowledged }

// Epoch is the committed term of one primary. It lasts until the next epoch is committed.
type Epoch struct {
	epoch    uint64
	instance string
	from     time.Time
}

// EpochViolations describes each write that an instance accepted while it was not the primary, or
// after a later primary had accepted one. found holds the index in epochs of each write, or -1.
//
// A write belongs to an epoch of its instance that began before the write was answered and ended
// after it was sent. That epoch must not precede the epoch of any write that finished before this
// one was sent. The earliest such epoch is chosen, because it constrains later writes least.
//
// All times come from one host. A jump of the wall clock can cause false reports, but cannot hide a
// violation.
func EpochViolations(writes []Attempt, epochs []Epoch) (found []int, problems []string) {
	for i := 1; i < len(epochs); i++ {
		if epochs[i].epoch != epochs[i-1].epoch+1 {
			problems = append(problems, fmt.Sprintf("nothing is known of the epochs between %d and %d", epochs[i-1].epoch, epochs[i].epoch))
		}
	}
	found = make([]int, len(writes))
	var bySent, byAnswer []int
	for i, w := range writes {
		if found[i] = -1; w.Succeeded() {
			bySent, byAnswer = append(bySent, i), append(byAnswer, i)
		}
	}
	slices.SortFunc(bySent, func(a, b int) int { return writes[a].Sent.Compare(writes[b].Sent) })
	slices.SortFunc(byAnswer, func(a, b int) int { return writes[a].Answered.Compare(writes[b].Answered) })
	floor, last := 0, -1 // the earliest possible epoch, and the write that set it
	for _, i := range bySent {
		w := writes[i]
		for len(byAnswer) > 0 && writes[byAnswer[0]].Answered.Before(w.Sent) {
			if before := byAnswer[0]; found[before] >= floor {
				floor, last = found[before], before
			}
			byAnswer = byAnswer[1:]
		}
		for r := floor; r < len(epochs); r++ {
			if epochs[r].covers(w, epochs[r+1:]) {
				found[i] = r
				break
			}
		}
		if found[i] < 0 {
			problems = append(problems, describeViolation(w, writes, last, epochs[min(floor, len(epochs)):]))
		}
	}
	return found, problems
}

// covers reports whether the write can belong to this epoch.
func (r Epoch) covers(w Attempt, later []Epoch) bool {
	return r.instance == w.Instance && !w.Answered.Before(r.from) && (len(later) == 0 || !w.Sent.After(later[0].from))
}

func describeViolation(w Attempt, writes []Attempt, last int, epochs []Epoch) string {
	const clock = "15:04:05.000000"
	text := fmt.Sprintf("%s took %s (%s to %s), and was not the primary then", w.Instance, w.Key, w.Sent.Format(clock), w.Answered.Format(clock))
	if last >= 0 {
		before := writes[last]
		text += fmt.Sprintf("; %s had taken %s by %s", before.Instance, before.Key, before.Answered.Format(clock))
	}
	for i, r := range epochs[:min(3, len(epochs))] {
		text += fmt.Sprintf("; epoch %d: %s from %s", epochs[i].epoch, r.instance, r.from.Format(clock))
	}
	return text
}

// MissingWrites returns the writes with the given outcome that are not in held.
func MissingWrites(writes []Attempt, of Outcome, held map[string]string) (lost []Attempt) {
	for _, w := range writes {
		if w.Outcome == of && held[w.Key] != ValueOf(w.Key) {
			lost = append(lost, w)
		}
	}
	return lost
}

func ValueOf(key string) string { return "value of " + key }

// Gap returns the longest time between from and to without a write whose outcome was least or
// better.
func Gap(writes []Attempt, least Outcome, from, to time.Time) (longest time.Duration) {
	answers := []time.Time{from}
	for _, w := range writes {
		if w.Outcome >= least && w.Answered.After(from) && w.Answered.Before(to) {
			answers = append(answers, w.Answered)
		}
	}
	slices.SortFunc(answers, time.Time.Compare)
	for i, at := range append(answers, to)[1:] {
		longest = max(longest, at.Sub(answers[i]))
	}
	return longest
}

// LostBytes returns the size of the lost writes in each epoch, in bytes of Redis's replication
// stream.
func LostBytes(writes []Attempt, found []int, epochs []Epoch, lost []Attempt) map[uint64]int {
	epochOfKey := map[string]uint64{}
	for i, w := range writes {
		if found[i] >= 0 {
			epochOfKey[w.Key] = epochs[found[i]].epoch
		}
	}
	out := map[uint64]int{}
	for _, w := range lost {
		key, value := w.Key, ValueOf(w.Key)
		out[epochOfKey[w.Key]] += len(fmt.Sprintf("*3\r\n$3\r\nset\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n", len(key), key, len(value), value))
	}
	return out
}

// Median returns the median, or the zero value for an empty slice.
func Median[T cmp.Ordered](all []T) (m T) {
	if all = slices.Sorted(slices.Values(all)); len(all) > 0 {
		m = all[len(all)/2]
	}
	return m
}
