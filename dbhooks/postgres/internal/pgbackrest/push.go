package pgbackrest

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/host/filelock"
	"ferryman/model"
)

const statusDir = wal.DirName + "/archive_status"

// push is the archive_command. Each repository's worker pushes all the files that the server has
// queued, and leaves a mark for each. A call succeeds once its file has every repository's mark.
func (c *call) push() error {
	dir, skipped := filepath.Dir(c.script), false
	target := func(dir string) *link {
		l := c.open(dir)
		if l != nil && l.settings["follower"] != "" && isRecovering() { // with archive_mode=always
			l, skipped = nil, true
		}
		return l
	}
	first, second := target(dir), target(SecondDir(dir))
	if first != nil {
		if err := c.awaitFirst(first, second); err != nil {
			return err
		}
	}
	if err := c.awaitSecond(first, second); err != nil || !skipped || isRecovering() {
		return cmp.Or(err, c.unread)
	}
	return errors.New("ferryman: the server has just been promoted, and will archive the file at its next attempt")
}

// isRecovering also reads the state in pg_control, because a fenced primary has the signal file.
func isRecovering() bool {
	if !fsutil.Exists(control.StandbySignal) {
		return false
	}
	c, _ := control.Read(".") // if in doubt, archive
	return c.State == control.InArchiveRecovery || c.State == control.ShutDownInRecovery
}

// awaitFirst returns once the first repository has the file or must do without it. After a failure
// it discards files at once, because each attempt can take as long as a timeout.
func (c *call) awaitFirst(l, second *link) (err error) {
	notStarted := filelock.ErrLocked
	for ; ; c.nap() {
		if c.naps%5 == 0 {
			second.reopen().keepPushing()
		}
		if l = l.reopen(); l == nil {
			return errNoSettings(filepath.Dir(c.script))
		} else if l.has(c.file) {
			return nil
		}
		if c.naps%50 == 0 && (time.Since(FailedAt(l.dir)) < time.Minute && l.isOverLimit() || l.isTooSlow()) {
			l.discard("")
			return nil
		}
		if errors.Is(notStarted, filelock.ErrLocked) {
			notStarted = l.startWorker(c.file)
		} else if isIdle(l.dir, l.kind) {
			break
		}
	}
	if l.has(c.file) {
		return nil
	}
	// On a full disk, a worker cannot start or cannot leave its result.
	if notStarted != nil || !l.isFailing() {
		if err = l.mayPush(); err == nil {
			err = l.pushOne(c.file)
		}
		if err == nil {
			c.unmarked = !l.mark(c.file)
			return nil
		}
	}
	if err = l.describeFailure("", err); !l.isOverLimit() {
		return err
	}
	fmt.Fprintln(os.Stderr, err)
	l.discard("")
	return nil
}

// awaitSecond fails if the second repository is failing, stalled or delays a shutdown, but only
// after the first has caught up, because a server that is shutting down then exits. Without marks
// the first cannot go on by itself, so the second is then given up.
func (c *call) awaitSecond(first, second *link) error {
	for c.naps = 0; ; c.nap() {
		l := second.reopen()
		if l == nil || l.has(c.file) {
			return nil
		} else if c.naps%5 != 0 {
			continue
		}
		first = cmp.Or(first.reopen(), first)
		working := first.keepPushing()
		if (&postmaster.Process{Data: "."}).IsStopping() && !isRecent("postmaster.pid", 5*time.Second) {
			l.stopWorker()
		} else if l.keepPushing() && isRecent(l.files, 10*time.Second) {
			working = true
		}
		switch {
		case l.has(c.file):
			return nil
		case c.unmarked || l.holdsTooMuch(first):
			l.discard(" to the second repository")
			held, _ := queuedSegments(first.needsNot)
			for _, name := range held { // they are useless until the next backup
				l.mark(name)
			}
			return nil
		case !working:
			return l.describeFailure("second repository: ", nil)
		}
	}
}

