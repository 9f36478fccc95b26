package facts

import (
	"fmt"
	"time"

	"ferryman/model"
)

// Clock formats a time of day for messages.
func Clock(t time.Time) string { return t.UTC().Format("15:04:05 MST") }

// Count returns n followed by noun, which takes an "s" unless n is 1.
func Count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// DataText describes how much data an instance has: "no data", or "data up to" a position in the
// engine's own terms.
func DataText(in model.Instance) string {
	if !in.Initialised {
		return "no data"
	}
	return "data up to " + in.Place().String()
}
