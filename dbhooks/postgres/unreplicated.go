package postgres

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"ferryman/dbhooks"
)

// unreplicated caches Instance.Unreplicated.
type unreplicated struct {
	mu      sync.Mutex
	found   []string
	checked time.Time // when the check that found them began
	due     time.Time
}

func (u *unreplicated) list() []string {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.found
}

func (u *unreplicated) isUnchecked() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.due.IsZero()
}

func (u *unreplicated) isDue() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return time.Now().After(u.due)
}

// forget drops the findings of a server that is no longer the primary.
func (u *unreplicated) forget() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.found, u.due = nil, time.Time{}
}

// record stores the result of a check, unless it failed or a later one has finished first. Slow
// checks, as with very many tables, are repeated less often.
func (u *unreplicated) record(began time.Time, found []string, err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.due = time.Now().Add(max(overridesEvery, min(100*time.Since(began), surveyEvery)))
	if err == nil && began.After(u.checked) {
		u.found, u.checked = found, began
	}
}

// unloggedQuery returns the databases in which an unlogged table has pages. It lists files, which
// needs neither locks nor a session in each database. Only a table has an empty init fork.
const unloggedQuery = `with roots (root) as (select 'base' union all
		select format('pg_tblspc/%s/PG_%s_%s', link, current_setting('server_version_num')::int / 10000, catalog_version_no)
		from pg_ls_dir('pg_tblspc') link, pg_control_system() where link ~ '^[0-9]+$')
	select coalesce(json_agg(distinct datname), '[]')
	from pg_database d, roots, concat(root, '/', d.oid, '/') dir, pg_ls_dir(dir, true, false) file
	where case when right(file, 5) = '_init' then (pg_stat_file(dir || file, true)).size = 0
		and (pg_stat_file(dir || left(file, -5), true)).size > 0 end`

// findUnreplicated updates the list of what a switchover from this primary would lose. A limit of
// zero allows any time.
func (e *Engine) findUnreplicated(ctx context.Context, c *client, limit time.Duration) (err error) {
	var found, databases []string
	defer func(began time.Time) { e.unreplicated.record(began, found, err) }(time.Now())
	timeout := fmt.Sprintf("set local statement_timeout = %d;", limit.Milliseconds())
	if err := c.ask(ctx, timeout+unloggedQuery, &databases); err != nil {
		return fmt.Errorf("cannot look for unlogged tables: %w", err)
	}
	all, err := c.slots(ctx)
	unsynced := e.unsyncedFailoverSlots(ctx, all, cmp.Or(limit, slotsTime))
	for _, s := range all {
		if s.isLogical() && !s.Lost && (!s.Failover || slices.Contains(unsynced, s.Name)) {
			found = append(found, "logical replication slot "+s.Name)
		}
	}
	found = append(found, finding("the rows of unlogged tables in database %s", databases)...)
	return err
}

// unsyncedFailoverSlots returns the primary's failover slots that some streaming member is not
// known to have synchronized.
func (e *Engine) unsyncedFailoverSlots(ctx context.Context, primary []slotInfo, limit time.Duration) (unsynced []string) {
	if !slices.ContainsFunc(primary, slotInfo.failsOver) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	cluster, _ := dbhooks.ReadClusterInfo(e.cfg.Dir) // Tend reports an error
	for _, member := range cluster.Members {
		if !named(primary, slot(member)).Active || cluster.ApplyDelays[member] > 0 { // no candidate
			continue
		}
		var there []slotInfo
		if c, err := e.reach(ctx, member); err == nil {
			there, _ = c.slots(ctx) // then none counts as synchronized
			c.Close()
		}
		unsynced = append(unsynced, missingFailoverSlots(there, primary)...)
	}
	return unsynced
}
