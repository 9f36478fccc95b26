package wal

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// LSN is a position in the WAL. Its text form is PostgreSQL's: "0/16B3748".
type LSN uint64

// ParseLSN parses PostgreSQL's text form of an LSN.
func ParseLSN(text string) (LSN, error) {
	high, low, _ := strings.Cut(text, "/")
	h, badHigh := strconv.ParseUint(high, 16, 32)
	l, badLow := strconv.ParseUint(low, 16, 32)
	if badHigh != nil || badLow != nil {
		return 0, fmt.Errorf("invalid LSN %q: expected a value such as 0/16B3748", text)
	}
	return LSN(h<<32 | l), nil
}

func (l LSN) String() string { return fmt.Sprintf("%X/%X", uint64(l)>>32, uint64(l)&0xFFFFFFFF) }

// UnmarshalText parses an LSN in PostgreSQL's text form, as found in query results.
func (l *LSN) UnmarshalText(text []byte) (err error) {
	*l, err = ParseLSN(string(text))
	return err
}

// Position is a server's position: an LSN on a timeline of a database system.
type Position struct {
	System   string // the system identifier
	Timeline uint32
	LSN      LSN
	Names    TimelineNames
}

// History returns the timeline's identifier, "SYSTEM/TIMELINE/NAME". LSNs are comparable only
// within one history.
func (p Position) History() string { return p.Names.History(p.System, p.Timeline) }

// IsWithin reports whether WAL that ends at position of history contains all WAL up to p.
func (p Position) IsWithin(history string, position uint64) bool {
	return SameHistory(history, p.History()) && uint64(p.LSN) <= position
}

// String returns the LSN and the timeline, for messages.
func (p Position) String() string { return fmt.Sprintf("LSN %s on timeline %d", p.LSN, p.Timeline) }

// TimelineNames distinguish timelines with the same number, which two standbys start if they are
// promoted at the same point. A name is the checksum of the first record that has a timestamp.
type TimelineNames map[uint32]string

// History returns the identifier of a timeline; see Position.History.
func (n TimelineNames) History(system string, timeline uint32) string {
	return fmt.Sprintf("%s/%d/%s", system, timeline, n[timeline])
}

// SameHistory reports whether two histories are equal. If the name of one is unknown, the timeline
// number decides.
func SameHistory(a, b string) bool {
	return a == b || strings.HasSuffix(a, "/") && strings.HasPrefix(b, a) ||
		strings.HasSuffix(b, "/") && strings.HasPrefix(a, b)
}

// Branch is a timeline and the LSN at which the next timeline forked from it.
type Branch struct {
	Timeline uint32
	End      LSN
}

// ParseBranches parses a timeline history file, which has one line per ancestor timeline.
//
// A recovery that stops before its target timeline began still names that timeline as the parent,
// with an LSN below those of earlier lines. Such an ancestor is returned with an empty extent.
func ParseBranches(text string) []Branch {
	var all []Branch
	for line := range strings.Lines(text) {
		words := strings.Fields(line)
		if len(words) < 2 || strings.HasPrefix(words[0], "#") {
			continue
		}
		timeline, err := strconv.ParseUint(words[0], 10, 32)
		if err != nil {
			continue
		}
		if end, err := ParseLSN(words[1]); err == nil {
			all = append(all, Branch{uint32(timeline), end})
		}
	}
	for i := len(all) - 2; i >= 0; i-- {
		all[i].End = min(all[i].End, all[i+1].End)
	}
	return all
}

// StoppedAtTarget reports whether, by a timeline history file, a recovery has stopped at a target
// since the given ancestor began. PostgreSQL writes the reason for each fork in the third column.
func StoppedAtTarget(history string, ancestor uint32) bool {
	for line := range strings.Lines(history) {
		words := append(strings.Fields(line), "", "", "")
		timeline, err := strconv.ParseUint(words[0], 10, 32)
		if err == nil && uint32(timeline) >= ancestor && slices.Contains([]string{"before", "after", "at", "reached"}, words[2]) {
			return true
		}
	}
	return false
}

// Lineage is a Position together with its ancestor timelines.
type Lineage struct {
	Position
	Ancestors []Branch
}

// Contains reports whether p's WAL includes the given position of the given history.
func (p Lineage) Contains(history string, position LSN) bool {
	end, ok := p.EndOf(history)
	return ok && position <= end
}

// EndOf returns the LSN up to which p's WAL follows history. ok is false if history is neither p's
// timeline nor an ancestor.
func (p Lineage) EndOf(history string) (end LSN, ok bool) {
	if SameHistory(history, p.History()) {
		return p.LSN, true
	}
	for _, b := range p.Ancestors {
		if SameHistory(history, p.Names.History(p.System, b.Timeline)) {
			return min(b.End, p.LSN), true
		}
	}
	return 0, false
}

// Segment returns the name of the file from which p's server sends the WAL at the given LSN. A
// segment in which a timeline begins has the earlier WAL too, so the newer timeline's file counts.
func (p Lineage) Segment(at LSN, size uint64) string {
	for _, b := range p.Ancestors {
		if uint64(at)/size < uint64(b.End)/size {
			return SegmentName(b.Timeline, at, size)
		}
	}
	return SegmentName(p.Timeline, at, size)
}

// ForksFrom reports whether own has WAL that can never become part of line. Being ahead on the same
// timeline is no fork, because line may come from a server that is behind.
func (own Lineage) ForksFrom(line Lineage) bool {
	for i := range min(len(own.Ancestors), len(line.Ancestors)) {
		if own.Ancestors[i] != line.Ancestors[i] {
			return true
		}
	}
	line.LSN = ^LSN(0)
	if end, ok := line.EndOf(own.History()); ok {
		return own.LSN > end
	}
	_, behind := own.EndOf(line.History())
	return !behind
}
