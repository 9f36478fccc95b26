package changes

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"ferryman/agent/source"
	"ferryman/cmd/agent/internal/support/edit"
	"ferryman/dbhooks"
	"ferryman/internal/unattended"
	"ferryman/model"
)

func TestCopyKeepsNothingThatActsOnItsSource(t *testing.T) {
	const text = `cluster: orders
generation: 7
nodes: 3
stopped: true
dns: {primary: orders.example.com}
nodeSettings: {orders-n1: {noLoadBalance: true}}
backups: {repository: {path: /b}, second: {repository: {path: /c}}}
database:
  engine: postgresql
  durability: required
  access: [host shop shop 10.1.0.0/16 scram-sha-256]
  parameters: {work_mem: 8MB, archive_command: "cp %p /archive"}
`
	doc, err := source.Read([]byte(text), "")
	if err != nil {
		t.Fatal(err)
	}
	k := clusterCopier{name: "dev", engine: "postgresql"}
	derived, err := k.derive(text, doc, model.BackupPolicy{Repository: model.Repository{Path: "/b", Name: "dev"}})
	if err != nil {
		t.Fatal(err)
	}
	got, err := source.Parse([]byte(derived), "")
	if db := got.Database; err != nil || got.Cluster != "dev" || got.Stopped || len(got.DNS.Names())+len(got.NodeSettings) > 0 ||
		got.Backups.Second != nil || db.Durability != "" || len(db.Parameters) != 1 || len(db.Access) != 1 {
		t.Errorf("got %v and\n%s", err, derived)
	}
}

func TestCopyWritesWithItsOwnS3Key(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("orders-backup-key", []byte("key"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("AWS_ACCESS_KEY_ID", "production")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "production's secret")
	t.Setenv("AWS_SESSION_TOKEN", "")
	t.Setenv("COPY_AWS_SECRET_ACCESS_KEY", "own secret")
	origin := model.Repository{S3: &model.S3Repository{Bucket: "b"}}
	for id, want := range map[string]string{"": "set COPY_AWS_ACCESS_KEY_ID", "production": "create another key", "own": "<nil>"} {
		t.Setenv("COPY_AWS_ACCESS_KEY_ID", id)
		k := clusterCopier{name: "dev"}
		err := k.readSourceSecrets("orders", origin)
		if err == nil {
			err = k.checkOwnAccess(origin, "")
		}
		if err == nil {
			k.order.Secrets, err = k.secrets(model.Document{Backups: &model.BackupPolicy{Repository: origin}}, false)
		}
		s := k.order.Secrets
		if !strings.Contains(fmt.Sprint(err), want) || err == nil &&
			(string(s.Backups[dbhooks.SecretKeyFile]) != "own secret\n" || string(s.Source[dbhooks.AccessKeyIDFile]) != "production\n") {
			t.Errorf("%q: got %v and %q", id, err, s.Backups)
		}
	}
	origin.S3.InstanceRole = true
	for template, refused := range map[string]bool{"": true, "small": true, "reader": false} {
		k := clusterCopier{template: template}
		if err := k.checkOwnAccess(origin, "small"); (err != nil) != refused {
			t.Errorf("template %q: got %v", template, err)
		}
	}
}

func TestCopyTakesWhatIsDeployed(t *testing.T) {
	const text = `nodes: 3
provisioning: {template: large}
database: {engine: postgresql, packages: [postgis, pgvectr], parameters: {work_mem: 8XB, shared_preload_libraries: vectr}}
`
	doc, err := source.Parse([]byte(text), "")
	if err != nil {
		t.Fatal(err)
	}
	for status, want := range map[model.PartStatus]string{
		model.PartHalted: "[postgis] small map[work_mem:8MB]",
		model.PartOpen:   "[postgis] large map[shared_preload_libraries:vectr work_mem:8XB]",
	} {
		raw, err := edit.Assign([]byte(text), revertUndeployed(model.State{Accepted: &model.Accepted{Document: doc},
			Rollout: &model.Rollout{Parts: map[model.Part]model.PartProgress{model.PartDatabase: {Status: status}}},
			Complete: map[model.Part]model.Goal{model.PartDatabase: {Template: "small", Packages: []string{"postgis"},
				Target: model.Target{Parameters: map[string]string{"work_mem": "8MB"}}}}}))
		d, _ := source.Parse(raw, "")
		if got := fmt.Sprintf("%v %s %v", d.Database.Packages, d.Provisioning.Template, d.Database.Parameters); err != nil || got != want {
			t.Errorf("%s: got %s, %v; want %s", status, got, err, want)
		}
	}
}

func TestCreationOutwaitsTheHaltOfACorrectedDesiredState(t *testing.T) {
	p := unattended.Progress{Desired: "generation: 2\nnodes: 1\ndatabase: {engine: postgresql}\n"}
	old := model.State{Rollout: &model.Rollout{Generation: 1}}
	rejected := model.State{Rollout: old.Rollout, Refused: &model.Refusal{At: time.Now()}}
	if !awaitsCorrection(p, old) || awaitsCorrection(p, rejected) || awaitsCorrection(p, model.State{Rollout: &model.Rollout{Generation: 2}}) {
		t.Error("only the halt of an older generation should be waited out, and not after a rejection")
	}
}
