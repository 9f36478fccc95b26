package source

import (
	"slices"

	"ferryman/model"
)

// Memory is a verifier's record of the desired states that it has verified. It must be stored
// before acting on one.
type Memory struct {
	Mark
	// Releases are the release bindings from all of them, newest last. A failed rollout may roll
	// back to a release that the latest desired state no longer lists.
	Releases []string `json:"releases,omitempty"`
}

// keepReleases is the number of bindings that are remembered.
const keepReleases = 256

// With returns the memory after d was verified with the given mark.
func (m Memory) With(d model.Document, mark Mark) Memory {
	named := make([]string, 0, len(d.Releases))
	for key, r := range d.Releases {
		named = append(named, model.Binding(d.EngineKey(key), r))
	}
	slices.Sort(named)
	before := slices.DeleteFunc(slices.Clone(m.Releases), func(b string) bool { return slices.Contains(named, b) })
	next := Memory{Mark: mark, Releases: append(before, named...)}
	if extra := len(next.Releases) - keepReleases; extra > 0 {
		next.Releases = next.Releases[extra:]
	}
	return next
}

// Names reports whether a verified desired state binds the release to key.
func (m Memory) Names(key string, r model.Release) bool {
	return slices.Contains(m.Releases, model.Binding(key, r))
}

// Equal reports whether two memories are equal.
func (m Memory) Equal(o Memory) bool {
	return m.Mark == o.Mark && slices.Equal(m.Releases, o.Releases)
}
