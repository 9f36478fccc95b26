package install

import (
	"regexp"
	"strconv"

	"ferryman/model"
)

// upstreamVersion splits a package version into its series and patch level: 15 and 4 for 15.4-1,
// 7.0 and 15 for 5:7.0.15-1.
var upstreamVersion = regexp.MustCompile(`^(?:[0-9]+:)?((?:[0-9]+\.)+)([0-9]+)`)

// isPatchOf reports whether a package version is in the series of base, and at least at its patch
// level. Such a version reads the same data and replicates with base.
func isPatchOf(version, base string) bool {
	v, b := upstreamVersion.FindStringSubmatch(version), upstreamVersion.FindStringSubmatch(base)
	if v == nil || b == nil || v[1] != b[1] {
		return false
	}
	level, _ := strconv.Atoi(v[2])
	baseLevel, _ := strconv.Atoi(b[2])
	return level >= baseLevel
}

// selected returns the release of a current link, and checks that its package is installed. It
// accepts a database's patch release that an operator has installed instead, and records it in
// Drift: a downgrade would prolong the restart, and might remove a security fix.
func (s *Store) selected(engine, link string) (Installed, error) {
	in, err := s.linked(engine, link)
	if err != nil || in.Package == nil {
		return in, err
	}
	mismatch := s.checkInstalledVersion(*in.Package)
	if mismatch == nil || engine == model.AgentEngine {
		return in, mismatch
	}
	found, err := s.packages.Installed(in.Package.Name)
	if err != nil || !isPatchOf(found, in.Package.Version) {
		return in, mismatch
	}
	if last, _ := s.linked(engine, attemptedLink); last.Package != nil && last.Package.Version == found {
		return in, mismatch // left by an interrupted switch, and may be the release that failed
	}
	in.Drift = found
	return in, nil
}
