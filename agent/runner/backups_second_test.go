package runner_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"ferryman/agent/runner"
	"ferryman/dbhooks"
	"ferryman/model"
)

func onSecond(s model.Step) model.Step { s.Args.Backup.Second = true; return s }

func TestHungRepositoryDoesNotBlockTheOtherRepository(t *testing.T) {
	t.Parallel()
	// Opening a pipe blocks like a hung mount, until the test opens its other end.
	paths := map[bool]string{false: t.TempDir(), true: filepath.Join(t.TempDir(), "hung")}
	if err := syscall.Mkfifo(paths[true], 0o600); err != nil {
		t.Fatal(err)
	}
	d := newHost(t).deps()
	d.Services[0].Backups = scriptedBackups{create: func(_ context.Context, job dbhooks.BackupJob) (string, error) {
		_, _ = os.ReadFile(job.Repository.Path)
		return "b1", nil
	}}
	d.Repository = func(args model.BackupArgs) (r dbhooks.Repository, _ bool, _ error) {
		r.Path = paths[args.Second]
		return r, false, nil
	}
	// Virtual time would stand still during the system call.
	r, err := runner.New(d)
	if err != nil {
		t.Fatal(err)
	}
	a, seq := agent{Runner: r}, r.Status().Seq
	var loop sync.WaitGroup
	loop.Go(func() { _ = r.Loop(t.Context()) })
	t.Cleanup(loop.Wait)
	<-r.Changed(seq)
	defer os.WriteFile(paths[true], nil, 0o600)
	hung, other := onSecond(backupStep(1, model.OpBackupCreate)), backupStep(2, model.OpBackupCreate)
	hung.Deadline, other.Deadline = model.Duration(50*time.Millisecond), model.Duration(20*time.Second)
	if out := a.runToEnd(t, hung); !strings.Contains(out.Reason, "is not responding") {
		t.Errorf("got %s (%s)", out.Status, out.Reason)
	}
	a.must(t, other)
}

// secondOnly has backups only in the second repository.
type secondOnly struct{ scriptedBackups }

func (e secondOnly) ListBackups(ctx context.Context, job dbhooks.BackupJob) (model.Catalog, error) {
	if !job.Second {
		return model.Catalog{}, nil
	}
	return e.scriptedBackups.ListBackups(ctx, job)
}

func (secondOnly) PrepareBackups(context.Context, dbhooks.BackupJob) error { return nil }

func TestSecondRepositoryOfAnotherClusterIsRespected(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newHost(t).deps()
		d.Services[0].Backups = secondOnly{}
		d.State = func() model.State { return model.State{SecondBackups: &model.BackupState{}} }
		d.Repository = func(args model.BackupArgs) (dbhooks.Repository, bool, error) {
			return dbhooks.Repository{}, args.Second, nil
		}
		d.CheckTakeOver = func(context.Context, dbhooks.Repository) error { return errors.New("its owner is running") }
		a := run(t, d)
		a.must(t, step(1, model.OpStart, model.Args{}))
		if out := a.runToEnd(t, step(2, model.OpInitialise, model.Args{})); !strings.Contains(out.Reason, "backups.second.repository.name") {
			t.Errorf("creating an empty database: got %s (%s)", out.Status, out.Reason)
		}
		if out := a.runToEnd(t, onSecond(backupStep(3, model.OpBackupPrepare))); !strings.Contains(out.Reason, "its owner is running") {
			t.Errorf("taking it over: got %s (%s)", out.Status, out.Reason)
		}
	})
}
