package postgres

import (
	"ferryman/dbhooks/postgres/internal/binaries"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/datadir"
)

// Release is the content of release.json at the top of an unpacked release.
type Release struct {
	Version string `json:"version"`
}

// ReadRelease reads release.json in home.
func ReadRelease(home string) (Release, error) {
	r, err := binaries.ReadRelease(home)
	return Release(r), err
}

// SaveEnvironment records the environment of the database's unit in dir. The agent runs
// clone_command and restore_command in another unit, where they need the same credentials.
func SaveEnvironment(dir string, environ []string) error {
	return binaries.SaveEnvironment(dir, environ)
}

// DebianLogFile returns the file to which pg_ctlcluster sends the output of the cluster with the
// given postgresql.conf, or "" if that is not a Debian cluster.
func DebianLogFile(configFile string) string { return conf.DebianLogFile(configFile) }

// LastError returns the last FATAL or PANIC message in the text of a server log, or "" if there is
// none or the server has since recovered. It understands the stderr, CSV and JSON formats.
func (*Engine) LastError(text string) string { return datadir.LastError(text) }
