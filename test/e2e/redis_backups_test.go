//go:build e2e

package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/testing/s3test"
	"ferryman/model"
	"ferryman/test/internal/harness"
)

const passphrase = "correct horse\n"

func TestRedisBackupsInADirectory(t *testing.T) {
	testRedisBackups(t, model.Repository{Path: t.TempDir()}, map[string]string{})
}

func TestRedisBackupsInS3(t *testing.T) {
	server := s3test.Start(t, "")
	testRedisBackups(t, model.Repository{S3: &model.S3Repository{
		Endpoint: server.Endpoint, Region: s3test.Region, Bucket: s3test.Bucket, Prefix: "prod", PathStyle: true,
	}}, server.Secrets())
}

// testRedisBackups restores a cluster after a mistake, restarts it, and then replaces it with
// a new cluster that has only the repository and its secrets.
func testRedisBackups(t *testing.T, repository model.Repository, secrets map[string]string) {
	engine := realRedis(t)
	secretsDir := t.TempDir()
	secrets[dbhooks.EncryptionKeyFile] = passphrase
	for name, content := range secrets {
		if err := os.WriteFile(filepath.Join(secretsDir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	form := func(nodes int, bootstrap *model.BackupBootstrap) *localCluster {
		c := newCluster(t, engine, keepLostHosts+fmt.Sprintf("backups: {secrets_dir: %q}\n", secretsDir))
		c.serve(t)
		c.Doc.Nodes, c.Doc.Database.Failover = nodes, model.FailoverPolicy{}
		c.Doc.Rollout.MinHealthy, c.Doc.Rollout.StepDeadline = model.Duration(100*time.Millisecond), 0
		c.Doc.Backups = &model.BackupPolicy{Repository: repository, Bootstrap: bootstrap}
		c.publish(t)
		c.settle(t)
		return c
	}

	c := form(3, nil)
	c.put(t, "kept")
	c.awaitRow(t, "kept")
	var backup string
	for _, kind := range []model.RequestKind{model.RequestBackup, model.RequestVerifyBackup} {
		last := c.settle(t).State.LastStep
		c.submit(t, model.Request{Kind: kind, By: "a test"})
		r := c.await(t, string(kind), func(r model.Report) error {
			b := r.State.Backups
			if kind == model.RequestBackup && b.Create.Step <= last ||
				kind == model.RequestVerifyBackup && (b.Verified == nil || b.Verified.Backup != backup) {
				return fmt.Errorf("%+v", b)
			}
			return nil
		})
		backup = r.State.Backups.Catalog.Newest().ID
		if st, _ := r.State.Step(r.State.Backups.Create.Step); st.Node == r.State.Primary.Node {
			t.Errorf("the backup ran on the primary\n%s", harness.EventLog(r))
		}
	}

	if repository.Path != "" {
		if rdb := restoreByHand(t, repository.Path, backup); !bytes.HasPrefix(rdb, []byte("REDIS")) ||
			!bytes.Contains(rdb, []byte("kept")) {
			t.Errorf("the manual's commands have restored %q", rdb)
		}
	}

	// Restore on the primary's node. The replicas then stay connected to the same address, and
	// would resynchronize by themselves.
	c.put(t, "mistake")
	c.awaitRow(t, "mistake")
	c.submit(t, model.Request{Kind: model.RequestRestore, Restore: model.RestoreTarget{Backup: backup},
		Node: harness.PrimaryHost(c.settle(t)), By: "a test"})
	c.awaitRow(t, "kept")
	r := c.await(t, "the restore, with the AOF on again", func(r model.Report) error {
		for id, n := range r.View.Nodes {
			if in := n.Status.Services[0].Instance; len(in.SetAside) == 0 || in.Unsaved != "" {
				return fmt.Errorf("%s has preserved %v; unsaved: %q", harness.NameOf(r, id), in.SetAside, in.Unsaved)
			}
		}
		if b := r.State.Backups; !r.State.Restore.In(model.RestoreComplete) || b.Catalog.Newest().ID == backup {
			return errors.New("the restore, or the backup after it, is not complete")
		}
		return c.idle()(r)
	})

	for _, name := range harness.Names(r) {
		checkPreservedText(t, harness.StatusOf(t, r, name).Services[0].Instance.SetAside, "mistake")
		c.killHost(t, name)
	}
	for _, name := range harness.Names(r) {
		c.startHost(t, name)
	}
	c.settle(t)
	c.awaitRow(t, "kept")

	for _, name := range slices.Backward(harness.Names(r)) {
		c.killHost(t, name)
	}
	form(1, &model.BackupBootstrap{}).awaitRow(t, "kept")
}

// checkPreservedText fails unless the preserved files of a node contain the text.
func checkPreservedText(t *testing.T, asides []model.Aside, text string) {
	t.Helper()
	if len(asides) != 1 {
		t.Fatalf("got preserved data %v, want one copy", asides)
	}
	if err := exec.Command("grep", "-rqF", text, asides[0].Path).Run(); err != nil {
		t.Errorf("%s does not contain %q: %v", asides[0].Path, text, err)
	}
}

// restoreByHand runs the manual's commands on a copy of the repository, and returns the RDB file.
func restoreByHand(t *testing.T, repository, backup string) []byte {
	t.Helper()
	page, err := os.ReadFile("../../docs/redis/backups.md")
	if err != nil {
		t.Fatal(err)
	}
	_, commands, _ := strings.Cut(string(page), "```sh\n")
	commands, _, _ = strings.Cut(commands, "```")
	dir := t.TempDir()
	// age reads the passphrase only from a terminal.
	run := exec.Command("sh", "-ec", `cp "$1"/*/key.age "$1"/*/backups/"$2"/* .; script -qec "$3" /dev/null`,
		"sh", repository, backup, commands)
	run.Dir, run.Stdin = dir, strings.NewReader(passphrase)
	output, err := run.CombinedOutput()
	manifest, _ := os.ReadFile(filepath.Join(dir, "manifest.json"))
	if digest := regexp.MustCompile(`[0-9a-f]{64}`).Find(output); err != nil || digest == nil ||
		!bytes.Contains(manifest, digest) {
		t.Fatalf("%v: the commands printed %s\nfor the manifest %s", err, output, manifest)
	}
	rdb, err := os.ReadFile(filepath.Join(dir, "dump.rdb"))
	if err != nil {
		t.Fatal(err)
	}
	return rdb
}
