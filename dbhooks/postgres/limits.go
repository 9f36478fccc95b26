package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// limits are the settings that must be at least as high on a standby as on its primary, in the
// order in which pg_controldata prints them.
var limits = []string{"max_connections", "max_worker_processes", "max_wal_senders",
	"max_prepared_transactions", "max_locks_per_transaction"}

var limitOfControl = regexp.MustCompile(`(?m)^max_\w+ setting: +(\d+)$`)

// fit returns the settings without which these data would not start as a standby: the limits of the
// primary that wrote them, where the configuration has less.
//
// A new database, and a primary that has a standby.signal, could then never get lower limits. After
// a clean shutdown they first write the new limits to the WAL in single-user mode.
func (e *Engine) fit(ctx context.Context, st state, data string) ([]setting, error) {
	if p, err := server(data); err != nil || p != nil {
		return nil, err
	}
	short, err := e.short(ctx, data)
	if err != nil || len(short) == 0 {
		return nil, err
	}
	c, err := readControl(data)
	leads := st.Primary && !st.Fenced || c.system == st.Blank
	if err != nil || c.state != shutDown || !leads {
		return short, err
	}
	// Single-user mode refuses to run with standby.signal.
	if err := os.Remove(filepath.Join(data, signalName)); err != nil {
		return nil, err
	}
	_, err = e.run(ctx, "postgres", "--single", "-D", data, "-c", "config_file="+filepath.Join(e.cfg.Dir, configName), "postgres")
	// On failure the server starts with the old limits, and verify reports that.
	if err == nil {
		short = nil
	}
	return short, e.forbidWrites(data)
}

// short returns the limits in pg_control that are higher than those of the next start.
func (e *Engine) short(ctx context.Context, data string) (all []setting, err error) {
	needed := e.recordedLimits(ctx, data)
	if needed == nil {
		return nil, nil // the server's own error will describe the problem better
	}
	parameters, err := e.parameters()
	if err != nil {
		return nil, err
	}
	next, err := e.nextLimits(ctx, "", parameters)
	for i := range next {
		if n, _ := strconv.Atoi(needed[limits[i]]); next[i] < n {
			all = append(all, setting{limits[i], needed[limits[i]]})
		}
	}
	return all, err
}

// recordedLimits returns the limits in pg_control, or nil if they cannot be read. On a standby they
// are those of the primary as of the last replayed WAL.
func (e *Engine) recordedLimits(ctx context.Context, data string) map[string]string {
	text, err := e.run(ctx, "pg_controldata", "-D", data)
	found := limitOfControl.FindAllStringSubmatch(text, -1)
	if err != nil || len(found) != len(limits) {
		return nil
	}
	recorded := map[string]string{}
	for i, name := range limits {
		recorded[name] = found[i][1]
	}
	return recorded
}

// raisedLimits returns the limits that were raised when the server started, and their values.
func (c *client) raisedLimits(ctx context.Context) (raised map[string]int, err error) {
	err = c.ask(ctx, `select coalesce(json_object_agg(name, setting::int), '{}') from pg_settings
		where source = 'command line' and name in (`+literals(limits)+`)`, &raised)
	return raised, err
}

// excessLimits returns the raised limits of a standby that a restart would lower, because the
// primary has lowered them and the standby has replayed that change.
func (e *Engine) excessLimits(
	ctx context.Context, c *client, data string, primary map[string]string,
) ([]string, error) {
	raised, err := c.raisedLimits(ctx)
	maps.DeleteFunc(raised, func(name string, value int) bool { return !below(primary[name], value) })
	if len(raised) == 0 {
		return nil, err
	}
	recorded := e.recordedLimits(ctx, data)
	maps.DeleteFunc(raised, func(name string, value int) bool { return !below(recorded[name], value) })
	return slices.Sorted(maps.Keys(raised)), nil
}

// withoutRaisedLimits returns the parameters other than the limits that the standby had to exceed
// in order to start. Upkeep restarts it once it no longer needs to.
func (c *client) withoutRaisedLimits(
	ctx context.Context, parameters map[string]string,
) (map[string]string, error) {
	raised, err := c.raisedLimits(ctx)
	rest := maps.Clone(parameters)
	maps.DeleteFunc(rest, func(name, value string) bool {
		running, ok := raised[strings.ToLower(name)]
		return ok && below(value, running)
	})
	return rest, err
}

