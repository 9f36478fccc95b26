package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/internal/host/hostfs"
	"ferryman/internal/host/proc"
	"ferryman/model"
)

// Job is one call of a dbhooks.BackupEngine method. It has a configuration of its own,
// because it can concern another repository or another data directory than the server's.
type Job struct {
	dbhooks.BackupJob
	manager *Manager
	Tool    *pgbackrest.Tool
	data    string // the node's own data directory

	mu      sync.Mutex
	task    model.Work
	counter func() model.Bytes // measures the task, if set
	scratch datadir.Volumes    // the directories that the job is filling
}

// RunJob calls f and meanwhile reports its progress. It cancels f if its scratch directories are
// about to fill a disk, which the running database may share.
func (m *Manager) RunJob(ctx context.Context, args dbhooks.BackupJob, f func(context.Context, *Job) error) error {
	data, err := m.data.Path()
	if err != nil {
		return err
	}
	dir, err := m.newJobDir()
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	defer pgbackrest.DiscardPrefetched(ctx, dir)
	j := &Job{BackupJob: args, manager: m, data: data, Tool: m.settings.NewTool(args.Repository, dir, data)}
	major, _ := strconv.Atoi(m.data.Major()) // without data, pgBackRest opens no session
	j.Tool.Server.Major = major
	j.Tool.Started, j.Tool.Env = j.watch, append(j.Tool.Env, sessionOptions(major))
	if args.Second { // both repositories can have the same stanza, whose name pgBackRest locks
		j.Tool.LockDir += "-second"
	}
	if err := j.Tool.WriteConfig(); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var monitor sync.WaitGroup
	defer monitor.Wait()
	defer cancel(nil)
	monitor.Go(func() {
		ticker := time.NewTicker(500 * time.Millisecond)
		defer ticker.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
				if err := j.measure(); err != nil {
					cancel(err)
				}
			}
		}
	})
	return f(ctx, j)
}

// sessionOptions returns the variable that keeps the defaults of a role or a database from breaking
// a program's session, which can be idle for hours or run on a standby.
func sessionOptions(major int) string {
	options := `PGOPTIONS=-c statement_timeout=0 -c lock_timeout=0 -c default_transaction_read_only=off ` +
		`-c default_transaction_isolation=read\ committed`
	if major >= 14 {
		options += " -c idle_session_timeout=0"
	}
	if major >= 17 {
		options += " -c transaction_timeout=0"
	}
	return options
}

// newJobDir also removes the directories of processes that were killed, which contain secrets.
func (m *Manager) newJobDir() (string, error) {
	jobs := filepath.Join(m.cfg.Dir, serverconf.JobsDirName)
	if err := os.MkdirAll(jobs, 0o700); err != nil {
		return "", err
	}
	for _, name := range fsutil.Entries(jobs) {
		number, _, _ := strings.Cut(name, "-")
		if pid, err := strconv.Atoi(number); err == nil && postmaster.Exited(pid) {
			_ = os.RemoveAll(filepath.Join(jobs, name)) // the next job tries again
		}
	}
	return os.MkdirTemp(jobs, strconv.Itoa(os.Getpid())+"-")
}

// newSegmentDir creates a directory for a few WAL segments. If the database's disk is full, it is
// on another one, because a node reads the archive before it can give up its data to make room.
func (j *Job) newSegmentDir() (string, error) {
	for _, dir := range []string{j.Tool.Dir, os.TempDir(), "/dev/shm"} {
		if free, _, err := hostfs.Space(dir); err == nil && free >= 2*datadir.MinCloneWAL && fsutil.MayWrite(dir) {
			return os.MkdirTemp(dir, "ferryman-wal")
		}
	}
	return os.MkdirTemp(j.Tool.Dir, "ferryman-wal")
}

// begin starts reporting the progress of a task. total is zero if it is unknown.
func (j *Job) begin(what string, total model.Bytes) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.task, j.counter = model.Work{What: what, Total: total}, nil
	j.Report(j.task)
}

// advance adds done to the progress of a task that uses neither watch nor count.
func (j *Job) advance(done model.Bytes) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.task.Done += done
	j.Report(j.task)
}

// watch measures the current task's progress by the I/O of a process and its descendants.
func (j *Job) watch(pid int) {
	j.count(func() (done model.Bytes) {
		for _, pid := range append(postmaster.DescendantsOf(pid), pid) {
			counters, _ := proc.IO(pid) // it may have exited
			done += model.Bytes(max(counters.RChar, counters.WChar))
		}
		return done
	})
}

// count measures the current task's progress by calling done.
func (j *Job) count(done func() model.Bytes) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.counter = done
}

func (j *Job) fills(scratch datadir.Volumes) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.scratch = scratch
}

// measure reports the progress, and fails if a scratch directory is short of space.
func (j *Job) measure() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.counter != nil {
		j.task.Done = max(j.task.Done, j.counter())
		if j.task.Total > 0 {
			j.task.Total = max(j.task.Total, j.task.Done)
		}
		j.Report(j.task)
	}
	for _, v := range j.scratch {
		if d := datadir.DiskUsage(v.Dir); d != nil && j.manager.data.UsableSpace(*d) < 0 {
			return fmt.Errorf("%w: only %s is free on the file system of %s, so the copying was stopped before "+
				"it filled the disk; free some space or use another node", dbhooks.ErrNoRoom, d.Free.Human(), v.Dir)
		}
	}
	return nil
}
