package pgbackrest

import (
	"context"
	"errors"
	"slices"
	"strings"
	"syscall"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/internal/host/proc"
)

// EndStrayRestores kills the processes that still restore files for a job that has ended, and waits
// for their exit. Workers outlive a killed pgBackRest, and would damage a copy that continues. jobs
// is the directory of the jobs' configurations, each of which is removed when its job ends.
func EndStrayRestores(ctx context.Context, jobs string) error {
	pids, err := proc.All()
	for _, pid := range pids {
		args, _ := proc.Cmdline(pid) // it may have exited
		stray := slices.ContainsFunc(args, func(arg string) bool {
			config, isConfig := strings.CutPrefix(arg, "--config=")
			return isConfig && strings.HasPrefix(config, jobs+"/") && !fsutil.Exists(config)
		})
		if stray && (slices.Contains(args, "restore") || slices.Contains(args, "restore:local")) {
			_ = syscall.Kill(pid, syscall.SIGKILL) // likewise
			err = errors.Join(err, dbhooks.Ended(ctx, pid))
		}
	}
	return err
}
