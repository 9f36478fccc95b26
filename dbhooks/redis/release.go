package redis

import (
	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/model"
)

// Release is the content of release.json in an unpacked release. It distinguishes builds that
// report the same upstream version.
type Release struct {
	Version string `json:"version"`
}

// ReadRelease reads release.json in home.
func ReadRelease(home string) (Release, error) { return files.ReadRelease[Release](home) }

// WriteArchive creates a release tarball from a redis-server or valkey-server binary; see
// dbhooks.WriteRelease. Shared libraries such as liblua and libjemalloc are not included and must
// be installed on the host.
func (r Release) WriteArchive(path, executable string) (model.Archive, error) {
	return dbhooks.WriteRelease(path, "redis-server", executable, r)
}