// hasLowerLimit reports whether a standby runs with a lower limit than its primary.
func hasLowerLimit(standby, primary map[string]string) bool {
	return slices.ContainsFunc(limits, func(name string) bool {
		n, _ := strconv.Atoi(primary[name])
		return below(standby[name], n)
	})
}

// nextLimits returns the limits that a start with the parameters would have, or nil if no trial is
// possible.
func (e *Engine) nextLimits(ctx context.Context, home string, parameters map[string]string) ([]int, error) {
	t, err := e.newTrial(ctx, home, parameters)
	if t == nil {
		return nil, err
	}
	defer t.close()
	next, failed := make([]int, len(limits)), make([]error, len(limits))
	var asked sync.WaitGroup // in parallel: clients may be waiting for this start
	for i, name := range limits {
		asked.Go(func() {
			var text string
			if text, failed[i] = t.show(ctx, name); failed[i] == nil {
				next[i], failed[i] = strconv.Atoi(text)
			}
		})
	}
	asked.Wait()
	if err := errors.Join(failed...); err != nil {
		return nil, err
	}
	return next, nil
}

// order reports whether the parameters must reach the primary first. Raising and lowering a limit
// need opposite orders.
func (e *Engine) order(
	ctx context.Context, home string, parameters map[string]string, c *client,
) (primaryFirst bool, wrong string, err error) {
	now, err := c.settings(ctx, limits)
	if err != nil {
		return false, "", err
	}
	next, err := e.nextLimits(ctx, home, parameters)
	before, unknown := e.parameters()
	var up, down []string
	for i := range next {
		name := limits[i]
		switch last, _ := strconv.Atoi(now[name]); {
		case next[i] > last:
			up = append(up, name)
		case next[i] < last && (sets(parameters, name) || sets(before, name)):
			// If no parameter sets the limit, the higher current value came from fit.
			down = append(down, name)
		}
	}
	if len(up) > 0 && len(down) > 0 {
		wrong = fmt.Sprintf("cannot raise %s and lower %s in one rollout: an increase must be "+
			"applied to the standbys first, and a decrease to the primary first; "+
			"change them separately",
			strings.Join(up, ", "), strings.Join(down, ", "))
	}
	return len(down) > 0, wrong, errors.Join(err, unknown)
}

// otherRestartParameters returns the settings, other than the limits, that the parameters change or
// remove and that take effect only at a start.
func (e *Engine) otherRestartParameters(
	ctx context.Context, c *client, parameters map[string]string,
) (changed []string, err error) {
	before, err := e.parameters()
	if err != nil {
		return nil, err
	}
	var atStart []string
	err = c.ask(ctx, `select json_agg(lower(name)) from pg_settings
		where context = 'postmaster' and name not in (`+literals(limits)+`)`, &atStart)
	if err != nil {
		return nil, err
	}
	for name, value := range parameters {
		if slices.Contains(atStart, strings.ToLower(name)) &&
			e.runsWith(ctx, c, map[string]string{name: value}) != nil {
			changed = append(changed, name)
		}
	}
	for name := range before {
		if lower := strings.ToLower(name); slices.Contains(atStart, lower) && !sets(parameters, lower) {
			changed = append(changed, name)
		}
	}
	slices.Sort(changed)
	return changed, ctx.Err()
}

// parameterWarnings returns a warning for each change that may restart the primary in place.
func parameterWarnings(from, to map[string]string) (warnings []string) {
	lookup := func(parameters map[string]string, limit string) (n int, set bool) {
		for name, value := range parameters {
			if strings.EqualFold(name, limit) {
				n, err := strconv.Atoi(strings.TrimSpace(value))
				return n, err == nil
			}
		}
		return 0, false
	}
	const effect = "the primary will be restarted first, without a switchover, which interrupts writes"
	for _, limit := range limits {
		before, wasSet := lookup(from, limit)
		switch after, isSet := lookup(to, limit); {
		case wasSet != isSet:
			warnings = append(warnings, "if this lowers "+limit+", "+effect)
		case after < before:
			warnings = append(warnings, "to lower "+limit+", "+effect)
		}
	}
	return warnings
}
