package edit

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"ferryman/model"
)

// Change is one setting that differs between two desired states.
type Change struct {
	Path string `json:"path"`
	// Old and New are nil where the setting is absent.
	Old any `json:"old,omitempty"`
	New any `json:"new,omitempty"`
}

// String returns the change as the lines of a diff.
func (c Change) String() string {
	var lines []string
	add := func(sign string, value any) {
		if value == "" {
			value = `""`
		}
		if value != nil {
			lines = append(lines, fmt.Sprintf("%s %s: %v", sign, c.Path, value))
		}
	}
	add("-", c.Old)
	add("+", c.New)
	return strings.Join(lines, "\n")
}

// Diff returns the settings that differ between old and next, sorted by path.
func Diff(old, next model.Document) ([]Change, error) {
	old.Database.Access, next.Database.Access = trimCommonSuffix(old.Database.Access, next.Database.Access)
	var settings [2]map[string]any
	for i, doc := range []model.Document{old, next} {
		raw, err := json.Marshal(doc)
		if err != nil {
			return nil, err
		}
		var tree any
		decoder := json.NewDecoder(bytes.NewReader(raw))
		decoder.UseNumber()
		if err := decoder.Decode(&tree); err != nil {
			return nil, err
		}
		settings[i] = map[string]any{}
		flatten(settings[i], "", tree)
	}
	all := maps.Clone(settings[0])
	maps.Copy(all, settings[1])
	changes := []Change{}
	for _, path := range slices.SortedFunc(maps.Keys(all), comparePaths) {
		if c := (Change{path, settings[0][path], settings[1][path]}); c.Old != c.New {
			changes = append(changes, c)
		}
	}
	return changes, nil
}

// trimCommonSuffix removes the entries that an insertion or a removal before them only renumbers.
func trimCommonSuffix(a, b []string) (_, _ []string) {
	for len(a) > 0 && len(b) > 0 && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	return a, b
}

var listIndex = regexp.MustCompile(`\[\d+\]`)

// comparePaths keeps a list in its order, which matters for access rules.
func comparePaths(a, b string) int {
	pad := func(index string) string { return fmt.Sprintf("[%10s", index[1:]) }
	return strings.Compare(listIndex.ReplaceAllStringFunc(a, pad), listIndex.ReplaceAllStringFunc(b, pad))
}

// flatten stores the scalars below value in settings, by path.
func flatten(settings map[string]any, path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for key, child := range value {
			flatten(settings, strings.TrimPrefix(path+"."+key, "."), child)
		}
	case []any:
		for i, child := range value {
			flatten(settings, fmt.Sprintf("%s[%d]", path, i), child)
		}
	default:
		settings[path] = value
	}
}
