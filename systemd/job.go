package systemd

import (
	"context"
	"fmt"
	"time"

	"ferryman/internal/wait"
)

// unsaid stands for a job result that was lost. The unit's state shows the outcome instead.
const unsaid = "unknown"

// glance is the interval at which a unit is checked for a pending job. The job's completion signal
// is lost when the connection breaks or systemd re-executes.
const glance = time.Second

// verb is a kind of systemd job, such as start. After a lost connection, done reports whether the
// job has begun or is unnecessary.
type verb struct {
	name string
	ask  func(m manager, ctx context.Context, unit, mode string, ch chan<- string) (int, error)
	done func(before, now UnitStatus) bool
}

var (
	starts = verb{"start", manager.StartUnitContext, func(before, now UnitStatus) bool {
		return now.State == StateRunning || now.StartID != before.StartID
	}}
	restarts = verb{"restart", manager.RestartUnitContext, func(before, now UnitStatus) bool {
		return now.StartID != before.StartID
	}}
	stops = verb{"stop", manager.StopUnitContext, func(_, now UnitStatus) bool { return !now.Active }}
)

// do runs a job and returns its result: done, failed, timeout, canceled, dependency, skipped or
// unsaid. If the bus restarts meanwhile, do waits for it and resubmits the job only if the job had
// not begun, so that a unit is never restarted twice.
func (b *Bus) do(ctx context.Context, v verb, what, name string, before UnitStatus) (string, error) {
	for {
		result, err := b.ask(ctx, v, name)
		if err == nil {
			return result, nil
		}
		if !isBusUnavailable(err) {
			return "", fmt.Errorf("%s unit %s: %w", what, name, explain(err))
		}
		b.log.Warn("lost the D-Bus connection during a systemd job; the result will be checked after reconnecting",
			"unit", name, "job", what, "err", err)
		now, err := b.awaitNoJob(ctx, name)
		if err != nil {
			return "", fmt.Errorf("%s unit %s: lost the D-Bus connection, so the result is unknown: %w", what, name, err)
		}
		if v.done(before, now) {
			return unsaid, nil
		}
	}
}

func (b *Bus) ask(ctx context.Context, v verb, name string) (string, error) {
	var conn manager
	err := retryWhileUnavailable(ctx, func() (err error) {
		conn, err = b.connection(ctx)
		return err
	})
	if err != nil {
		return "", err
	}
	result := make(chan string, 1) // buffered: go-systemd sends under its lock, even if nobody is waiting
	mode := b.jobMode()
	if _, err := v.ask(conn, ctx, service(name), mode, result); err != nil {
		return "", err
	}
	look := time.NewTicker(glance)
	defer look.Stop()
	for idle := false; ; {
		select {
		case r := <-result:
			return r, nil
		case <-ctx.Done():
			return "", fmt.Errorf("no response from systemd: %w", context.Cause(ctx))
		case <-look.C:
		}
		if idle { // no job at the previous tick, so its result would have arrived by now
			return unsaid, nil
		}
		unit, _, err := b.properties(ctx, name) // reconnects if necessary
		if err != nil {
			return "", err
		}
		// systemd merges the request into the waiting job. A restart could already have begun.
		if idle = !hasJob(unit); !idle && mode != b.jobMode() && v.name != restarts.name {
			mode = b.jobMode()
			if _, err := v.ask(conn, ctx, service(name), mode, nil); err != nil {
				return "", err
			}
		}
	}
}

func (b *Bus) jobMode() string {
	if b.unordered.Load() {
		return "ignore-dependencies"
	}
	return "replace"
}

// awaitNoJob waits until systemd responds and the unit has no job, and returns the unit's status.
func (b *Bus) awaitNoJob(ctx context.Context, name string) (UnitStatus, error) {
	for {
		var unit, svc map[string]any
		err := retryWhileUnavailable(ctx, func() (err error) {
			unit, svc, err = b.properties(ctx, name)
			return err
		})
		if err != nil {
			return UnitStatus{}, err
		}
		if !hasJob(unit) {
			return unitStatus(unit, svc), nil
		}
		if !wait.Sleep(ctx, retry) {
			return UnitStatus{}, fmt.Errorf("the systemd job is still running: %w", context.Cause(ctx))
		}
	}
}

// hasJob reports whether the unit has a queued or running job. The property is (id, path), with id
// 0 for none.
func hasJob(unit map[string]any) bool {
	job, _ := unit["Job"].([]any)
	if len(job) == 0 {
		return false
	}
	id, _ := job[0].(uint32)
	return id != 0
}