// keepPushing starts the worker if files are waiting, so that no repository waits for the other. It
// reports whether they are on their way. l can be nil.
func (l *link) keepPushing() bool {
	if l == nil || len(l.nextFiles()) == 0 || l.isFailing() && l.naps%50 != 0 {
		return false
	}
	return fsutil.Ignore(l.startWorker(l.file), filelock.ErrLocked) == nil && !l.isFailing()
}

func (l *link) has(name string) bool      { return Marks{l.files}.Has(name) }
func (l *link) lacks(name string) bool    { return !l.has(name) }
func (l *link) needsNot(name string) bool { return l == nil || l.has(name) }
func (l *link) mark(name string) bool     { return note(l.files, name+".ok", "") == nil }
func (l *link) isFailing() bool           { return !FailedAt(l.dir).IsZero() }

// record makes err, unless it is nil, the LastFailure.
func (l *link) record(err error) error {
	if err != nil {
		_ = note(l.dir, failedName, err.Error()+"\n") // awaitFirst copes with a full disk
	}
	return err
}

// describeFailure returns the first line of err, or else of the worker's last failure.
func (l *link) describeFailure(prefix string, err error) error {
	err = cmp.Or(err, errors.New(cmp.Or(readText(l.dir, failedName), "the repository is slow or hung")))
	line, _, _ := strings.Cut(err.Error(), "\n")
	return errors.New(prefix + line)
}

// queuedSegments returns the queued segments that meet a condition, and their total size.
func queuedSegments(condition func(string) bool) (names []string, total model.Bytes) {
	var size model.Bytes
	for _, name := range fsutil.Entries(statusDir) {
		if name, ready := strings.CutSuffix(name, ".ready"); ready && wal.IsSegment(name) && condition(name) {
			if names = append(names, name); size == 0 {
				size = files.SizeOf(filepath.Join(wal.DirName, name))
			}
		}
	}
	return names, size * model.Bytes(len(names))
}

// isOverLimit applies while the first repository is failing.
func (l *link) isOverLimit() bool {
	limit := l.bytes("backlog")
	names, total := queuedSegments(l.lacks)
	return limit > 0 && total > limit || limit >= 0 && len(names) > 1 && l.isOutOfSpace()
}

// isOutOfSpace reports whether the disk has too little space to keep more WAL for this repository.
// Even by default WAL must go in the end, because a server that has crashed archives nothing.
func (l *link) isOutOfSpace() bool {
	free, size, err := measureDisk(wal.DirName)
	keep := l.reserve(size)
	if Backlog(l.bytes("backlog")) == DiskBacklog && l.dir == filepath.Dir(l.script) {
		keep /= 2
	}
	return err == nil && model.Bytes(free) < keep
}

// isTooSlow gives up a working repository only for a disk that its backlog is filling.
func (l *link) isTooSlow() bool {
	if l.bytes("backlog") < 0 || !l.isOutOfSpace() {
		return false
	}
	names, total := queuedSegments(l.lacks)
	return len(names) > 1 && total > l.bytes("min_reserve")
}

// holdsTooMuch limits the WAL that stays on the disk only for the second repository.
func (l *link) holdsTooMuch(first *link) bool {
	if first != nil && readText(first.dir, droppedName) == l.file && (l.isFailing() || l.isTooSlow()) {
		return true // the first has given the file up already
	}
	limit, failing := l.bytes("backlog"), l.isFailing()
	names, total := queuedSegments(first.needsNot)
	return len(names) > 1 && (failing || total > l.bytes("min_reserve")) &&
		(total > l.spare(wal.DirName) || failing && limit > 0 && total > limit)
}

// discard stops the worker first, because the server may overwrite a file that has left the queue.
func (l *link) discard(where string) {
	l.stopWorker()
	fmt.Fprintf(os.Stderr, "ferryman: discarded %s without archiving it%s, to keep the disk from filling up\n", l.file, where)
	if err := cmp.Or(note(l.dir, droppedName, l.file+"\n"), atomicfile.SyncTree(filepath.Join(l.dir, droppedName))); err != nil {
		fmt.Fprintln(os.Stderr, "ferryman:", err)
	}
	l.unmarked = os.MkdirAll(l.files, 0o700) != nil || !l.mark(l.file) || l.unmarked
}

