package serverconf

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/session"
)

// FitLimits returns the limits, such as max_connections, that must be raised for these data to
// start as a standby, because the primary that wrote them had higher ones.
//
// That alone would keep a new database, or a primary that starts as a standby, from ever lowering a
// limit. After a clean shutdown, single-user mode therefore writes their new limits to the WAL.
func (m *Manager) FitLimits(ctx context.Context, st datadir.State, data string) ([]conf.Setting, error) {
	if p, err := postmaster.Find(data); err != nil || p != nil {
		return nil, err
	}
	short, err := m.RequiredLimits(ctx, data)
	if err != nil || len(short) == 0 {
		return nil, err
	}
	c, err := control.Read(data)
	leads := st.Primary && !st.Fenced || c.System == st.Blank
	if err != nil || c.State != control.ShutDown || !leads {
		return short, err
	}
	// Single-user mode refuses to run with standby.signal.
	if err := os.Remove(filepath.Join(data, control.StandbySignal)); err != nil {
		return nil, err
	}
	_, err = m.programs.Run(ctx, "postgres", "--single", "-D", data, "-c",
		"config_file="+filepath.Join(m.cfg.Dir, conf.GeneratedName), "postgres")
	// On failure the server starts with the old limits, and verify reports that.
	if err == nil {
		short = nil
	}
	return short, control.ForbidWrites(data)
}

// RequiredLimits returns the limits in pg_control that are higher than those of the next start.
func (m *Manager) RequiredLimits(ctx context.Context, data string) (all []conf.Setting, err error) {
	needed := m.programs.RecordedLimits(ctx, data)
	if needed == nil {
		return nil, nil // the server's own error will describe the problem better
	}
	parameters, err := m.data.Parameters()
	if err != nil {
		return nil, err
	}
	next, err := m.NextLimits(ctx, "", parameters)
	for i := range next {
		if n, _ := strconv.Atoi(needed[conf.Limits[i]]); next[i] < n {
			all = append(all, conf.Set(conf.Limits[i], needed[conf.Limits[i]]))
		}
	}
	return all, err
}

// RaisedLimits returns the limits that were raised when the server started, and their values.
func RaisedLimits(ctx context.Context, c *session.Client) (raised map[string]int, err error) {
	err = c.Query(ctx, `select coalesce(json_object_agg(name, setting::int), '{}') from pg_settings
		where source = 'command line' and name in (`+session.Literals(conf.Limits)+`)`, &raised)
	return raised, err
}

// ExcessLimits returns the raised limits of a standby that a restart would lower, because the
// primary has lowered them and the standby has replayed that change.
func (m *Manager) ExcessLimits(
	ctx context.Context, c *session.Client, data string, primary map[string]string,
) ([]string, error) {
	raised, err := RaisedLimits(ctx, c)
	maps.DeleteFunc(raised, func(name string, value int) bool { return !conf.IsBelow(primary[name], value) })
	if len(raised) == 0 {
		return nil, err
	}
	recorded := m.programs.RecordedLimits(ctx, data)
	maps.DeleteFunc(raised, func(name string, value int) bool { return !conf.IsBelow(recorded[name], value) })
	return slices.Sorted(maps.Keys(raised)), nil
}

// WithoutRaisedLimits returns the parameters other than the limits that the standby had to exceed
// in order to start. Upkeep restarts it once it no longer needs to.
func WithoutRaisedLimits(ctx context.Context, c *session.Client, parameters map[string]string,
) (map[string]string, error) {
	raised, err := RaisedLimits(ctx, c)
	rest := maps.Clone(parameters)
	maps.DeleteFunc(rest, func(name, value string) bool {
		running, ok := raised[strings.ToLower(name)]
		return ok && conf.IsBelow(value, running)
	})
	return rest, err
}

// HasLowerLimit reports whether a standby runs with a lower limit than its primary.
func HasLowerLimit(standby, primary map[string]string) bool {
	return slices.ContainsFunc(conf.Limits, func(name string) bool {
		n, _ := strconv.Atoi(primary[name])
		return conf.IsBelow(standby[name], n)
	})
}

// NextLimits returns the limits that a start with the parameters would have, or nil if no trial is
// possible.
func (m *Manager) NextLimits(ctx context.Context, home string, parameters map[string]string) ([]int, error) {
	t, err := m.NewTrial(home, parameters)
	if t == nil {
		return nil, err
	}
	defer t.Close()
	next, failed := make([]int, len(conf.Limits)), make([]error, len(conf.Limits))
	var asked sync.WaitGroup // in parallel: clients may be waiting for this start
	for i, name := range conf.Limits {
		asked.Go(func() {
			var text string
			if text, failed[i] = t.Show(ctx, name); failed[i] == nil {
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

// RolloutOrder reports whether the parameters must reach the primary first. Raising and lowering a
// limit need opposite orders.
func (m *Manager) RolloutOrder(
	ctx context.Context, home string, parameters map[string]string, c *session.Client,
) (primaryFirst bool, wrong string, err error) {
	now, err := c.Settings(ctx, conf.Limits)
	if err != nil {
		return false, "", err
	}
	next, err := m.NextLimits(ctx, home, parameters)
	before, unknown := m.data.Parameters()
	var up, down []string
	for i := range next {
		name := conf.Limits[i]
		switch last, _ := strconv.Atoi(now[name]); {
		case next[i] > last:
			up = append(up, name)
		case next[i] < last && (conf.Sets(parameters, name) || conf.Sets(before, name)):
			// If no parameter sets the limit, the higher current value came from FitLimits.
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

// OtherRestartParameters returns the settings, other than the limits, that the parameters change or
// remove and that take effect only at a start.
func (m *Manager) OtherRestartParameters(
	ctx context.Context, c *session.Client, parameters map[string]string,
) (changed []string, err error) {
	before, err := m.data.Parameters()
	if err != nil {
		return nil, err
	}
	var atStart []string
	err = c.Query(ctx, `select json_agg(lower(name)) from pg_settings
		where context = 'postmaster' and name not in (`+session.Literals(conf.Limits)+`)`, &atStart)
	if err != nil {
		return nil, err
	}
	for name, value := range parameters {
		if slices.Contains(atStart, strings.ToLower(name)) &&
			m.CheckRunning(ctx, c, map[string]string{name: value}) != nil {
			changed = append(changed, name)
		}
	}
	for name := range before {
		if lower := strings.ToLower(name); slices.Contains(atStart, lower) && !conf.Sets(parameters, lower) {
			changed = append(changed, name)
		}
	}
	slices.Sort(changed)
	return changed, ctx.Err()
}

// ParameterWarnings returns a warning for each change that may restart the primary in place.
func ParameterWarnings(from, to map[string]string) (warnings []string) {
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
	for _, limit := range conf.Limits {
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
