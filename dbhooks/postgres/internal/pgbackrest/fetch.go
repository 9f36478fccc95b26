package pgbackrest

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// A standby does not try to stream while its restore_command runs, and synchronous commits may be
// waiting for it. It therefore has short timeouts, and leaves the repository alone after a failure.
const standbyPatience, standbyPause = 15 * time.Second, time.Minute

const sizeName = "segment-size" // in the spool, once a segment has been fetched

func isRestoring() bool { return fsutil.Exists(control.RecoverySignal) }

func (l *link) isUnreachable() bool {
	return !isRestoring() && isRecent(filepath.Join(l.dir, unreachableName), standbyPause)
}

func (l *link) mayRead() error {
	if l.settings["reads_any_owner"] != "" {
		return nil
	}
	return l.checkOwner(standbyPatience, "2")
}

// fetch is the restore_command. While the server reads one segment after another, a worker fetches
// the following ones. Its spool is only a cache: whether a file is missing or unreadable is always
// decided by a synchronous call.
func (c *call) fetch(target string) error {
	l := c.open(filepath.Dir(c.script))
	if l == nil {
		return errNoSettings(filepath.Dir(c.script))
	}
	// Only the server's own requests for segments use the spool.
	spooled := target == "pg_wal/RECOVERYXLOG" && l.server > 0 && os.Getenv(otherData) == ""
	if data := os.Getenv(otherData); data != "" && !fsutil.HasAny(data, "postmaster.pid") {
		_ = os.Remove(filepath.Join(l.dir, unreachableName)) // a clone or a rewind has no stream to turn to
	}
	if spooled && l.takePrefetched(target) {
		l.prefetch(1)
		return nil
	} else if l.isUnreachable() {
		return errMissing // only for a standby, which then streams
	}
	err := l.fetchOne(target)
	switch { // all of this is best effort
	case !spooled:
	case err != nil:
		_ = os.RemoveAll(filepath.Dir(l.spool))
	case fsutil.HasAny(l.spool, sizeName):
		_ = os.RemoveAll(l.files)
		l.prefetch(1)
	default: // a standby that has caught up finds at most one segment in a row, so do not prefetch
		_, _ = os.MkdirAll(l.spool, 0o700), note(l.spool, sizeName, fmt.Sprint(int64(files.SizeOf(target))))
	}
	return err
}

// fetchOne uses the synchronous command.
func (l *link) fetchOne(target string) (err error) {
	if !isRestoring() {
		if !strings.HasSuffix(l.file, ".history") {
			err = l.mayRead()
		}
		if err == nil {
			err = warn(l.run(standbyPatience, nil, "--io-timeout=2", "archive-get", l.file, target))
		}
		if err != nil && err != errMissing {
			_ = note(l.dir, unreachableName, "\n") // otherwise the next call tries again
		}
		return err
	}
	began := time.Now()
	for seconds := range strings.FieldsSeq(l.settings["retry_delays"] + " 0") {
		err = warn(l.run(0, nil, "archive-get", l.file, target))
		delay, _ := time.ParseDuration(seconds + "s")
		// pgBackRest retries S3 for minutes by itself.
		if err == nil || err == errMissing || delay == 0 || time.Since(began) >= time.Minute {
			break
		}
		fmt.Fprintln(os.Stderr, err)
		time.Sleep(delay)
	}
	return err
}

// warn passes pgBackRest's warnings on to the server log.
func warn(output string, err error) error {
	if output != "" {
		fmt.Fprintln(os.Stderr, output)
	}
	return err
}

// takePrefetched waits for a worker that may be fetching the file, and moves the file to target.
func (l *link) takePrefetched(target string) bool {
	path, launched := filepath.Join(l.files, l.file), false
	for ; fsutil.Exists(l.files) && !fsutil.Exists(path) && !l.isUnreachable(); l.nap() {
		if isIdle(l.dir, l.kind) {
			if launched || fsutil.Exists(path) || !l.prefetch(0) {
				break
			}
			launched = true
		} else if l.naps > 150 && !isRestoring() {
			_ = note(l.dir, unreachableName, "\n") // otherwise the worker's own limits apply
		}
	}
	if !fsutil.Exists(path) {
		return false
	}
	_ = os.Remove(target) // usually absent
	// pg_wal can be on another file system.
	return os.Rename(path, target) == nil || fsutil.CopyFile(path, target) == nil && os.Remove(path) == nil
}

// prefetch starts a worker for the segments from offset after the requested one, unless half of
// them are there, or the last worker has met an error or the end of the archive.
func (l *link) prefetch(offset uint64) (started bool) {
	size, err := strconv.ParseUint(readText(l.spool, sizeName), 10, 32)
	if err != nil || size == 0 || !isIdle(l.dir, l.kind) {
		return false
	}
	total, cached := max(uint64(l.bytes("queue"))/size, 2), fsutil.Entries(l.files)
	isResult := func(name string) bool { return filepath.Ext(name) == ".ok" || filepath.Ext(name) == ".error" }
	if uint64(len(cached)) > total/2 || slices.ContainsFunc(cached, isResult) || l.isUnreachable() ||
		l.spare(l.dir) <= model.Bytes(total*size) {
		return false
	}
	var names []string
	timeline, at := wal.ParseSegment(l.file, size)
	for n := range total {
		if name := wal.SegmentName(timeline, at+wal.LSN((offset+n)*size), size); !slices.Contains(cached, name) {
			names = append(names, name)
		}
	}
	return l.startWorker(names...) == nil
}

// fetchAhead is the worker's task.
func (l *link) fetchAhead(segments []string) {
	args := append([]string{"archive-get:async"}, segments...)
	if isRestoring() {
		l.runAsync(nil, args...)
	} else if l.mayRead() == nil {
		l.runAsync(nil, append(args, "--io-timeout=2")...)
	}
}
