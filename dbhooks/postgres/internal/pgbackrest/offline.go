package pgbackrest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"time"
)

// pgBackRest cannot back up a standby without its primary, but it can store a copy of one that has
// been shut down. It records no positions for such a backup, so an annotation does.

const standbyAnnotation = "ferryman-standby"

// StandbyCopy describes a copy of a standby that contains all the WAL that makes it consistent.
type StandbyCopy struct {
	// End is the LSN at which that WAL ends, and Segment the file that has its last byte.
	End     string `json:"end"`
	Segment string `json:"segment"`
	// Time is the source's time up to which the copy has all commits. LastCommit is that of the
	// last one, if it is known.
	Time       time.Time `json:"time"`
	LastCommit time.Time `json:"lastCommit,omitzero"`
	// Began is when the copying began, by the clock of the standby's host.
	Began time.Time `json:"began"`
}

// BackupStandbyCopy stores the copy in Server.Data, which must have no backup_label: pgBackRest
// would leave that file out.
func (t *Tool) BackupStandbyCopy(ctx context.Context, full bool, c StandbyCopy) (label string, err error) {
	text, err := json.Marshal(c)
	if err != nil {
		return "", err
	}
	// All files of the copy are new, so only their checksums tell which have changed.
	return t.backup(ctx, full, "--no-online", "--delta", "--annotation="+standbyAnnotation+"="+string(text))
}

var (
	lsnText     = regexp.MustCompile(`^[0-9A-F]{1,8}/[0-9A-F]{1,8}$`)
	segmentText = regexp.MustCompile(`^[0-9A-F]{24}$`)
)

// readAnnotation sets the LSNs and times of a StandbyCopy's backup from its annotation. The backup
// has its own WAL, so its start LSN is set to its end. Its duration is that of the copying.
func (b *Backup) readAnnotation() error {
	text, annotated := b.Annotations[standbyAnnotation]
	if !annotated {
		return nil
	}
	var c StandbyCopy
	if json.Unmarshal([]byte(text), &c) != nil || !lsnText.MatchString(c.End) || !segmentText.MatchString(c.Segment) ||
		c.Time.IsZero() {
		return fmt.Errorf("the annotation %s of backup %s has an unknown format; upgrade Ferryman, or "+
			"remove that backup with `pgbackrest expire --set`", standbyAnnotation, b.Label)
	}
	took := max(0, b.Timestamp.Stop-c.Began.Unix())
	b.Standby, b.Timestamp.Start, b.Timestamp.Stop = &c, c.Time.Unix()-took, c.Time.Unix()
	b.LSN.Start, b.LSN.Stop, b.Archive.Start, b.Archive.Stop = c.End, c.End, c.Segment, c.Segment
	return nil
}

// Remove removes the segments whose names sort from from, which may be empty, to just before to.
// Expire removes WAL only before a backup, and only if that is an online one.
func (a Archive) Remove(ctx context.Context, from, to string, progress func()) error {
	remove := func(path string) error {
		defer progress()
		return a.tool.run(ctx, nil, "repo-rm", "--recurse", a.path+"/"+path)
	}
	folders, _, err := a.Folders(ctx)
	first, last := from[:min(len(from), FolderLength)], to[:FolderLength]
	for _, folder := range folders {
		var listing bytes.Buffer
		switch {
		case err != nil:
		case folder == first || folder == last:
			err = a.tool.run(ctx, &listing, "repo-ls", readTimeout, "--filter=^"+folder, a.path+"/"+folder)
		case first < folder && folder < last:
			err = remove(folder)
		}
		for name := range strings.FieldsSeq(listing.String()) {
			if err == nil && from <= name && name < to {
				err = remove(folder + "/" + name)
			}
		}
	}
	return err
}
