package source_test

import (
	"fmt"
	"strings"
	"testing"

	"ferryman/agent/source"
	"ferryman/model"
)

func TestBackupsRespectTheLimitsOfTheEngine(t *testing.T) {
	t.Parallel()
	for engine, want := range map[string]string{
		"rondb": "are not supported for RonDB",
	} {
		err := source.Validate(model.Document{Nodes: 3, Database: model.Database{Engine: engine},
			Backups: &model.BackupPolicy{Repository: model.Repository{Path: "/mnt/backups"}}})
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want an error with %q", engine, err, want)
		}
	}
}
