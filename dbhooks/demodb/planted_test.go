package demodb_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"ferryman/dbhooks"
	"ferryman/dbhooks/demodb"
	"ferryman/model"
)

const plantedVariable = "DEMODB_PLANTED_BUG"

// planted is an engine with a deliberate bug, which the conformance suite must detect.
type planted struct {
	*demodb.Engine
	cfg dbhooks.Config
	bug string
}

func (p planted) Do(ctx context.Context, op model.Op, args model.Args) (model.Result, error) {
	switch {
	case p.bug == "fence does not stop writes" && op == model.OpFence, p.bug == "verify does not wait" && op == model.OpVerify:
		in, err := p.Status(ctx)
		return model.Result{Position: in.Position, History: in.History}, err
	case p.bug == "follow clones by itself" && op == model.OpFollow:
		if _, err := p.Engine.Do(ctx, model.OpClone, args); err != nil {
			return model.Result{}, err
		}
	}
	if p.bug == "a fence kills" && op == model.OpFence {
		if st, err := demodb.Dial(p.cfg.Address).Status(ctx); err == nil {
			_ = syscall.Kill(st.PID, syscall.SIGKILL)
			_ = dbhooks.Ended(ctx, st.PID)
		}
	}
	if p.bug == "a preflight without a primary wants one" {
		args.Alone = false
	}
	result, err := p.Engine.Do(ctx, op, args)
	if p.bug == "an operation goes on with another process" && err != nil {
		result, err = p.Engine.Do(ctx, op, args)
	}
	if p.bug == "refused parameters are stored" && errors.Is(err, model.ErrInvalid) {
		stored := os.WriteFile(filepath.Join(p.cfg.Dir, "settings.json"), []byte(`{"maxValueBytes": "none"}`), 0o600)
		err = errors.Join(err, stored)
	}
	if p.bug == "old epochs are taken" && errors.Is(err, dbhooks.ErrEpoch) {
		err = nil
	}
	if p.bug == "old data pass for new" && op == model.OpPreflight {
		result.Position = 1000
	}
	if p.bug == "old data are not named" {
		result.SetAside = ""
	}
	return result, err
}

func (p planted) Status(ctx context.Context) (model.Instance, error) {
	in, err := p.Engine.Status(ctx)
	if p.bug == "a hung process is healthy" {
		in.Healthy = true
	}
	if p.bug == "a full disk is healthy" && in.Refuses != "" {
		in.Healthy = true
	}
	if p.bug == "data that load pass for none" && in.Work != nil {
		in.Initialised = false
	}
	if p.bug == "one that is down tells more than it holds" && !in.Running {
		in.Position += 10
	}
	if p.bug == "no data pass for a database" {
		in.Initialised = true
	}
	return in, err
}

func newEngine(cfg dbhooks.Config) dbhooks.Engine {
	if bug := os.Getenv(plantedVariable); bug != "" {
		return planted{demodb.New(cfg), cfg, bug}
	}
	return demodb.New(cfg)
}

func TestSuiteFindsPlantedBugs(t *testing.T) {
	t.Parallel()
	if os.Getenv(plantedVariable) != "" {
		t.Skip("this is the run with a planted bug")
	}
	for bug, finder := range map[string]string{
		"a fence kills": "TestConformanceWhenFenceStopsServer/FenceWaitsForReplicas",
		"one that is down tells more than it holds": "TestConformanceWhenFenceStopsServer/ReportsPositionWhenStopped",

		"fence does not stop writes": "FenceIsFinalAndDurable",
		"verify does not wait":       "VerifyWaits",
		"follow clones by itself":    "DivergedDataArePreserved",
		"old epochs are taken":       "PromotesByEpoch",
		"old data are not named":     "DivergedDataArePreserved",
		"a hung process is healthy":  "CallsToHungServerTimeOut",

		"an operation goes on with another process": "OperationDoesNotReconnect",
		"a preflight without a primary wants one":   "LostPrimaryIsReplaced",
		"old data pass for new":                     "RestartsWithOlderData",
		"no data pass for a database":               "RestartsWithoutData",
		"a full disk is healthy":                    "RefusesWritesOnAFullDisk",
		"data that load pass for none":              "LoadsSlowly",
		"refused parameters are stored":             "FatalParametersAreReported",
	} {
		t.Run(bug, func(t *testing.T) {
			t.Parallel()
			suite, name, other := strings.Cut(finder, "/")
			if !other {
				suite, name = "TestConformance", finder
			}
			cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+suite+"$/^"+name+"$")
			cmd.Env = append(os.Environ(), plantedVariable+"="+bug, "SLOW_TESTS=1")
			out, err := cmd.CombinedOutput()
			var exit *exec.ExitError
			if !errors.As(err, &exit) || !strings.Contains(string(out), "--- FAIL: "+suite+"/"+name) {
				t.Errorf("%s did not detect the bug: %v\n%s", finder, err, out)
			}
		})
	}
}
