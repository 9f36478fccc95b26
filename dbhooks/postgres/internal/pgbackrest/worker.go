package pgbackrest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/internal/host/child"
	"ferryman/internal/host/filelock"
	"ferryman/internal/host/hostfs"
	"ferryman/model"
)

const (
	// patience is how long one file may take. pgBackRest's timeout does not apply to a hung mount.
	patience = 10 * time.Minute
	// lockFD is the descriptor through which a worker holds its lock.
	lockFD = 9
	// otherData, if set, names a data directory that is not the server's.
	otherData = "PGBACKREST_PG1_PATH"
)

var (
	errMissing = errors.New("the file is not in the archive")
	errHung    = errors.New("the repository did not respond in time")

	measureDisk = hostfs.Space // tests replace it
)

// call is one run of a script, in the server's data directory. For each repository it can start a
// worker: a background run of the same script, which runs pgBackRest's asynchronous process.
type call struct {
	script, file string
	naps         int
	unmarked     bool  // a result could not be recorded in the spool
	unread       error // why it is unknown whether a repository needs the file
}

func (c *call) nap() {
	if c.naps++; c.naps > 10 {
		time.Sleep(80 * time.Millisecond)
	}
	time.Sleep(20 * time.Millisecond)
}

// link is a call's access to one repository.
type link struct {
	*call
	settings
	dir, kind    string // the Tool.Dir, and pushSpool or fetchSpool
	server       int    // the postmaster, or 0
	spool, files string // files is pgBackRest's folder in the spool
}

// open returns the link to the repository of dir, or nil if there is none. The spool's name
// includes the configuration and the postmaster, so that nothing in it applies to another
// repository or to data that have been replaced.
func (c *call) open(dir string) *link {
	l := &link{call: c, settings: readSettings(dir), dir: dir, kind: pushSpool}
	if len(l.settings) == 0 { // only the second repository is optional
		_, err := os.Stat(filepath.Join(dir, settingsName))
		if dir == filepath.Dir(c.script) || !errors.Is(err, fs.ErrNotExist) {
			c.unread = errNoSettings(dir)
		}
	}
	if l.settings["stanza"] == "" {
		return nil
	}
	direction := "out"
	if IsRestoreScript(c.script) {
		l.kind, direction = fetchSpool, "in"
	}
	lines := strings.Split(readText("postmaster.pid")+"\n\n", "\n")
	server, started := strings.TrimSpace(lines[0]), strings.TrimSpace(lines[2])
	l.server, _ = strconv.Atoi(server)
	l.spool = filepath.Join(dir, l.kind, l.settings["identity"]+"-"+server+"-"+started)
	l.files = filepath.Join(l.spool, "archive", l.settings["stanza"], direction)
	return l
}

// reopen returns l with the current settings. l and the result can be nil.
func (l *link) reopen() *link {
	if l == nil {
		return nil
	}
	return l.open(l.dir)
}

// readText returns the trimmed contents of a file, or "" if it cannot be read.
func readText(path ...string) string {
	text, _ := os.ReadFile(filepath.Join(path...))
	return strings.TrimSpace(string(text))
}

// note writes a file in place, so that its existence and its time are recorded even on a full disk.
func note(dir, name, text string) error {
	return os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)
}

func isRecent(path string, age time.Duration) bool { return time.Since(files.ModTime(path)) < age }

// spare returns the free bytes beyond the reserve, which can be negative. A disk that cannot be
// measured is no reason to discard WAL.
func (l *link) spare(path string) model.Bytes {
	free, size, err := measureDisk(path)
	if err != nil {
		return math.MaxInt64
	}
	return model.Bytes(free) - l.reserve(size)
}

func (l *link) reserve(size uint64) model.Bytes {
	return min(max(Reserve(model.Bytes(size)), l.bytes("min_reserve")), l.bytes("max_reserve"))
}

