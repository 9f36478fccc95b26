package source_test

import (
	"strings"
	"testing"

	"ferryman"
	"ferryman/agent/source"
)

func TestBackupsAreRefusedForAnEngineWithout(t *testing.T) {
	t.Parallel()
	err := source.Validate(ferryman.Document{Nodes: 3, Database: ferryman.Database{Engine: "ndb"},
		Backups: &ferryman.BackupPolicy{Repository: ferryman.Repository{Path: "/mnt/backups"}}})
	if err == nil || !strings.Contains(err.Error(), "are not supported for NDB Cluster") {
		t.Errorf("got %v, want the backups block to be refused", err)
	}
}
