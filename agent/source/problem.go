package source

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"ferryman/agent/internal/yamlstruct"
	"ferryman/internal/text/spelling"
	"ferryman/model"
)

// Problem is one error in a desired state. It matches model.ErrInvalid.
type Problem struct {
	Name   string // as passed to Parse; may be empty
	Line   int    // 1-based; 0 if unknown
	Path   string // such as rollout.windows[0]; empty for the whole document
	Reason string
}

// Error formats the problem as in "orders.yaml:7: rollout.canary: must not be negative".
func (p Problem) Error() string {
	var parts []string
	switch {
	case p.Line > 0 && p.Name != "":
		parts = append(parts, fmt.Sprintf("%s:%d", p.Name, p.Line))
	case p.Line > 0:
		parts = append(parts, fmt.Sprintf("line %d", p.Line))
	case p.Name != "":
		parts = append(parts, p.Name)
	}
	if p.Path != "" {
		parts = append(parts, p.Path)
	}
	return strings.Join(append(parts, p.Reason), ": ")
}

// Unwrap returns model.ErrInvalid.
func (p Problem) Unwrap() error { return model.ErrInvalid }

// maxProblems limits the problems reported at once, so that they fit in an event.
const maxProblems = 10

// join combines problems into one error, in line order.
func join(problems []Problem) error {
	slices.SortStableFunc(problems, func(a, b Problem) int { return cmp.Compare(a.Line, b.Line) })
	var errs []error
	for i, p := range problems {
		if i == maxProblems {
			errs = append(errs, fmt.Errorf("and %d more", len(problems)-i))
			break
		}
		errs = append(errs, p)
	}
	return errors.Join(errs...)
}

// short returns as much of text as an error may repeat.
func short(text string) string { return yamlstruct.Short(text) }

// suggestion returns a hint with the most similar known key, or with all of them if none is close.
func suggestion(key string, known []string) string {
	if len(key) > yamlstruct.MaxShown || len(known) == 0 {
		return ""
	}
	distance := func(to string) int { return spelling.Distance(strings.ToLower(key), strings.ToLower(to)) }
	nearest := slices.MinFunc(known, func(a, b string) int { return distance(a) - distance(b) })
	if distance(nearest) > max(2, len(nearest)/3) {
		return fmt.Sprintf("; valid keys here: %s", strings.Join(known, ", "))
	}
	return fmt.Sprintf("; did you mean %s?", nearest)
}
