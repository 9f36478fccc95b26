package sqlmodel

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Version is the content of a cluster after a change that took effect between Sent and Done.
type Version struct {
	Change
	Sent, Done time.Time
}

// History holds the versions of a cluster, oldest first. Their periods do not overlap.
type History []Version

// Current returns the content of the newest version.
func (h History) Current() Content {
	if len(h) == 0 {
		return nil
	}
	return h[len(h)-1].Content
}

// Add records a change that was sent at the given time, and has just been acknowledged.
func (h *History) Add(c Change, sent time.Time) {
	const precision = time.Microsecond // of a commit's time
	*h = append(*h, Version{c, sent.Truncate(precision), time.Now().Truncate(precision)})
}

// Match returns the predicted content that equals facts. It considers only the versions that may
// have been current between from and to, and returns an error if none matches.
func (h History) Match(facts []string, from, to time.Time) (Content, error) {
	var differences []string
	for i, v := range h {
		if v.Sent.After(to) || i+1 < len(h) && !h[i+1].Done.After(from) {
			continue
		}
		want := v.Content.Facts()
		if slices.Equal(facts, want) {
			return v.Content, nil
		}
		differences = append(differences, fmt.Sprintf("compared with the content after %s:%s%s",
			v, onlyIn(want, facts, "missing"), onlyIn(facts, want, "unexpected")))
	}
	if i := slices.IndexFunc(h, func(v Version) bool { return slices.Equal(facts, v.Content.Facts()) }); i >= 0 {
		differences = append(differences, "it is the content after "+h[i].String())
	}
	return nil, fmt.Errorf("the data are not those of %s to %s\n%s",
		from.UTC().Format(clock), to.UTC().Format(clock), strings.Join(differences, "\n"))
}

func onlyIn(these, others []string, label string) (text string) {
	for _, line := range these {
		if !slices.Contains(others, line) {
			text += "\n\t" + label + ": " + line
		}
	}
	return text
}

const clock = "15:04:05.000000"

func (v Version) String() string {
	return fmt.Sprintf("%s to %s, %s: %s", v.Sent.UTC().Format(clock), v.Done.UTC().Format(clock), v.Database, v.SQL)
}
