package postgres

import (
	"fmt"
	"strconv"
	"strings"
)

// lsn is a position in the WAL. Its text form is PostgreSQL's: "0/16B3748".
type lsn uint64

func parseLSN(text string) (lsn, error) {
	high, low, _ := strings.Cut(text, "/")
	h, err := strconv.ParseUint(high, 16, 32)
	if err != nil {
		return 0, fmt.Errorf("invalid LSN %q: expected a value such as 0/16B3748", text)
	}
	l, err := strconv.ParseUint(low, 16, 32)
	if err != nil {
		return 0, fmt.Errorf("invalid LSN %q: expected a value such as 0/16B3748", text)
	}
	return lsn(h<<32 | l), nil
}

func (l lsn) String() string { return fmt.Sprintf("%X/%X", uint64(l)>>32, uint64(l)&0xFFFFFFFF) }

// UnmarshalText lets a place be a field of what the server answers.
func (l *lsn) UnmarshalText(text []byte) (err error) {
	*l, err = parseLSN(string(text))
	return err
}

// place is how far an instance has come: in which history, and where.
type place struct {
	system   string // the system identifier
	timeline uint32
	at       lsn
	names    names
}

// history is the name by which the positions of a timeline compare.
func (p place) history() string { return p.names.history(p.system, p.timeline) }

// String returns the LSN and the timeline, for messages.
func (p place) String() string { return fmt.Sprintf("LSN %s on timeline %d", p.at, p.timeline) }

// names distinguish timelines with the same number, which two standbys start if they are promoted
// at the same point. A name is the checksum of the first record that has a timestamp.
type names map[uint32]string

func (n names) history(system string, timeline uint32) string {
	return fmt.Sprintf("%s/%d/%s", system, timeline, n[timeline])
}

// same reports whether two histories are equal. If the name of one is unknown, the timeline number
// decides.
func same(a, b string) bool {
	return a == b || strings.HasSuffix(a, "/") && strings.HasPrefix(b, a) || strings.HasSuffix(b, "/") && strings.HasPrefix(a, b)
}

// branch is where a timeline went over into the next.
type branch struct {
	timeline uint32
	end      lsn
}

// parseBranches reads the file that PostgreSQL keeps of a timeline: one line for each before it.
func parseBranches(text string) []branch {
	var all []branch
	for line := range strings.Lines(text) {
		words := strings.Fields(line)
		if len(words) < 2 || strings.HasPrefix(words[0], "#") {
			continue
		}
		timeline, err := strconv.ParseUint(words[0], 10, 32)
		if err != nil {
			continue
		}
		if end, err := parseLSN(words[1]); err == nil {
			all = append(all, branch{uint32(timeline), end})
		}
	}
	return all
}

// past is a place with the timelines that led there.
type past struct {
	place
	before []branch
}

// contains says whether what is there includes that position of that history.
func (p past) contains(history string, position lsn) bool {
	end, ok := p.end(history)
	return ok && position <= end
}

// end is how far what is there goes in a history; not ok where it has nothing of that.
func (p past) end(history string) (end lsn, ok bool) {
	if same(history, p.history()) {
		return p.at, true
	}
	for _, b := range p.before {
		if same(history, p.names.history(p.system, b.timeline)) {
			return min(b.end, p.at), true
		}
	}
	return 0, false
}
