package pgbackrest

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"compress/gzip"
	"context"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/klauspost/compress/zstd"

	"ferryman/dbhooks"
	"ferryman/model"
)

// Archive is the WAL archive of one database system.
type Archive struct {
	tool *Tool
	path string
}

// Archive returns the archive of a database of the stanza.
func (t *Tool) Archive(d Database) Archive {
	return Archive{t, fmt.Sprintf("archive/%s/%s-%d", t.Repository.Name, d.Version, d.ID)}
}

// segmentFile matches a complete segment, and captures its name, SHA-1 and compression.
var segmentFile = regexp.MustCompile(`^([0-9A-F]{24})-([0-9a-f]{40})(?:\.(zst|gz|lz4|bz2))?$`)

// List calls segment with the name of each complete segment, and returns the timelines that have a
// history file.
func (a Archive) List(ctx context.Context, segment func(name string)) (histories []uint32, err error) {
	return a.list(ctx, segmentFile, segment, "--recurse", a.path)
}

// FolderLength is the length of a folder's name, with which the names of its segments begin.
const FolderLength = 16

var folderName = regexp.MustCompile(`^([0-9A-F]{16})$`)

// Folders returns the sorted names of the folders that hold segments, and the timelines that have a
// history file.
func (a Archive) Folders(ctx context.Context) (folders []string, histories []uint32, err error) {
	histories, err = a.list(ctx, folderName, func(name string) { folders = append(folders, name) }, a.path)
	slices.Sort(folders)
	return folders, histories, err
}

// ListFolder calls segment with the name of each complete segment in one folder.
func (a Archive) ListFolder(ctx context.Context, folder string, segment func(name string)) error {
	_, err := a.list(ctx, segmentFile, segment, a.path+"/"+folder)
	return err
}

// list calls found with the first group of each name that matches the pattern.
func (a Archive) list(
	ctx context.Context, pattern *regexp.Regexp, found func(string), args ...string,
) (histories []uint32, err error) {
	err = a.read(ctx, func(r io.Reader) error {
		lines := bufio.NewScanner(r)
		for lines.Scan() {
			name := path.Base(lines.Text())
			if m := pattern.FindStringSubmatch(name); m != nil {
				found(m[1])
			} else if number, ok := strings.CutSuffix(name, ".history"); ok {
				if n, err := strconv.ParseUint(number, 16, 32); err == nil {
					histories = append(histories, uint32(n))
				}
			}
		}
		return lines.Err()
	}, "repo-ls", args...)
	return histories, err
}

// Histories returns the timelines that have a history file.
func (a Archive) Histories(ctx context.Context) ([]uint32, error) {
	_, histories, err := a.Folders(ctx)
	return histories, err
}

// read passes a command's output to consume while the command runs.
func (a Archive) read(ctx context.Context, consume func(io.Reader) error, name string, args ...string) error {
	r, w := io.Pipe()
	consumed := make(chan error, 1)
	go func() {
		err := consume(r)
		_, _ = io.Copy(io.Discard, r) // the command's own error describes a failure better
		consumed <- err
	}()
	err := a.tool.run(ctx, w, name, append(args, readTimeout)...)
	w.Close()
	if failed := <-consumed; err == nil {
		err = failed
	}
	return err
}

// HistoryPathOf returns where the repository has the history file of a segment's timeline.
func (a Archive) HistoryPathOf(segment string) string { return a.path + "/" + segment[:8] + ".history" }

// History returns the history file of a timeline.
func (a Archive) History(ctx context.Context, timeline uint32) (string, error) {
	var text bytes.Buffer
	err := a.tool.run(ctx, &text, "repo-get", readTimeout, fmt.Sprintf("%s/%08X.history", a.path, timeline))
	return text.String(), asDamage(err)
}

// Fetch writes a segment to a new file and checks its checksum. Unlike archive-get, it needs no
// data directory.
func (a Archive) Fetch(ctx context.Context, segment, to string) error {
	var listing bytes.Buffer
	folder := a.path + "/" + segment[:FolderLength]
	if err := a.tool.run(ctx, &listing, "repo-ls", readTimeout, "--filter=^"+segment+"-", folder); err != nil {
		return err
	}
	var m []string
	for name := range strings.FieldsSeq(listing.String()) {
		if found := segmentFile.FindStringSubmatch(name); found != nil {
			m = found
		}
	}
	if m == nil {
		return fmt.Errorf("WAL segment %s is no longer in the repository", segment)
	}
	f, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	return asDamage(a.read(ctx, func(r io.Reader) error {
		sum := sha1.New()
		err := decompress(ctx, io.MultiWriter(f, sum), r, m[3])
		if _, local := errors.AsType[*os.PathError](err); local || errors.Is(err, model.ErrInvalid) {
			return err
		}
		if err != nil || hex.EncodeToString(sum.Sum(nil)) != m[2] {
			return fmt.Errorf("%w: WAL segment %s is truncated or corrupt", dbhooks.ErrDamagedBackup, segment)
		}
		return nil
	}, "repo-get", folder+"/"+m[0]))
}

// decompress supports every format of pgBackRest, because a repository can be older than the
// cluster.
func decompress(ctx context.Context, w io.Writer, r io.Reader, format string) (err error) {
	switch format {
	case "zst":
		d, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1))
		if err != nil {
			return err
		}
		defer d.Close()
		r = d
	case "gz":
		if r, err = gzip.NewReader(r); err != nil {
			return err
		}
	case "bz2":
		r = bzip2.NewReader(r)
	case "lz4":
		cmd := exec.CommandContext(ctx, "lz4", "-dc")
		cmd.Stdin, cmd.Stdout = r, w
		if err = cmd.Run(); errors.Is(err, exec.ErrNotFound) {
			err = fmt.Errorf("%w: the WAL archive is compressed with lz4; install the lz4 program", model.ErrInvalid)
		}
		return err
	}
	_, err = io.Copy(w, r)
	return err
}
