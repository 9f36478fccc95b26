package postgres_test

import (
	"syscall"
	"testing"

	"ferryman/model"
)

func TestManagedBackupCopiesLeaveThePublishersSlot(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	// The publisher is an empty socket directory: only the catalog matters.
	c.primary.ask("create subscription orders connection 'host=" + shortTempDir(t) + "' publication p with (connect = false)")
	c.primary.ask("alter subscription orders enable")
	c.backUp(c.primary, true)
	const subscription = "select concat(subenabled, ':', subslotname) from pg_subscription"

	dir, err := c.restoreInto(model.RestoreTarget{})
	succeed(t, err)
	if got := c.askCopy(dir, subscription); got != "f:" {
		t.Errorf("side copy: got %q, want a disabled subscription without a slot", got)
	}

	c.repository.Cluster, c.epoch = "shop-2", 0
	for _, tt := range []struct {
		takeOver bool
		want     string
	}{{false, "f:"}, {true, "t:orders"}} {
		n, job := c.configure(newInstance(t, server(t), nil)), c.job()
		n.start()
		job.Restore, job.TakeOver = 1, tt.takeOver
		_, err = n.RestoreBackup(c.context(), job)
		succeed(t, err)
		n.stopWith(syscall.SIGINT)
		_, err = n.ActivateRestore(c.context(), job)
		succeed(t, err)
		n.start()
		n.answers(subscription, tt.want)
	}
}

func TestManagedBackupCloneLeavesTheSourcesArchive(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	// Put the source's archive_command into postgresql.auto.conf, which the backup includes.
	own := c.primary.ask("show archive_command")
	c.primary.ask("alter system set archive_command = $$" + own + "$$")
	c.primary.ask("alter system set work_mem = '5MB'")
	c.backUp(c.primary, true)

	c.repository.Cluster, c.epoch = "staging", 0
	n, job := c.configure(newInstance(t, server(t), nil)), c.job()
	n.start()
	job.Restore = 1
	_, err := n.RestoreBackup(c.context(), job)
	succeed(t, err)
	n.stopWith(syscall.SIGINT)
	_, err = n.ActivateRestore(c.context(), job)
	succeed(t, err)
	n.start()
	n.answers("show work_mem", "5MB")
	n.answers("select current_setting('archive_command') = $$"+own+"$$", "f")
}
