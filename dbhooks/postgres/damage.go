package postgres

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"ferryman"
)

// inspect returns the end of the local WAL, or the reason why the data directory is unusable.
func (e *Engine) inspect(ctx context.Context, data string) (past, error) {
	if err := checkRequiredFiles(data); err != nil {
		return past{}, err
	}
	own, err := e.held(ctx)
	if err == nil {
		err = checkWALFiles(data, own.place)
	}
	if err != nil {
		return past{}, err
	}
	return own, nil
}

// dataDamage returns why only a clone can repair this member's data, or "". It is meant for a
// server that is down or does not stream. An empty directory, a different database and a file that
// the agent may not read do not count as damage.
func (e *Engine) dataDamage(ctx context.Context, st state, data string) string {
	hasContent := slices.ContainsFunc(requiredFiles, func(name string) bool {
		return name != walDir && exists(filepath.Join(data, name))
	})
	if st.System == "" || st.Torn || !hasContent {
		return ""
	}
	err := checkRequiredFiles(data)
	restored := st.Rewound != "" || st.followsRemote() && hasAny(data, backupLabelName)
	if err == nil && !restored { // rewound and restored data have yet to fetch their WAL
		_, err = e.inspect(ctx, data)
	}
	if err == nil || errors.Is(err, ferryman.ErrConflict) || errors.Is(err, fs.ErrPermission) ||
		errors.Is(err, errUnknownControl) {
		return ""
	}
	return fmt.Sprintf("the data directory is damaged: %v; a new base backup is required", err)
}

// requiredFiles exist in every data directory from PostgreSQL 13 on.
var requiredFiles = []string{
	"global/pg_control", "global/pg_filenode.map", "PG_VERSION", "base", "pg_commit_ts",
	"pg_logical/mappings", "pg_logical/snapshots", "pg_multixact/members", "pg_multixact/offsets",
	"pg_notify", "pg_replslot", "pg_subtrans", "pg_tblspc", "pg_twophase", "pg_wal", "pg_xact",
}

var majorVersion = regexp.MustCompile(`^[0-9]+\s*$`)

func hasVersionFile(data string) bool {
	text, _ := os.ReadFile(filepath.Join(data, "PG_VERSION"))
	return majorVersion.Match(text)
}

func checkRequiredFiles(data string) error {
	for _, name := range requiredFiles {
		path := filepath.Join(data, name)
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) && isLink(path) {
			return fmt.Errorf("%w (mount or create the directory that it links to)", err)
		} else if err != nil {
			return err
		}
	}
	if !hasVersionFile(data) {
		return errors.New("PG_VERSION is corrupt")
	}
	for range 3 { // a read can overlap with the server's write
		raw, err := os.ReadFile(filepath.Join(data, "global", "pg_control"))
		if err != nil || hasControlChecksum(raw) {
			return err
		}
	}
	return errors.New("global/pg_control is corrupt")
}

// checkWALFiles fails if the WAL only seems to end at end because a segment was truncated. The data
// files may then contain changes that neither a comparison of LSNs nor pg_rewind would find.
func checkWALFiles(data string, end place) error {
	l, err := openWAL(filepath.Join(data, walDir))
	if err != nil {
		return err
	}
	defer l.Close()
	c, err := readControl(data)
	if err != nil {
		return err
	}
	size := lsn(l.segment)
	// The record after end can continue in the next segment.
	for at := c.checkpoint - c.checkpoint%size; at <= end.at+size; at += size {
		name := segmentName(end.timeline, at, l.segment)
		info, err := os.Stat(filepath.Join(l.dir, name))
		if err == nil && uint64(info.Size()) != l.segment {
			return fmt.Errorf("WAL segment %s is truncated to %d bytes", name, info.Size())
		}
	}
	if !exists(filepath.Join(data, "backup_label")) {
		return checkHistoryFile(l, c)
	}
	_, first, err := backupStart(data, nil)
	if err == nil && !exists(filepath.Join(l.dir, first)) {
		err = fmt.Errorf("backup_label requires WAL segment %s, which is missing", first)
	}
	return err
}

// checkHistoryFile fails if the checkpoint's segment begins on an earlier timeline and the history
// file is missing. PostgreSQL then rejects the segment; otherwise it can do without the file.
func checkHistoryFile(l *log, c control) error {
	name := fmt.Sprintf("%08X.history", c.timeline)
	page, unread := l.at(c.timeline, c.checkpoint-c.checkpoint%lsn(l.segment))
	if unread != nil || binary.LittleEndian.Uint32(page[4:]) == c.timeline || hasAny(l.dir, name) {
		return nil
	}
	return fmt.Errorf("the last checkpoint cannot be read without %s/%s, which is missing", walDir, name)
}
