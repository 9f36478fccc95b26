package datadir

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// Inspect returns the end of the local WAL, or the reason why the data directory is unusable.
func (d *Dir) Inspect(data string) (wal.Lineage, error) {
	if err := checkRequiredFiles(data); err != nil {
		return wal.Lineage{}, err
	}
	own, err := d.EndOfWAL()
	if err == nil {
		err = checkWALFiles(data, own.Position)
	}
	if err != nil {
		return wal.Lineage{}, err
	}
	return own, nil
}

// DescribeDamage returns why only a clone can repair this member's data, or "". It is meant for a
// server that is down or does not stream. An empty directory, a different database and a file that
// the agent may not read do not count as damage.
func (d *Dir) DescribeDamage(st State, data string) string {
	hasContent := slices.ContainsFunc(RequiredFiles, func(name string) bool {
		return name != wal.DirName && fsutil.Exists(filepath.Join(data, name))
	})
	if st.System == "" || st.Torn || !hasContent {
		return ""
	}
	err := checkRequiredFiles(data)
	restored := st.Rewound != "" || st.FollowsRemote() && fsutil.HasAny(data, control.BackupLabelName)
	if err == nil && !restored { // rewound and restored data have yet to fetch their WAL
		_, err = d.Inspect(data)
	}
	if err == nil || errors.Is(err, model.ErrConflict) || errors.Is(err, fs.ErrPermission) ||
		errors.Is(err, control.ErrUnknownVersion) {
		return ""
	}
	return fmt.Sprintf("the data directory is damaged: %v; a new base backup is required", err)
}

// RequiredFiles exist in every data directory from PostgreSQL 13 on.
var RequiredFiles = []string{
	"global/pg_control", "global/pg_filenode.map", "PG_VERSION", "base", "pg_commit_ts",
	"pg_logical/mappings", "pg_logical/snapshots", "pg_multixact/members", "pg_multixact/offsets",
	"pg_notify", "pg_replslot", "pg_subtrans", "pg_tblspc", "pg_twophase", "pg_wal", "pg_xact",
}

var majorVersion = regexp.MustCompile(`^[0-9]+\s*$`)

// HasVersionFile reports whether data has a valid PG_VERSION.
func HasVersionFile(data string) bool {
	text, _ := os.ReadFile(filepath.Join(data, "PG_VERSION"))
	return majorVersion.Match(text)
}

func checkRequiredFiles(data string) error {
	for _, name := range RequiredFiles {
		path := filepath.Join(data, name)
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) && fsutil.IsLink(path) {
			return fmt.Errorf("%w (mount or create the directory that it links to)", err)
		} else if err != nil {
			return err
		}
	}
	if !HasVersionFile(data) {
		return errors.New("PG_VERSION is corrupt")
	}
	for range 3 { // a read can overlap with the server's write
		raw, err := os.ReadFile(filepath.Join(data, "global", "pg_control"))
		if err != nil || control.HasChecksum(raw) {
			return err
		}
	}
	return errors.New("global/pg_control is corrupt")
}

// checkWALFiles fails if the WAL only seems to end at end because a segment was truncated. The data
// files may then contain changes that neither a comparison of LSNs nor pg_rewind would find.
func checkWALFiles(data string, end wal.Position) error {
	l, err := wal.Open(filepath.Join(data, wal.DirName))
	if err != nil {
		return err
	}
	defer l.Close()
	c, err := control.Read(data)
	if err != nil {
		return err
	}
	size := wal.LSN(l.SegmentSize)
	// The record after end can continue in the next segment.
	for at := c.Checkpoint - c.Checkpoint%size; at <= end.LSN+size; at += size {
		name := wal.SegmentName(end.Timeline, at, l.SegmentSize)
		info, err := os.Stat(filepath.Join(l.Dir, name))
		if err == nil && uint64(info.Size()) != l.SegmentSize {
			return fmt.Errorf("WAL segment %s is truncated to %d bytes", name, info.Size())
		}
	}
	if !fsutil.Exists(filepath.Join(data, "backup_label")) {
		return checkHistoryFile(l, c)
	}
	_, first, err := control.BackupStart(data, nil)
	if err == nil && !fsutil.Exists(filepath.Join(l.Dir, first)) {
		err = fmt.Errorf("backup_label requires WAL segment %s, which is missing", first)
	}
	return err
}

// checkHistoryFile fails if the checkpoint's segment begins on an earlier timeline and the history
// file is missing. PostgreSQL then rejects the segment; otherwise it can do without the file.
func checkHistoryFile(l *wal.Reader, c control.File) error {
	name := fmt.Sprintf("%08X.history", c.Timeline)
	page, unread := l.ReadPage(c.Timeline, c.Checkpoint-c.Checkpoint%wal.LSN(l.SegmentSize))
	if unread != nil || binary.LittleEndian.Uint32(page[4:]) == c.Timeline || fsutil.HasAny(l.Dir, name) {
		return nil
	}
	return fmt.Errorf("the last checkpoint cannot be read without %s/%s, which is missing", wal.DirName, name)
}
