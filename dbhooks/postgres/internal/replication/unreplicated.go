package replication

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"ferryman/dbhooks"
	"ferryman/dbhooks/postgres/internal/monitor"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
)

// unreplicated caches Instance.Unreplicated.
type unreplicated struct {
	found   []string
	checked time.Time // when the check that found them began
	due     time.Time
}

// forget drops the findings of a server that is no longer the primary.
func (u *unreplicated) forget() {
	u.found, u.due = nil, time.Time{}
}

const reserveSlots = "the replication slots that keep the reserve of the major upgrade current"

// forgetReserve drops the reserve's slots, which are gone. The next check may be minutes away.
func (u *unreplicated) forgetReserve() {
	u.found = slices.DeleteFunc(slices.Clone(u.found), func(what string) bool { return what == reserveSlots })
}

// record stores the result of a check, unless it failed or a later one has finished first. Slow
// checks, as with very many tables, are repeated less often.
func (u *unreplicated) record(began time.Time, found []string, err error) {
	u.due = time.Now().Add(max(serverconf.RecheckInterval, min(100*time.Since(began), 5*time.Minute)))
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

// FindUnreplicated updates the list of what a switchover from this primary would lose. A limit of
// zero allows any time.
func (k *SlotKeeper) FindUnreplicated(ctx context.Context, c *session.Client, limit time.Duration) (err error) {
	var found, databases []string
	began := time.Now()
	defer k.unreplicated.Update(func(u *unreplicated) { u.record(began, found, err) })
	timeout := fmt.Sprintf("set local statement_timeout = %d;", limit.Milliseconds())
	if err := c.Query(ctx, timeout+unloggedQuery, &databases); err != nil {
		return fmt.Errorf("cannot look for unlogged tables: %w", err)
	}
	all, err := c.Slots(ctx)
	unsynced := k.unsyncedFailoverSlots(ctx, all, cmp.Or(limit, session.UpkeepTimeout))
	wayBack := false
	for _, s := range all {
		switch {
		case !s.IsLogical() || s.Lost || s.Failover && !slices.Contains(unsynced, s.Name):
		case s.IsReserve():
			wayBack = true
		default:
			found = append(found, "logical replication slot "+s.Name)
		}
	}
	if wayBack {
		found = append(found, reserveSlots)
	}
	found = append(found, report.List("the rows of unlogged tables in database %s", databases)...)
	return err
}

// unsyncedFailoverSlots returns the primary's failover slots that some streaming member is not
// known to have synchronized.
func (k *SlotKeeper) unsyncedFailoverSlots(
	ctx context.Context, primary []replslot.Slot, limit time.Duration,
) (unsynced []string) {
	if !slices.ContainsFunc(primary, replslot.Slot.FailsOver) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	cluster, _ := dbhooks.ReadClusterInfo(k.cfg.Dir) // Tend reports an error
	for _, member := range cluster.Members {
		if !replslot.Find(primary, replslot.Name(member)).Active || cluster.ApplyDelays[member] > 0 { // no candidate
			continue
		}
		var there []replslot.Slot
		if c, err := k.dialer.Dial(ctx, member); err == nil {
			there, _ = c.Slots(ctx) // then none counts as synchronized
			c.Close()
		}
		unsynced = append(unsynced, replslot.MissingFailoverSlots(there, primary)...)
	}
	return unsynced
}

// TendUnreplicated calls FindUnreplicated on a primary when that is due.
func (k *SlotKeeper) TendUnreplicated(ctx context.Context, c *session.Client, in session.Info) error {
	if in.Replica {
		k.unreplicated.Update((*unreplicated).forget)
	} else if time.Now().After(k.unreplicated.Load().due) {
		return k.FindUnreplicated(ctx, c, session.UpkeepTimeout/3)
	}
	return nil
}

// PrimeUnreplicated makes the first check, so that a new agent's first status is complete.
func (k *SlotKeeper) PrimeUnreplicated(ctx context.Context, c *session.Client) {
	if k.unreplicated.Load().due.IsZero() {
		_ = k.FindUnreplicated(ctx, c, monitor.SlowTimeout) // Tend retries with more time
	}
}

// Unreplicated returns what a switchover from this primary would lose.
func (k *SlotKeeper) Unreplicated() []string { return k.unreplicated.Load().found }
