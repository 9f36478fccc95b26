package archiving

import (
	"path/filepath"

	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// By default, a primary stops accepting writes before the archive script has to discard WAL, since
// no backup can be recovered past a gap. A switchover would not help: the replicas use the same
// repository, and retain only a part of the backlog.

const holdCause = "unarchived WAL has nearly filled the disk; writes will resume when the backup repository has " +
	"caught up or the disk has more space; to discard WAL instead, set ferryman.max_unarchived_wal in database.parameters"

// mustHoldWrites reports whether writes must wait for the first repository, whose status has just
// been observed and may be nil.
func (m *Manager) mustHoldWrites(status *model.ArchiveStatus, parameters map[string]string) bool {
	p := m.upkeep.first.observed
	backlog, _ := serverconf.ParseBacklog(parameters) // the preflight has accepted it
	if status == nil || !p.Scripted || backlog != pgbackrest.DiskBacklog || p.Waiting <= 1 {
		return false
	}
	disk := datadir.DiskUsage(filepath.Join(p.Data, wal.DirName))
	if disk == nil {
		return false
	}
	reserve := m.data.Reserve(disk.Size)
	if m.data.AwaitsArchive() { // the margin keeps writes from resuming for only a moment
		return disk.Free < reserve+reserve/4
	}
	// As in the script, a working repository is to blame only for a large backlog.
	return disk.Free < reserve && (status.Error != "" || status.Pending > m.data.Reserve(0))
}
