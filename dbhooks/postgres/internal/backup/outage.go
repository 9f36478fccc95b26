package backup

import (
	"context"
	"fmt"
	"slices"
	"syscall"
	"time"

	"ferryman/dbhooks/postgres/internal/pgbackrest"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/internal/wait"
)

// pgBackRest retries an unreachable S3 server for minutes, and then reports neither the server nor
// the cause. A shorter io-timeout would also fail slow servers that work.

const (
	outageLimit   = 30 * time.Second
	probeInterval = 5 * time.Second
	probeTimeout  = 15 * time.Second
)

// stopAtOutage ends s if its recovery keeps waiting for an unreachable repository. It returns when
// s has exited.
func (j *Job) stopAtOutage(s *scratchServer) {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		<-s.Exited
		cancel()
	}()
	err := awaitOutage(ctx, func() int { return pendingFetch(s.Pid) }, func(ctx context.Context) error {
		_, err := j.manager.ReadOwner(ctx, j.Repository)
		return err
	})
	if err != nil {
		s.abandoned.Store(new(fmt.Errorf("recovery has waited more than %s for WAL: %w; make the repository "+
			"reachable, and try again", outageLimit, err)))
		_ = s.Signal(syscall.SIGQUIT) // it may have exited
	}
}

// pendingFetch returns the process that runs a server's restore_command, or 0.
func pendingFetch(server int) int {
	for _, pid := range postmaster.DescendantsOf(server) {
		if slices.ContainsFunc(postmaster.CommandLine(pid), pgbackrest.IsRestoreScript) {
			return pid
		}
	}
	return 0
}

// awaitOutage returns the error of probe once that has failed for outageLimit during one fetch. It
// returns nil when ctx is done.
func awaitOutage(ctx context.Context, fetch func() int, probe func(context.Context) error) error {
	last, working := 0, time.Now()
	for wait.Sleep(ctx, probeInterval) {
		var err error
		if last != 0 && fetch() == last {
			probing, cancel := context.WithTimeout(ctx, probeTimeout)
			err = probe(probing)
			cancel()
		}
		if now := fetch(); err == nil || now != last {
			last, working = now, time.Now()
		} else if time.Since(working) >= outageLimit && ctx.Err() == nil {
			return err
		}
	}
	return nil
}
