package model

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
)

// ChangedKeys returns the sorted keys in which d differs from old, to a depth of two, as in
// "nodes" and "database.tls".
func (d Document) ChangedKeys(old Document) (keys []string) {
	from, to := old.flatten(), d.flatten()
	for _, values := range []map[string]any{from, to} {
		for key := range values {
			if !reflect.DeepEqual(from[key], to[key]) {
				keys = append(keys, key)
			}
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// flatten uses the stored form, so that all agents get the same result.
func (d Document) flatten() map[string]any {
	var blocks map[string]any
	raw, _ := json.Marshal(d) // the Raft log stores it in the same way
	_ = json.Unmarshal(raw, &blocks)
	flat := map[string]any{}
	for name, value := range blocks {
		block, isBlock := value.(map[string]any)
		if !isBlock {
			flat[name] = value
		}
		for key, value := range block {
			flat[name+"."+key] = value
		}
	}
	return flat
}

// KeysOverlap reports whether one of keys is one of others, or is within or around one.
func KeysOverlap(keys []string, others ...string) bool {
	return slices.ContainsFunc(keys, func(a string) bool {
		return slices.ContainsFunc(others, func(b string) bool {
			return strings.HasPrefix(a+".", b+".") || strings.HasPrefix(b+".", a+".")
		})
	})
}
