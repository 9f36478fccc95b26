package redis

import (
	"encoding/json"
	"os"
	"path/filepath"

	"ferryman/dbhooks"
	"ferryman/model"
)

// Release is the content of release.json in an unpacked release. It distinguishes builds that
// report the same upstream version.
type Release struct {
	Version string `json:"version"`
}

// ReadRelease reads release.json in home.
func ReadRelease(home string) (Release, error) {
	var r Release
	raw, err := os.ReadFile(filepath.Join(home, "release.json"))
	if err != nil {
		return r, err
	}
	return r, json.Unmarshal(raw, &r)
}

// WriteArchive creates a release tarball from a redis-server or valkey-server binary; see
// dbhooks.WriteRelease. Shared libraries such as liblua and libjemalloc are not included and must
// be installed on the host.
func (r Release) WriteArchive(path, executable string) (model.Archive, error) {
	return dbhooks.WriteRelease(path, "redis-server", executable, r)
}
