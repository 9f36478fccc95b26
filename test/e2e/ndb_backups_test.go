//go:build e2e

package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"ferryman/dbhooks/ndb"
	"ferryman/internal/backupstore"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

// The releases may lack ndb_restore, so this test looks for the rows in the backup's files.
func TestNDBBackups(t *testing.T) {
	c := newNDBCluster(t, keepLostHosts)
	policy := unencrypted(t)
	policy.VerifyEvery, policy.Retention = model.Never, model.Period(time.Second)
	c.Doc.Backups = &policy
	c.publish(t)

	backupWait := harness.Wait{Timeout: 10 * time.Minute, Interval: c.wait.Interval}
	ctx, cancel := context.WithTimeout(t.Context(), backupWait.Timeout)
	defer cancel()
	r := c.awaitWith(t, backupWait, "the first backup", func(r model.Report) error {
		if r.Backups == nil || r.Backups.Last == nil {
			return errors.New("there is no backup yet")
		}
		return c.idle()(r)
	})
	w := c.Cluster.Engine.Writer(func() []string { return []string{r.State.Topology.OfRole(ndb.RoleSQL)[0].Address} })
	defer w.Close()
	const rows = 20 // enough for both data nodes
	value := func(i int) string { return fmt.Sprintf("value %02d of the test", i) }
	for i := range rows {
		if _, err := w.Put(ctx, fmt.Sprint("key", i), value(i)); err != nil {
			t.Fatal(err)
		}
	}

	c.submit(t, model.Request{Kind: model.RequestBackup, By: "a test"})
	first := r.Backups.Last.ID
	r = c.awaitTrue(t, "a new backup has replaced the first", func(r model.Report) bool {
		return r.State.Backups.Catalog.Index(first) < 0
	})
	dir := download(t, policy.Repository.Path, r)
	var data []byte
	for _, p := range r.State.Topology.OfRole(ndb.RoleData) {
		files, _ := filepath.Glob(fmt.Sprintf("%s/node-%d/BACKUP-*/BACKUP-*.%[2]d.*", dir, p.ID))
		if len(files) != 3 {
			t.Errorf("got files %q of data node %d, want its control, data and log file", files, p.ID)
		}
		for _, file := range files {
			content, _ := os.ReadFile(file)
			data = append(data, content...)
		}
		if left, _ := filepath.Glob(c.hostDir(p.Host) + "/*/BACKUP/*"); len(left) > 0 {
			t.Errorf("%s has kept %q", p.Host, left)
		}
	}
	for i := range rows {
		if !bytes.Contains(data, []byte(value(i))) {
			t.Errorf("the backup lacks %q", value(i))
		}
	}
}

// download returns a directory with the files of the cluster's newest backup.
func download(t *testing.T, repository string, r model.Report) string {
	t.Helper()
	store := backupstore.Dir{Root: repository, Folder: r.State.BackupPolicy().Repository.Name}
	repo, err := backupstore.Open(t.Context(), store, backupstore.Options{Engine: "ndb"})
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	m, err := repo.Manifest(t.Context(), r.Backups.Last.ID)
	if err == nil {
		err = repo.Download(t.Context(), m, dir, func(int64) {})
	}
	if err != nil {
		t.Fatal(err)
	}
	return dir
}
