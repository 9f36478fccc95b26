package subprocess

import (
	"strings"
	"testing"

	"ferryman/model"
)

func TestBriefErrorHasTheToolsCause(t *testing.T) {
	t.Parallel()
	const cause = `pg_basebackup: error: backup failed: could not open file "./dump": Permission denied`
	err := RunLong(t.Context(), &Transcript{}, Shell, nil, "-c", `printf '%s\n' "$@"; exit 1`, "",
		"WARNING:  aborting backup", cause, "pg_basebackup: removing contents of data directory")
	if err == nil || !strings.Contains(model.Brief(err.Error()), cause) || !strings.Contains(err.Error(), "WARNING") {
		t.Errorf("got %v, want the cause in the first line, and the other lines after it", err)
	}
}
