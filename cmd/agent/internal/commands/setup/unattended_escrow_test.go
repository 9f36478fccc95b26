package setup

import (
	"os/user"
	"testing"

	"ferryman/agent/source"
	"ferryman/dbhooks"
	"ferryman/dbhooks/builtin"
	"ferryman/dbhooks/engine"
	"ferryman/internal/backupstore"
	"ferryman/internal/unattended"
	"ferryman/model"
)

func TestOnlyAReplacementInheritsThePassword(t *testing.T) {
	t.Parallel()
	testInheritedPassword(t, "postgresql", "ferryman/orders")
	testInheritedPassword(t, "redis", "orders")
}

func testInheritedPassword(t *testing.T, engineName, folder string) {
	old := model.Repository{Path: t.TempDir(), Name: "orders"}
	self, err := user.Current()
	if err == nil {
		err = backupstore.WriteEscrow(t.Context(), backupstore.Dir{Root: old.Path}, folder, "key", "own", backupstore.Escrow{Password: "last"})
	}
	if err != nil {
		t.Fatal(err)
	}
	var u unattendedJoin
	u.Engine, u.Services = builtin.Resolve(engineName), make([]engine.Installation, 1)
	u.Services[0].User = self.Username
	h := unattended.Host{Cluster: "orders", Secrets: &unattended.Secrets{Backups: map[string][]byte{dbhooks.EncryptionKeyFile: []byte("key")}},
		Files: map[string][]byte{source.EscrowKeyFile: []byte("own")}}
	for name, tt := range map[string]struct {
		policy model.BackupPolicy
		want   string
	}{
		"replacement": {model.BackupPolicy{Repository: model.Repository{Path: old.Path}, Bootstrap: &model.BackupBootstrap{}}, "last"},
		"copy":        {model.BackupPolicy{Repository: model.Repository{Path: old.Path, Name: "dev"}, Bootstrap: &model.BackupBootstrap{Repository: &old}}, ""},
		"new cluster": {model.BackupPolicy{Repository: old}, ""},
	} {
		if got, err := u.inheritedPassword(t.Context(), h, model.Document{Backups: &tt.policy}); err != nil || got != tt.want {
			t.Errorf("%s, %s: got %q, %v", engineName, name, got, err)
		}
	}
}
