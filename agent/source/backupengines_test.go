package source_test

import (
	"fmt"
	"strings"
	"testing"

	"ferryman"
	"ferryman/agent/source"
)

func TestBackupsRespectTheLimitsOfTheEngine(t *testing.T) {
	t.Parallel()
	for engine, want := range map[string]string{
		"rondb": "are not supported for RonDB",
	} {
		err := source.Validate(ferryman.Document{Nodes: 3, Database: ferryman.Database{Engine: engine},
			Backups: &ferryman.BackupPolicy{Repository: ferryman.Repository{Path: "/mnt/backups"}}})
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want an error with %q", engine, err, want)
		}
	}
}
