package postgres_test

import (
	"os"
	"strings"
	"testing"

	"ferryman"
	"ferryman/dbhooks"
)

// Situation: the repository's file system is unmounted, which leaves an empty directory.
func TestManagedBackupWithLostMount(t *testing.T) {
	t.Parallel()
	c := startBackupCluster(t, nil)
	replica := c.addReplica()
	c.backUp(c.primary, true)
	mounted := c.repository.Path + ".mounted"
	replica.tendTwice()
	succeed(t, os.Rename(c.repository.Path, mounted), os.Mkdir(c.repository.Path, 0o700))
	c.insert(1)
	failsWith(t, c.primary.PrepareBackups(c.context(), c.job()), "is empty")

	c.failOver(replica)
	c.insert(2)
	c.switchSegment()
	c.primary.tendTwice()
	failsWith(t, c.primary.PrepareBackups(c.context(), c.job()), "backups.repository.name")
	c.primary.tended("the failure is reported", func(in ferryman.Instance) bool {
		return in.Archive != nil && strings.Contains(in.Archive.Error, "not mounted")
	})

	succeed(t, os.Remove(c.repository.Path), os.Rename(mounted, c.repository.Path))
	c.prepare()
	c.restores(ferryman.RestoreTarget{}, "1 2")

	c.repository.Name = "shop-new"
	c.primary.setCluster(dbhooks.ClusterInfo{Backups: &c.repository})
	c.prepare()
}
