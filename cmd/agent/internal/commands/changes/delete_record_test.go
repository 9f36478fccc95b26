package changes

import (
	"errors"
	"io"
	"os"
	"testing"

	"github.com/spf13/cobra"

	"ferryman/agent/source"
	"ferryman/internal/unattended"
	"ferryman/model"
)

func TestNewClusterWithTheNameOfADeletedOne(t *testing.T) {
	t.Chdir(t.TempDir())
	k := clusterCreator{name: "dev", cmd: &cobra.Command{}}
	k.cmd.SetErr(io.Discard)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	cluster := func(id, repository string) (unattended.Progress, model.Document) {
		text := "cluster: dev\ngeneration: 1\nnodes: 1\ndatabase: {engine: redis}\nbackups: {repository: {path: /b, name: " + repository + "}}\n"
		doc, err := source.Parse([]byte(text), "")
		check(err)
		return unattended.Progress{ID: id, Desired: text}, doc
	}
	first, firstDoc := cluster("dev-1", "dev")
	second, secondDoc := cluster("dev-2", "dev.2")
	check(k.saveDeleted(first, firstDoc, ""))
	check(errors.Join(os.WriteFile("dev-backup-key", []byte("key"), 0o600), os.WriteFile("dev-password", []byte("old"), 0o600)))

	firstDoc.Backups.Repository.Name = "" // the default
	if err := k.succeedDeleted(firstDoc); !errors.Is(err, model.ErrConflict) {
		t.Errorf("the same repository: got %v", err)
	}
	if k.saveDeleted(second, secondDoc, "") == nil {
		t.Error("another cluster's desired state has been overwritten")
	}
	check(k.succeedDeleted(secondDoc))
	secrets, err := k.secrets(secondDoc, false)
	check(err)
	if key, _ := os.ReadFile("dev-backup-key"); secrets.Password == "old" || string(key) == "key" {
		t.Error("the new cluster has the secrets of the deleted one")
	}
	check(k.saveDeleted(second, secondDoc, ""))
	t.Chdir("dev-1-deleted")
	if key, _ := os.ReadFile("dev-backup-key"); string(key) != "key" {
		t.Errorf("the old key is %q", key)
	} else if _, id, _ := k.deletedCluster(); id != "dev-1" {
		t.Errorf("the old desired state belongs to %q", id)
	}
}
