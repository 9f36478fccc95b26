package reserve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/model"
)

const (
	// compareEvery is the shortest interval between comparisons. A large schema makes it longer, so
	// that they take at most 1/idleRatio of the time.
	compareEvery, longestInterval = 5 * time.Second, time.Minute
	idleRatio                     = 10
	// compareLimit bounds one comparison.
	compareLimit = 5 * time.Minute
	// How long the reserve may take to catch up in a routine comparison, and how long it may make
	// no progress before an undo.
	routinePatience, undoPatience = 2 * time.Second, 20 * time.Second
)

// Tend keeps the reserve connected to the primary, and compares the two when that is due.
func (m *Manager) Tend(ctx context.Context) error {
	if !m.turn.TryLock() {
		return nil
	}
	defer m.turn.Unlock()
	cluster, err := dbhooks.ReadClusterInfo(m.cfg.Dir)
	if err != nil || time.Now().Before(m.due) && cluster.Epoch == m.epoch {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, compareLimit)
	defer cancel()
	m.mu.Lock()
	m.interrupt = cancel
	m.mu.Unlock()
	m.epoch = cluster.Epoch
	if _, err := m.compare(ctx, false); err != nil && !errors.Is(ctx.Err(), context.Canceled) {
		status := m.currentStatus()
		status.Problem = session.DescribeFailure(err)
		m.setStatus(status)
	}
	return nil
}

// Check waits until the reserve has caught up, and returns what an undo would lose.
func (m *Manager) Check(ctx context.Context) (losses []string, err error) {
	defer m.takeTurn()()
	const attempts = 5 // the application's DDL can get in the way
	for range attempts {
		if losses, err = m.compare(ctx, true); !session.HasCode(err, session.LockTimeout, undefinedTable) {
			break
		}
	}
	if err != nil {
		return nil, err
	}
	return losses, m.local().query(ctx, anyDatabase, "checkpoint", nil) // it shortens the restart
}

const undefinedTable = "42P01"

// compare runs one comparison, and publishes its result. A thorough one waits for the reserve.
func (m *Manager) compare(ctx context.Context, thorough bool) ([]string, error) {
	m.due = time.Time{}
	cluster, err := dbhooks.ReadClusterInfo(m.cfg.Dir)
	if err = errors.Join(err, m.loadRecord()); err != nil {
		return nil, err
	}
	p, err := m.findPrimary(ctx, cluster)
	if err != nil {
		return nil, err
	}
	source := m.remote(p.addr)
	if err := errors.Join(m.dialer.SavePassword(), m.checkFork(ctx, p)); err != nil {
		return nil, err
	}
	if err := errors.Join(m.connectUsable(ctx, source, p.addr), m.fetchBaseline(ctx, source)); err != nil {
		return nil, err
	}
	began := time.Now()
	now, err := gather(ctx, source, m.record.Databases, true)
	if err != nil {
		return nil, err
	}
	interval := min(max(compareEvery, idleRatio*time.Since(began)), longestInterval)
	if err := m.copyValues(ctx, now); err != nil {
		return nil, err
	}
	behind, err := m.awaitSlots(ctx, source, now, thorough)
	if err != nil {
		return nil, err
	}
	failures := m.recentErrors()
	status := &model.ReserveStatus{Checked: time.Now(), Lag: now.lag()}
	if len(behind) == 0 {
		failures = applyErrors{}
	}
	unverified, err := m.verifyAll(ctx, source, now, behind, thorough)
	if err != nil {
		return nil, err
	}
	status.Losses = bounded(append(failures.losses(), m.record.findLosses(m.baseline, now)...))
	switch idle := slices.IndexFunc(behind, func(name string) bool { return !now.slotOf(name).Active }); {
	case now.Wildcard:
		status.Problem = "the reserve is disconnected, because the * in synchronous_standby_names would let it confirm " +
			"commits; list the standbys there, or set database.durability"
	case failures.change != "":
	case idle >= 0:
		status.Problem = fmt.Sprintf("the reserve is not connected to database %s: %s", behind[idle],
			cmp.Or(failures.connection, "it is about to connect"))
	case unverified || thorough && len(behind) > 0:
		status.Problem = "the reserve has yet to catch up in database " + behind[0]
	}
	if m.record.Losses = status.Losses; status.Problem == "" {
		m.due = time.Now().Add(interval)
	}
	m.setStatus(status)
	if err := m.saveRecord(); err != nil || !thorough || status.Problem == "" && len(behind) == 0 {
		return status.Losses, err
	}
	return append(status.Losses, backlog+", because "+cmp.Or(status.Problem, "replication has stopped")), nil
}

