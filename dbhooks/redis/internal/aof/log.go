// Package aof reads the append-only file (AOF), and records the replication offset it has reached.
package aof

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis/internal/conf"
	"ferryman/dbhooks/redis/internal/info"
)

// Log is the AOF in a data directory.
type Log struct {
	dir string

	mu   sync.Mutex // held while writing a mark
	last mark
	at   time.Time

	annotations annotationCounts
}

func New(dir string) *Log {
	return &Log{dir: dir}
}

const (
	ManifestName = "appendonly.aof.manifest"
	OldName      = "appendonly.aof"           // the single AOF file before Redis 7
	firstLogName = "temp-appendonly.aof.incr" // used until a new AOF has its first base file
)

// File is one file of a multi-part AOF.
type File struct {
	Name    string // relative to the data directory
	Size    int64
	changed time.Time
}

// Files lists the AOF files in load order. It is empty if there is no AOF.
type Files []File

// Files lists the AOF files on disk. See
// https://redis.io/docs/latest/operate/oss_and_stack/management/persistence/#how-it-works.
func (l *Log) Files() (Files, error) {
	names, err := l.names()
	if err != nil {
		return nil, fmt.Errorf("read the AOF: %w", err)
	}
	var log Files
	for _, name := range names {
		info, err := os.Stat(filepath.Join(l.dir, name))
		if err != nil {
			return nil, fmt.Errorf("read the AOF: %w", err)
		}
		log = append(log, File{name, info.Size(), info.ModTime()})
	}
	return log, nil
}

// LastWrite returns the time of the last write to the AOF.
func (l Files) LastWrite() time.Time {
	return slices.MaxFunc(l, func(a, b File) int { return a.changed.Compare(b.changed) }).changed
}

func (l *Log) names() ([]string, error) {
	raw, err := os.ReadFile(filepath.Join(l.dir, conf.AOFDir, ManifestName))
	if err == nil {
		return parseManifest(string(raw))
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if _, err := os.Stat(filepath.Join(l.dir, OldName)); err == nil {
		return []string{OldName}, nil
	}
	return nil, nil
}

// parseManifest returns the base file and the incremental files. Files of type h are obsolete.
func parseManifest(text string) ([]string, error) {
	var base, more []string
	for line := range strings.Lines(text) {
		fields := map[string]string{}
		words := strings.Fields(line)
		if len(words) == 0 || strings.HasPrefix(line, "#") {
			continue
		}
		for i := 0; i+1 < len(words); i += 2 {
			fields[words[i]] = strings.Trim(words[i+1], `"`)
		}
		name := filepath.Join(conf.AOFDir, filepath.Base(fields["file"]))
		switch fields["type"] {
		case "b":
			base = append(base, name)
		case "i":
			more = append(more, name)
		case "h":
		default:
			return nil, fmt.Errorf("%s has a line in an unknown format: %.80q", ManifestName, line)
		}
	}
	if len(base)+len(more) == 0 {
		return nil, fmt.Errorf("%s lists no files", ManifestName)
	}
	return append(base, more...), nil
}

// sequenceNumber returns the sequence number of an incremental file (12 for
// appendonly.aof.12.incr.aof), or 0 for any other file.
func sequenceNumber(name string) int {
	parts := strings.Split(filepath.Base(name), ".")
	if len(parts) != 5 || parts[3] != "incr" {
		return 0
	}
	n, err := strconv.Atoi(parts[2])
	if err != nil {
		return 0
	}
	return n
}

// IsComplete reports whether the AOF is enabled and contains the whole dataset.
func (l *Log) IsComplete(in info.Fields) bool {
	return in["aof_enabled"] == "1" && !in.Loading() && !l.IsWritingInitial(in)
}

// WritingInitial describes a server after its AOF was enabled or a full resync replaced its data.
const WritingInitial = "is writing its initial AOF"

// IsWritingInitial reports whether the server is writing its initial AOF, after the AOF was enabled
// or after a full resync. The AOF is unusable until then. INFO alone does not distinguish this from
// a normal rewrite.
func (l *Log) IsWritingInitial(in info.Fields) bool {
	if in["aof_enabled"] != "1" || in["aof_rewrite_in_progress"] != "1" && in["aof_rewrite_scheduled"] != "1" {
		return false
	}
	log, err := l.Files()
	_, first := os.Stat(filepath.Join(l.dir, conf.AOFDir, firstLogName))
	return in["aof_rewrite_in_progress"] != "1" || err != nil || len(log) < 2 || !errors.Is(first, fs.ErrNotExist)
}

// HasAllWrites reports whether all acknowledged writes are in the AOF, or soon will be.
func (l *Log) HasAllWrites(in info.Fields) bool {
	return !l.IsWritingInitial(in) && (in["aof_enabled"] != "1" || in["aof_last_write_status"] != "err")
}

// Wanted reports whether the AOF should be enabled. Data need it to survive a power failure, so
// only a parameter can disable it.
func Wanted(parameters map[string]string) bool {
	for name, value := range parameters {
		if d := conf.Parameter(name, value); d.Name == "appendonly" {
			return !strings.EqualFold(d.Value(), "no")
		}
	}
	return true
}

// CopyEnd copies the AOF commands after the last mark to path. They are the last writes before a
// crash, and can be replayed with redis-cli --pipe.
func (l *Log) CopyEnd(path string) error {
	log, err := l.Files()
	if err != nil {
		return err
	}
	m, _ := l.Reached(log)
	to, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer to.Close()
	for f, begin := range log.after(m) {
		if err := l.copyFrom(to, f, begin); err != nil {
			return err
		}
	}
	return errors.Join(to.Sync(), dbhooks.SyncDir(l.dir))
}

func (l *Log) copyFrom(to io.Writer, f File, begin int64) error {
	from, err := os.Open(filepath.Join(l.dir, f.Name))
	if err != nil {
		return err
	}
	defer from.Close()
	_, err = io.Copy(to, io.NewSectionReader(from, begin, f.Size-begin))
	return err
}

// Link hard-links the AOF files into the directory path, where a server with appendonly can be
// started. Redis unlinks the originals when it rewrites the AOF and never writes to them again.
func (l *Log) Link(path string) error {
	log, err := l.Files()
	if err == nil && len(log) == 0 {
		err = errors.New("no AOF was found")
	}
	if err != nil {
		return err
	}
	names := []string{filepath.Join(conf.AOFDir, ManifestName)}
	if log[0].Name == OldName {
		names = nil
	}
	for _, f := range log {
		names = append(names, f.Name)
	}
	if err := os.MkdirAll(filepath.Join(path, conf.AOFDir), 0o700); err != nil {
		return err
	}
	for _, name := range names {
		if err := os.Link(filepath.Join(l.dir, name), filepath.Join(path, name)); err != nil {
			return err
		}
	}
	return errors.Join(dbhooks.SyncDir(filepath.Join(path, conf.AOFDir)), dbhooks.SyncDir(path), dbhooks.SyncDir(l.dir))
}
