package config

import (
	"fmt"
	"strings"

	"ferryman/internal/text/spelling"
	"ferryman/model"
)

// place is where something was set: a line of a file, or a variable.
type place struct {
	File string
	Line int
}

func (p place) String() string {
	if p.Line > 0 {
		return fmt.Sprintf("%s:%d", p.File, p.Line)
	}
	return p.File
}

// Problem is one error in a configuration.
type Problem struct {
	place
	Key  string // "cluster.max_voters"; empty if the problem concerns no single key
	Text string
}

func (p Problem) Error() string {
	if p.Key == "" {
		return fmt.Sprintf("%s: %s", p.place, p.Text)
	}
	return fmt.Sprintf("%s: %s: %s", p.place, p.Key, p.Text)
}

// Problems lists the errors of a configuration in the order in which they were found.
type Problems []Problem

func (p Problems) Error() string {
	lines := make([]string, len(p))
	for i, one := range p {
		lines[i] = one.Error()
	}
	return strings.Join(lines, "\n")
}

// Is reports whether target is model.ErrInvalid.
func (p Problems) Is(target error) bool { return target == model.ErrInvalid }

// err returns p as an error, or nil if p is empty.
func (p Problems) err() error {
	if len(p) == 0 {
		return nil
	}
	return p
}

// hint suggests what was meant by an unknown key in the section at path: the same name in another
// section, or a similar name.
func (s schema) hint(path, key string, _ []string) string {
	entry := ""
	if list, _, ok := strings.Cut(path, "["); ok {
		s, entry = schemaOf(s[list].Type().Elem()), path+"."
	} else if path != "" {
		key = path + "." + key
	}
	name := func(k string) string { return k[strings.LastIndexByte(k, '.')+1:] }
	for _, k := range s.settings() {
		if name(k) == name(key) {
			return "; did you mean " + entry + k + "?"
		}
	}
	if near := closestName(key, s); near != "" {
		return "; did you mean " + entry + near + "?"
	}
	return ""
}

// closestName returns the known name with the smallest edit distance to word, or "" if none is
// close. Ties are broken alphabetically, so that the result is deterministic.
func closestName[V any](word string, known map[string]V) string {
	best, edits := "", max(2, len(word)/4)+1
	for k := range known {
		if d := spelling.Distance(word, k); d < edits || d == edits && best != "" && k < best {
			best, edits = k, d
		}
	}
	return best
}
