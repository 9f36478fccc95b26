package control

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/host/atomicfile"
)

const (
	StandbySignal   = "standby.signal" // makes the server start as a standby
	RecoverySignal  = "recovery.signal"
	BackupLabelName = "backup_label"
)

// StrayFiles would keep a new standby from starting, or make it promote itself.
var StrayFiles = []string{"recovery.signal", "recovery.conf", "promote", "postmaster.pid"}

var backupLabel = regexp.MustCompile(`^START WAL LOCATION: (\S+) \(file ([0-9A-F]{24})\)`)

// HasData reports whether the directory contains a database.
func HasData(data string) (bool, error) {
	_, err := os.Stat(filepath.Join(data, "global", "pg_control"))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// BackupStart returns the position and the WAL segment at which replay of a backup begins.
func BackupStart(data string, known wal.TimelineNames) (at wal.Position, segment string, err error) {
	c, err := Read(data)
	if err != nil {
		return at, "", err
	}
	label, err := os.ReadFile(filepath.Join(data, "backup_label"))
	m := backupLabel.FindStringSubmatch(string(label))
	if m == nil {
		return at, "", errors.Join(errors.New("backup_label is missing or has no start LSN"), err)
	}
	timeline, _ := strconv.ParseUint(m[2][:8], 16, 32)
	raw, _ := os.ReadFile(filepath.Join(data, wal.NamesFile))
	if own := wal.ParseNames(raw); own[uint32(timeline)] != "" {
		known = own
	}
	position, err := wal.ParseLSN(m[1])
	return wal.Position{System: c.System, Timeline: uint32(timeline), LSN: position, Names: known}, m[2], err
}

// RanAsPrimary reports whether data were last used by a primary and would start as one.
func RanAsPrimary(data string) bool {
	c, err := Read(data)
	return err == nil && c.State != InArchiveRecovery && c.State != ShutDownInRecovery &&
		!fsutil.HasAny(data, StandbySignal, RecoverySignal, BackupLabelName)
}

// ForbidWrites creates standby.signal, so that the data start as a standby whoever starts them.
func ForbidWrites(data string) error {
	path := filepath.Join(data, StandbySignal)
	if fsutil.Exists(path) {
		return nil
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close(), atomicfile.SyncDir(data))
}