// connectUsable enables only the subscriptions that have a slot. The others would fill the logs.
func (m *Manager) connectUsable(ctx context.Context, source opener, addr string) error {
	var now evidence
	err := source.query(ctx, anyDatabase, "select json_build_object('slots', "+slotsQuery+", 'wildcard', "+hasWildcard+")", &now)
	if err != nil {
		return err
	}
	return m.connect(ctx, addr, func(database string) bool { return now.hasUsableSlot(database) && !now.Wildcard })
}

func (e *evidence) hasUsableSlot(database string) bool {
	s := e.slotOf(database)
	return s != nil && !s.Lost
}

// fetchBaseline copies the evidence from before the first write, once.
func (m *Manager) fetchBaseline(ctx context.Context, source opener) error {
	if m.baseline != nil {
		return nil
	}
	var baseline *evidence
	err := source.query(ctx, session.MainDatabase, `select coalesce((select convert_from(string_agg(data, '' order by pageno), 'UTF8')
		from pg_largeobject where loid = `+baselineObject+`), 'null')`, &baseline)
	if isGone(err) || err == nil && baseline == nil {
		return nil // findLosses reports it
	} else if err != nil {
		return err
	}
	for name, found := range baseline.Databases {
		for _, t := range found.Watched {
			if v, known := m.record.Verdicts[name][t.OID]; known && v == (verdict{}) {
				m.record.Verdicts[name][t.OID] = verdict{Mark: t.Mark}
			}
		}
	}
	if err := errors.Join(m.saveRecord(), fsutil.SaveRecord(m.dir, baselineName, baseline)); err != nil {
		return err
	}
	m.baseline = baseline
	return nil
}

// awaitSlots waits for the reserve to confirm the WAL up to now.Flushed, and returns the databases
// in which it has not. It updates now.Slots.
func (m *Manager) awaitSlots(ctx context.Context, source opener, now *evidence, thorough bool) (behind []string, err error) {
	const pollEvery = 100 * time.Millisecond
	patience := routinePatience
	if thorough {
		patience = undoPatience
	}
	deadline, lag := time.Now().Add(patience), now.lag()
	err = source.with(ctx, anyDatabase, func(c *session.Client) error {
		ticker := time.NewTicker(pollEvery)
		defer ticker.Stop()
		for {
			if thorough && now.lag() < lag {
				deadline, lag = time.Now().Add(patience), now.lag()
			}
			if behind = m.record.behind(now); len(behind) == 0 || now.Wildcard || time.Now().After(deadline) {
				return nil
			}
			if m.recentErrors().change != "" {
				if added, err := m.addColumns(ctx, source, behind); err != nil || !added && len(behind) == 1 {
					return err
				} else if !added { // the other databases get a moment to catch up
					deadline, thorough = time.Now().Add(min(time.Until(deadline), routinePatience)), false
				}
			}
			select {
			case <-ticker.C:
			case <-ctx.Done():
				return ctx.Err()
			}
			now.Slots = nil
			if err := c.Query(ctx, "select json_build_object('slots', "+slotsQuery+")", now); err != nil {
				return err
			}
		}
	})
	return behind, err
}

// behind returns the databases whose slots have not been confirmed up to now.Flushed.
func (r *record) behind(now *evidence) (names []string) {
	for _, d := range r.Databases {
		if now.Databases[d.Name] != nil && now.hasUsableSlot(d.Name) && now.slotOf(d.Name).Confirmed.LSN < now.Flushed.LSN {
			names = append(names, d.Name)
		}
	}
	return names
}

// verifyAll compares the rows of the tables whose verdict is outdated, and reports whether it had
// to postpone any. Unless thorough is set, it removes postponed tables from now, so they are no
// loss.
func (m *Manager) verifyAll(ctx context.Context, source opener, now *evidence, behind []string, thorough bool) (putOff bool, err error) {
	for name, found := range now.Databases {
		isDue := func(t watched) bool {
			v, known := m.record.Verdicts[name][t.OID]
			return known && v.needsVerifying(t, thorough)
		}
		due := slices.DeleteFunc(slices.Clone(found.Watched), func(t watched) bool { return !isDue(t) })
		switch {
		case len(due) == 0:
		case !slices.Contains(behind, name):
			err = errors.Join(err, m.verifyTables(ctx, source, name, due))
		case !thorough:
			putOff, found.Watched = true, slices.DeleteFunc(found.Watched, isDue)
		}
	}
	return putOff, err
}
