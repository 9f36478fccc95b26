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

// UnmarshalText parses an LSN in PostgreSQL's text form, as found in query results.
func (l *lsn) UnmarshalText(text []byte) (err error) {
	*l, err = parseLSN(string(text))
	return err
}

// place is a server's position: an LSN on a timeline of a database system.
type place struct {
	system   string // the system identifier
	timeline uint32
	at       lsn
	names    names
}

// history returns the timeline's identifier, "SYSTEM/TIMELINE/NAME". LSNs are comparable only
// within one history.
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

// branch is a timeline and the LSN at which the next timeline forked from it.
type branch struct {
	timeline uint32
	end      lsn
}

// parseBranches parses a timeline history file, which has one line per ancestor timeline.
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

// past is a place together with its ancestor timelines.
type past struct {
	place
	before []branch
}

// contains reports whether p's WAL includes the given position of the given history.
func (p past) contains(history string, position lsn) bool {
	end, ok := p.end(history)
	return ok && position <= end
}

// end returns the LSN up to which p's WAL follows history. ok is false if history is neither p's
// timeline nor an ancestor.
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
