package ferryman

import (
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// Report is what the leader knows of the cluster: `ferryman status` prints it,
// metrics are made from it, and it is pushed to the api-server.
type Report struct {
	Time time.Time `json:"time"`
	// Writes is empty in the report of an older leader; see AssessWrites.
	Writes Writes `json:"writes,omitzero"`
	State  State  `json:"state"`
	View   View   `json:"view"`
	// Decision is what the plan wants now; its waits say why nothing happens.
	Decision Decision `json:"decision"`
}

// Brief is a reason in one line: how it begins, and the last line of the log
// that it quotes. `ferryman events` has the whole.
func Brief(reason string) string {
	first, rest, many := strings.Cut(strings.TrimSpace(reason), "\n")
	if !many {
		return first
	}
	return first + " " + strings.TrimSpace(rest[strings.LastIndexByte(rest, '\n')+1:])
}

// long is what databases and digests are told apart by: too long to be read.
var long = regexp.MustCompile(`(^|[^/\w.-])([0-9a-f]{7})(?:[0-9a-f]{33}|[0-9a-f]{57})\b`)

// Shorten cuts histories and digests in a text for people to their beginning, as git does. Paths
// stay whole.
func Shorten(text string) string { return long.ReplaceAllString(text, "$1$2") }

// retold is the length from which a reason is worth a reference, in bytes.
const retold = 60

// TellOnce is for those who read events one below the other: a long reason that
// an earlier one ended with becomes "see above". Three attempts that fail alike
// are six events with the same end of a log. Of that the last line counts, without
// its numbers: each attempt adds lines, and each line has its time. Histories are
// shortened.
func TellOnce(events []Event) []Event {
	events = slices.Clone(events)
	told := map[string]bool{}
	for i, e := range events {
		e.Text = Shorten(e.Text)
		events[i].Text = e.Text
		var reasons []string
		first, _, log := strings.Cut(e.Text, "\n")
		for at := range first {
			if !strings.HasPrefix(first[at:], ": ") {
				continue
			}
			reason := e.Text[at+2:]
			if len(reason) < retold {
				break
			}
			if log {
				reason = strings.Map(func(r rune) rune {
					if unicode.IsDigit(r) {
						return '0'
					}
					return r
				}, Brief(reason))
			}
			if told[reason] {
				events[i].Text = e.Text[:at] + ": see above"
				break
			}
			reasons = append(reasons, reason)
		}
		for _, reason := range reasons {
			told[reason] = true
		}
	}
	return events
}

// LastLines cuts text to its last whole lines of at most size bytes: what goes
// into a reason is committed in Raft.
func LastLines(text string, size int) string {
	text = strings.ToValidUTF8(strings.TrimSpace(text), "?")
	if len(text) <= size {
		return text
	}
	cut := text[len(text)-size-1:] // one byte more tells whether the first line is whole
	if _, rest, ok := strings.Cut(cut, "\n"); ok {
		return rest
	}
	// One long line: its end, from the beginning of a character.
	cut = cut[1:]
	for len(cut) > 0 && !utf8.RuneStart(cut[0]) {
		cut = cut[1:]
	}
	return cut
}
