package servers

import (
	"testing"

	"ferryman/internal/backupstore/shared"
	"ferryman/model"
)

func TestAccessToAnotherClustersRepository(t *testing.T) {
	theirs := model.Repository{Path: "/mnt/backups/", Name: "orders"}
	stateWith := func(b model.BackupPolicy) model.State {
		return model.State{Cluster: "dev-00000001", Accepted: &model.Accepted{Document: model.Document{Backups: &b}}}
	}
	own := model.Repository{Path: "/mnt/backups"}
	plain, standby := stateWith(model.BackupPolicy{Repository: own}), stateWith(model.BackupPolicy{Repository: theirs})
	copying := stateWith(model.BackupPolicy{Repository: own, Bootstrap: &model.BackupBootstrap{Repository: &theirs}})
	restored, granted := protection{Restored: true}, protection{Restored: true, Granted: []string{"/mnt/backups/orders"}}
	for name, tt := range map[string]struct {
		p    backupProtector
		want shared.Access
	}{
		"before the first start":        {backupProtector{}, shared.Read},
		"after a boot":                  {backupProtector{protection: restored}, shared.Hidden},
		"of another team":               {backupProtector{state: plain}, shared.Hidden},
		"while it is copied":            {backupProtector{state: copying}, shared.Read},
		"once it has been":              {backupProtector{protection: restored, state: copying}, shared.Hidden},
		"on the agent's word":           {backupProtector{protection: restored, state: standby}, shared.Hidden},
		"on the api-server's":           {backupProtector{protection: granted, state: standby}, shared.Write},
		"even after a boot":             {backupProtector{protection: granted}, shared.Write},
		"but only while it is the same": {backupProtector{protection: granted, state: plain}, shared.Hidden},
	} {
		tt.p.cfg.Source.URL = "https://api:7480/clusters/dev"
		if got := tt.p.access("/mnt/backups", "orders", "orders-00000002"); got != tt.want {
			t.Errorf("%s: got %d, want %d", name, got, tt.want)
		}
		if got := tt.p.access("/mnt/backups", "any", "dev-00000003"); got != shared.Write {
			t.Errorf("%s: the access to an own repository is %d", name, got)
		}
	}
}
