package redis

import (
	"path/filepath"
	"testing"

	"ferryman/dbhooks"
	"ferryman/model"
)

// The planner forces no clone on a server that has a blocker.
func TestInvalidConfigurationAllowsCloneOfDivergedServer(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	e := &Engine{tended: true}
	e.cfg = dbhooks.Config{Dir: dir, Extra: map[string]string{ConfigFile: filepath.Join(dir, "missing.conf")}}
	for _, diverged := range []bool{false, true} {
		in := model.Instance{Diverged: diverged}
		e.describeNextStart(t.Context(), "", &in)
		if len(in.Warnings) != 1 || (len(in.Blockers) == 0) != diverged {
			t.Errorf("diverged: %t: got blockers %q and warnings %q", diverged, in.Blockers, in.Warnings)
		}
	}
}