// run returns pgBackRest's output, or its messages as an error. A limit of 0 means none. The
// process inherits lock, which may be nil.
func (l *link) run(limit time.Duration, lock *os.File, args ...string) (output string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), cmp.Or(limit, math.MaxInt64))
	defer cancel()
	cmd := child.Command(ctx, child.Options{OnParentDeath: syscall.SIGKILL}, l.settings["program"],
		append([]string{"--config=" + filepath.Join(l.dir, ConfigName), "--stanza=" + l.settings["stanza"]}, args...)...)
	cmd.Env, cmd.ExtraFiles = []string{}, []*os.File{lock}
	if data := os.Getenv(otherData); data != "" {
		cmd.Env = []string{otherData + "=" + data}
	}
	var messages strings.Builder // all of them: the owner record can be long
	cmd.Stdout, cmd.Stderr = &messages, &messages
	exited := make(chan error, 1)
	go func() { exited <- cmd.Run() }()
	select {
	case err = <-exited:
	case <-ctx.Done(): // on a hung mount, even a killed process may not exit
		return "", errHung
	}
	output = strings.TrimSpace(messages.String())
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 && slices.Contains(args, "archive-get") {
		return output, errMissing
	} else if err != nil {
		return "", errors.New(cmp.Or(output, "pgbackrest: "+err.Error()))
	}
	return output, nil
}

// runAsync ignores errors and does not retry, because a synchronous call repeats what has failed.
func (l *link) runAsync(lock *os.File, args ...string) {
	_, _ = l.run(0, lock, append([]string{"--archive-async", "--spool-path=" + l.spool,
		"--lock-path=" + l.spool, "--job-retry=0"}, args...)...)
}

// checkOwner fails unless the repository belongs to this cluster.
func (l *link) checkOwner(limit time.Duration, ioTimeout string) error {
	record, err := l.run(limit, nil, "--io-timeout="+ioTimeout, "--raw", "repo-get", l.settings["owner_path"])
	if err == nil && !strings.Contains(record, l.settings["owner"]) {
		return errors.New("the backup repository belongs to another cluster")
	}
	return err
}

// startWorker returns filelock.ErrLocked if a worker is running.
func (l *link) startWorker(args ...string) error {
	lock, err := filelock.TryLock(lockPath(l.dir, l.kind))
	if err != nil {
		return err
	}
	defer lock.File.Close() // without unlocking: the worker shares the lock
	if l.server <= 0 {
		return errors.New("the server is not running")
	}
	err = cmp.Or(os.MkdirAll(l.files, 0o700), os.Chtimes(l.files, time.Now(), time.Now()), note(l.spool, "running", ""))
	if err != nil {
		return err
	}
	cmd := child.Command(context.Background(), child.Options{Session: true}, "/bin/sh",
		append([]string{l.script, "--worker", l.dir}, args...)...)
	cmd.ExtraFiles = append(make([]*os.File, lockFD-3), lock.File)
	return cmd.Start()
}

func (l *link) stopWorker() {
	_ = os.Remove(filepath.Join(l.spool, "running")) // there may be no worker
	awaitIdle(context.Background(), l.dir, l.kind, 5*time.Second)
}

// work is the worker for the repository of dir. It ends with the server, with its configuration, on
// request, and when nothing moves. The process must then exit, which ends its goroutines.
func (c *call) work(dir string, args []string) {
	syscall.CloseOnExec(lockFD) // a hung pgBackRest must not keep the next worker from starting
	l := c.open(dir)
	isWanted := func() bool {
		now := l.reopen()
		return now != nil && now.spool == l.spool && fsutil.HasAny(l.spool, "running") && syscall.Kill(l.server, 0) == nil
	}
	if !isWanted() {
		return
	}
	for _, name := range fsutil.Entries(filepath.Dir(l.spool)) {
		if name != filepath.Base(l.spool) {
			_ = os.RemoveAll(filepath.Join(dir, l.kind, name)) // the next worker tries again
		}
	}
	transfer, isWorking := l.fetchAhead, func() bool { return isRecent(l.files, patience) }
	if l.kind == pushSpool {
		c.file, transfer, isWorking = args[0], l.pushQueue, l.isPushWorking
	}
	done := make(chan struct{}, 3)
	watch := func(period time.Duration, check func() bool) {
		for time.Sleep(period); check(); {
			time.Sleep(period)
		}
		done <- struct{}{}
	}
	go watch(200*time.Millisecond, isWanted)
	go watch(2*time.Second, isWorking)
	go func() { transfer(args); done <- struct{}{} }()
	<-done
}

func errNoSettings(dir string) error {
	return fmt.Errorf("ferryman: cannot read %s", filepath.Join(dir, settingsName))
}
