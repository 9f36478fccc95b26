package demodb

import (
	"path/filepath"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/model"
)

// DefaultVersion is the version of a demodb that runs without a release.
const DefaultVersion = "1.0.0"

// Release is the content of release.json in an unpacked release: its version and injected faults.
type Release struct {
	Version string `json:"version"`
	Faults  Faults `json:"faults,omitzero"`
}

// ReadRelease reads release.json in home. If the file is missing, it returns the default version
// without faults.
func ReadRelease(home string) (Release, error) {
	r := Release{Version: DefaultVersion}
	err := files.ReadJSON(filepath.Join(home, "release.json"), &r)
	return r, err
}

// WriteArchive makes the release archive at path, see dbhooks.WriteRelease. The executable is a
// ferryman binary, or anything else that understands `demodb serve`.
func (r Release) WriteArchive(path, executable string) (model.Archive, error) {
	return dbhooks.WriteRelease(path, "demodb", executable, r)
}