// nextFiles returns up to two queued files without a mark, beginning with the one that the server
// is waiting for.
func (l *link) nextFiles() (next []string) {
	for _, status := range append([]string{l.file + ".ready"}, fsutil.Entries(statusDir)...) {
		name, ready := strings.CutSuffix(status, ".ready")
		if ready && len(next) < 2 && !slices.Contains(next, name) && l.lacks(name) &&
			fsutil.HasAny(statusDir, status) && fsutil.HasAny(wal.DirName, name) {
			next = append(next, name)
		}
	}
	return next
}

func (l *link) mayPush() error { return l.record(l.checkOwner(time.Minute, "20")) }

// isPushWorking is the check that a worker repeats while pgBackRest runs.
func (l *link) isPushWorking() bool {
	return l.mayPush() == nil && (isRecent(l.files, patience) || l.record(errHung) == nil)
}

// pushQueue is the worker's task. It checks the owner before each run of pgBackRest.
func (l *link) pushQueue([]string) {
	for next := l.nextFiles(); len(next) > 0 && l.mayPush() == nil; next = l.nextFiles() {
		if len(next) > 1 && !l.isFailing() {
			if lock, err := l.lockRepository(); err == nil {
				l.runAsync(lock, "archive-push:async", filepath.Join(l.settings["data"], wal.DirName))
				lock.Close()
			}
			if l.has(next[0]) {
				continue
			}
		}
		for _, mark := range fsutil.Entries(l.files) {
			if name, ok := strings.CutSuffix(mark, ".ok"); ok && !fsutil.HasAny(statusDir, name+".ready") {
				_ = os.Remove(filepath.Join(l.files, mark)) // the next round tries again
			}
		}
		if l.pushOne(next[0]) != nil || !l.mark(next[0]) {
			return
		}
	}
}

// lockRepository keeps the nodes of a standby cluster from writing one file at the same time, which
// in a directory would corrupt it. It returns nil if the repository needs no lock.
func (l *link) lockRepository() (*os.File, error) {
	if l.settings["shared_lock"] == "" {
		return nil, nil
	}
	lock, err := filelock.Open(l.settings["shared_lock"])
	if err != nil {
		return nil, err
	}
	if err := lock.Lock(); err != nil && fsutil.Exists(control.StandbySignal) {
		return nil, errors.Join(fmt.Errorf("cannot lock %s: %w", lock.Name(), err), lock.File.Close())
	}
	return lock.File, nil
}

// pushOne archives a file with the synchronous command.
func (l *link) pushOne(name string) error {
	lock, err := l.lockRepository()
	if err == nil {
		_, err = l.run(patience, lock, "archive-push", filepath.Join(wal.DirName, name))
		lock.Close()
	}
	if err != nil && !l.passOver(name, err) {
		return l.record(err)
	}
	_ = ForgetFailure(l.dir) // the next push tries again
	return nil
}

// passOver lets no segment of an earlier timeline block the archiver: it is superseded, or is saved
// if the repository has given its name to other WAL. One of the current timeline must block,
// because the repository would otherwise seem to be working.
func (l *link) passOver(name string, failure error) bool {
	current, _ := wal.ParseSegment(slices.Max(append(wal.Segments("."), "")), 0)
	history, size := wal.ReadBranches(".", current), files.SizeOf(filepath.Join(wal.DirName, name))
	if own, _ := wal.ParseSegment(name, 0); !wal.IsSegment(name) || own == current || len(history) == 0 || size == 0 {
		return false
	}
	home, text := filepath.Dir(filepath.Dir(l.script)), failure.Error()
	return wal.IsSuperseded(name, history, uint64(size)) ||
		(strings.Contains(text, "a different checksum") || strings.Contains(text, "duplicates found")) &&
			l.spare(home) > 0 && wal.Preserve(".", name, filepath.Join(home, RejectedDir)) == nil
}
