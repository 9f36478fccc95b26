package product

import (
	"slices"
	"strings"
)

// A Floor lists the first release of each series of RonDB that has a change, as in its
// ndb_version.h. The series after the last one have it too.
type Floor []string

var (
	// TTLRedoRecord added a redo record for an insert over an expired row.
	TTLRedoRecord = Floor{"26.02.17", "26.10.2"}
	TTLOnBigint   = Floor{"26.02.19", "26.10.4"}
	// SafeReorganization keeps the failure of a node during REORGANIZE PARTITION from making rows
	// unreachable. No release of 26.10 is known to have it.
	SafeReorganization = Floor{"26.02.19", "26.11.0"}
)

// Includes reports whether a release has the change.
func (f Floor) Includes(version string) bool {
	return CompareVersions(version, f[len(f)-1]) >= 0 || slices.ContainsFunc(f, func(first string) bool {
		return strings.HasPrefix(version, first[:strings.LastIndex(first, ".")+1]) && CompareVersions(version, first) >= 0
	})
}
