package postgres_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"ferryman/model"
)

// Activating a restore succeeds on a retry. A directory that cannot be renamed simulates an agent
// that is killed between two renames.
func TestManagedBackupActivationSurvivesInterruption(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	n := c.primary
	c.insert(1)
	target := model.RestoreTarget{Backup: c.backUp(n, true)}
	for _, step := range []struct {
		name     string
		stuck    string
		restarts bool // the host starts the server before the next attempt
	}{
		{"preserving, with a start", "data", true},
		{"installing", "data.restore", false},
		{"installing, with a start", "data.restore", true},
	} {
		t.Log("interrupted while", step.name)
		c.insert(2)
		job := c.job()
		job.Target, job.Restore = target, c.epoch
		_, err := n.RestoreBackup(c.context(), job)
		succeed(t, err)
		n.must(model.OpFence, model.Args{Epoch: c.epoch})
		<-n.ended
		c.epoch++
		job.Epoch = c.epoch

		stuck := filepath.Join(n.cfg.Dir, step.stuck, "pg_multixact")
		succeed(t, os.Chmod(stuck, 0o500))
		_, err = n.ActivateRestore(c.context(), job)
		failsWith(t, err, "permission denied")
		succeed(t, os.Chmod(stuck, 0o700))
		if step.restarts {
			n.start()
			if in := n.until("it answers", func(model.Instance) bool { return true }); in.Initialised {
				t.Fatalf("half of a data directory was started: %+v", in)
			}
			n.stopWith(syscall.SIGINT)
		}
		aside, err := n.ActivateRestore(c.context(), job)
		succeed(t, err)
		n.start()
		n.promoteAt(c.epoch)
		n.answers(allRows, "1")
		c.prepare()

		succeed(t, os.RemoveAll(aside+"/standby.signal"),
			os.WriteFile(aside+"/pg_hba.conf", []byte("local all all trust\n"), 0o600))
		copied := filepath.Join(shortTempDir(t), "old")
		succeed(t, os.Rename(aside, copied),
			os.WriteFile(copied+"/postgresql.conf", []byte("listen_addresses = ''\nunix_socket_directories = '"+copied+"'\n"), 0o600))
		if got := c.askCopy(copied, allRows); got != "1 2" {
			t.Errorf("the preserved data have rows %q, want 1 2", got)
		}
	}
}
