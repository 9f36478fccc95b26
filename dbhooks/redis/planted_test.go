package redis_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/redis"
	"ferryman/model"
)

const plantedVariable = "REDIS_PLANTED_BUG"

// blind is an engine with a bug: it looks for data in the first database only.
type blind struct {
	*redis.Engine
	cfg dbhooks.Config
}

func (b blind) Status(ctx context.Context) (model.Instance, error) {
	in, err := b.Engine.Status(ctx)
	c := client(b.cfg)
	defer c.Close()
	if keys, failed := c.DBSize(ctx).Result(); failed == nil && keys == 0 {
		in.Initialised = false
	}
	return in, err
}

// The conformance suite must detect an engine that overlooks data in other databases. Other
// deliberate bugs are tested with demodb, which has only one keyspace.
func TestSuiteDetectsEngineThatChecksOnlyTheFirstDatabase(t *testing.T) {
	t.Parallel()
	server(t)
	if os.Getenv(plantedVariable) != "" {
		t.Skip("this is the run with a planted bug")
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestConformance$/^ManyDatabases$")
	cmd.Env = append(os.Environ(), plantedVariable+"=yes")
	out, err := cmd.CombinedOutput()
	var exit *exec.ExitError
	if !errors.As(err, &exit) || !strings.Contains(string(out), "--- FAIL: TestConformance/ManyDatabases") {
		t.Errorf("it was not found: %v\n%s", err, out)
	}
}
