//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"ferryman"
	"ferryman/dbhooks"
	"ferryman/internal/s3test"
	"ferryman/internal/sandbox"
	"ferryman/test/internal/harness"
)

func TestRedisBackupsInADirectory(t *testing.T) {
	testRedisBackups(t, ferryman.Repository{Path: t.TempDir()}, map[string]string{})
}

func TestRedisBackupsInS3(t *testing.T) {
	server := s3test.Start(t, "")
	testRedisBackups(t, ferryman.Repository{S3: &ferryman.S3Repository{
		Endpoint: server.Endpoint, Region: s3test.Region, Bucket: s3test.Bucket, Prefix: "prod", PathStyle: true,
	}}, server.Secrets())
}

// testRedisBackups restores a cluster after a mistake, restarts all of it, and then replaces it with
// a new cluster that has only the repository and its secrets.
func testRedisBackups(t *testing.T, repository ferryman.Repository, secrets map[string]string) {
	engine, err := sandbox.NewRedisEngine()
	if err != nil {
		t.Skipf("%v; scripts/lab/test runs this", err)
	}
	secretsDir := t.TempDir()
	secrets[dbhooks.EncryptionKeyFile] = "correct horse\n"
	for name, content := range secrets {
		if err := os.WriteFile(filepath.Join(secretsDir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	form := func(nodes int, bootstrap *ferryman.BackupBootstrap) *company {
		c := newCompanyOf(t, engine, backOnDisk+fmt.Sprintf("backups: {secrets_dir: %q}\n", secretsDir))
		if err = c.Cluster.Serve(t.Context()); err == nil {
			c.Doc, err = c.Cluster.FirstDocument()
		}
		if err != nil {
			t.Fatal(err)
		}
		c.Doc.Nodes, c.Doc.Database.Failover = nodes, ferryman.FailoverPolicy{}
		c.Doc.Rollout.MinHealthy, c.Doc.Rollout.StepDeadline = ferryman.Duration(100*time.Millisecond), 0
		c.Doc.Backups = &ferryman.BackupPolicy{Repository: repository, Bootstrap: bootstrap}
		c.change(t)
		c.settle(t)
		return c
	}

	c := form(3, nil)
	c.setRedisKey(t, "kept")
	var backup string
	for _, kind := range []ferryman.RequestKind{ferryman.RequestBackup, ferryman.RequestVerifyBackup} {
		last := c.settle(t).State.LastStep
		c.ask(t, ferryman.Request{Kind: kind, By: "a test"})
		r := c.wait(t, string(kind), func(r ferryman.Report) error {
			b := r.State.Backups
			if kind == ferryman.RequestBackup && b.Create.Step <= last ||
				kind == ferryman.RequestVerifyBackup && (b.Verified == nil || b.Verified.Backup != backup) {
				return fmt.Errorf("%+v", b)
			}
			return nil
		})
		backup = r.State.Backups.Catalog.Newest().ID
		if st, _ := r.State.Step(r.State.Backups.Create.Step); st.Node == r.State.Primary.Node {
			t.Errorf("the backup ran on the primary\n%s", harness.EventLog(r))
		}
	}

	c.setRedisKey(t, "mistake")
	c.ask(t, ferryman.Request{Kind: ferryman.RequestRestore, Restore: ferryman.RestoreTarget{Backup: backup}, By: "a test"})
	c.hasRedisKey(t, "kept")
	r := c.wait(t, "the restore, with the AOF on again", func(r ferryman.Report) error {
		for id, n := range r.View.Nodes {
			if in := n.Status.Services[0].Instance; len(in.SetAside) == 0 || in.Unsaved != "" {
				return fmt.Errorf("%s has preserved %v; unsaved: %q", harness.NameOf(r, id), in.SetAside, in.Unsaved)
			}
		}
		if b := r.State.Backups; !r.State.Restore.In(ferryman.RestoreComplete) || b.Catalog.Newest().ID == backup {
			return errors.New("the restore, or the backup after it, is not complete")
		}
		return c.quiet()(r)
	})

	for _, name := range harness.Names(r) {
		c.destroy(t, name)
	}
	for _, name := range harness.Names(r) {
		c.revive(t, name)
	}
	c.settle(t)
	c.hasRedisKey(t, "kept")

	for _, name := range slices.Backward(harness.Names(r)) {
		c.destroy(t, name)
	}
	form(1, &ferryman.BackupBootstrap{}).hasRedisKey(t, "kept")
}

func (c *company) setRedisKey(t *testing.T, value string) {
	t.Helper()
	c.wait(t, "SET "+value, func(r ferryman.Report) error {
		client := harness.RedisClient(r.State.Members[r.State.Primary.Node].Services[0].Address)
		defer client.Close()
		return client.Set(t.Context(), "key", value, 0).Err()
	})
	c.hasRedisKey(t, value)
}

// hasRedisKey waits until every node has the value.
func (c *company) hasRedisKey(t *testing.T, want string) {
	t.Helper()
	c.wait(t, "GET "+want, func(r ferryman.Report) error {
		for _, m := range r.State.Members {
			client := harness.RedisClient(m.Services[0].Address)
			got, err := client.Get(t.Context(), "key").Result()
			if client.Close(); err != nil || got != want {
				return fmt.Errorf("%s has %q: %v", m.Name, got, err)
			}
		}
		return nil
	})
}
