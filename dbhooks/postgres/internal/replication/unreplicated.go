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
	"ferryman/model"
)

// unreplicated caches Instance.Unreplicated. The slots are kept apart from the tables, whose check
// can time out.
type unreplicated struct {
	slots, tables findings
	due           time.Time
	unwritten     bool // see NoteUnwrittenSequences
}

type findings struct {
	found   []string
	checked time.Time // when the check that found them began
}

// record stores the result of a check, unless it failed or a later one has finished first.
func (f *findings) record(began time.Time, found []string, err error) {
	if err == nil && began.After(f.checked) {
		f.found, f.checked = found, began
	}
}

// forget drops the findings of a server that is no longer the primary.
func (u *unreplicated) forget() {
	u.slots.found, u.tables.found, u.due = nil, nil, time.Time{}
}

const reserveSlots = "the replication slots that keep the reserve of the major upgrade current"

// forgetReserve drops the reserve's slots, which are gone. The next check may be minutes away.
func (u *unreplicated) forgetReserve() {
	u.slots.found = slices.DeleteFunc(slices.Clone(u.slots.found), func(what string) bool { return what == reserveSlots })
}

// initForks has the init forks of all unlogged relations. It lists files, which needs neither locks
// nor a session in each database.
const initForks = `with roots (root) as (select 'base' union all
		select format('pg_tblspc/%s/PG_%s_%s', link, current_setting('server_version_num')::int / 10000, catalog_version_no)
		from pg_ls_dir('pg_tblspc') link, pg_control_system() where link ~ '^[0-9]+$'),
	forks as materialized (select datname, dir || file as init, (pg_stat_file(dir || file, true)).size
		from pg_database d, roots, concat(root, '/', d.oid, '/') dir, pg_ls_dir(dir, true, false) file
		where right(file, 5) = '_init') `

// unloggedQuery returns the databases in which an unlogged table has pages, and those that have an
// unlogged sequence. Only a table has an empty init fork. A sequence's page ends with SEQ_MAGIC.
const unloggedQuery = initForks + `select json_build_object(
	'tables', json_agg(distinct datname) filter (where size = 0 and (pg_stat_file(left(init, -5), true)).size > 0),
	'sequences', json_agg(distinct datname) filter (where case when size >= 8 then
		encode(pg_read_binary_file(init, size - 8, 4, true), 'hex') in ('17170000', '00001717') end)) from forks`

// FindUnreplicated updates the list of what a switchover from this primary would lose. A limit of
// zero allows any time.
func (k *SlotKeeper) FindUnreplicated(ctx context.Context, c *session.Client, limit time.Duration) error {
	began := time.Now()
	unlogged, tablesErr := k.findUnlogged(ctx, c, limit)
	slots, slotsErr := k.unreplicatedSlots(ctx, c, limit)
	k.unreplicated.Update(func(u *unreplicated) {
		u.slots.record(began, slots, slotsErr)
		u.tables.record(began, unlogged, tablesErr)
		// Slow checks, as with very many tables, are repeated less often.
		u.due = time.Now().Add(max(serverconf.RecheckInterval, min(100*time.Since(began), 5*time.Minute)))
	})
	if tablesErr != nil {
		return fmt.Errorf("cannot look for unlogged tables: %w", tablesErr)
	}
	return slotsErr
}

// RefreshUnreplicated is FindUnreplicated for the last check before a planned fence. An older
// result must not decide about that, so a failure counts as a finding until a check succeeds.
func (k *SlotKeeper) RefreshUnreplicated(ctx context.Context, c *session.Client) {
	if err := k.FindUnreplicated(ctx, c, 0); err != nil {
		found := []string{fmt.Sprintf("any unlogged data and logical replication slots (%v)", err)}
		k.unreplicated.Update(func(u *unreplicated) { u.tables.record(time.Now(), found, nil) })
	}
}

// findUnlogged describes the unlogged tables that have rows, and the sequences that have been used.
func (k *SlotKeeper) findUnlogged(ctx context.Context, c *session.Client, limit time.Duration) ([]string, error) {
	var in struct{ Tables, Sequences []string }
	if err := c.Query(ctx, fmt.Sprintf("set local statement_timeout = %d;", limit.Milliseconds())+unloggedQuery, &in); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(limit, session.UpkeepTimeout))
	defer cancel()
	used := slices.DeleteFunc(in.Sequences, func(database string) bool { return k.hasOnlyUnusedSequences(ctx, database) })
	return append(report.List(model.UnloggedRows+" in database %s", in.Tables),
		report.List("the values of unlogged sequences in database %s", used)...), nil
}

// hasOnlyUnusedSequences reports whether the unlogged sequences of a database are known to be at
// their start. Their files cannot show that, because only a shutdown is sure to write them. The
// sequence of a table's column matters only while that table has rows, which are reported anyway.
func (k *SlotKeeper) hasOnlyUnusedSequences(ctx context.Context, database string) (unused bool) {
	c, err := k.dialer.DialDatabase(ctx, k.dialer.LocalAddress(), database)
	if err != nil {
		return false
	}
	defer c.Close()
	return c.Query(ctx, `set local lock_timeout = '1s'; select to_json(count(pg_sequence_last_value(s.oid)) = 0)
		from pg_class s where relkind = 'S' and relpersistence = 'u' and not exists (
			select from pg_depend join pg_class t on t.oid = refobjid and t.relpersistence = 'u'
			where classid = s.tableoid and objid = s.oid and refclassid = t.tableoid and deptype in ('a', 'i'))`, &unused) == nil && unused
}

// NoteUnwrittenSequences checks whether this standby has the init fork of an unlogged sequence only
// in shared buffers. Its promotion would copy the blank file, and nextval would fail with "bad
// magic number" from then on. That happens in PostgreSQL 15.18, for example.
func (k *SlotKeeper) NoteUnwrittenSequences(ctx context.Context, c *session.Client) {
	var blank bool
	err := c.Query(ctx, initForks+`select to_json(count(*) > 0) from forks
		where size > 0 and encode(pg_read_binary_file(init, 0, 24, true), 'hex') ~ '^0+$'`, &blank)
	k.unreplicated.Update(func(u *unreplicated) { u.unwritten = blank || err != nil })
}

// WriteSequences forces a restartpoint before a promotion, if NoteUnwrittenSequences saw a need.
// It cannot be done earlier, because it requires a checkpoint of the old primary.
func (k *SlotKeeper) WriteSequences(ctx context.Context) {
	if !k.unreplicated.Load().unwritten {
		return
	}
	k.unreplicated.Update(func(u *unreplicated) { u.unwritten = false })
	ctx, cancel := context.WithTimeout(ctx, session.UpkeepTimeout)
	defer cancel()
	c, err := k.dialer.DialLocal(ctx)
	if err == nil {
		defer c.Close()
		err = c.Query(ctx, "checkpoint", nil)
	}
	if err != nil {
		report.Note(ctx, "could not write new unlogged sequences to disk, so they may have to be created again: %v", err)
	}
}

// unreplicatedSlots describes the logical replication slots that a switchover would leave behind.
func (k *SlotKeeper) unreplicatedSlots(ctx context.Context, c *session.Client, limit time.Duration) (found []string, err error) {
	all, err := c.Slots(ctx)
	cluster, _ := dbhooks.ReadClusterInfo(k.cfg.Dir) // Tend reports an error
	if cluster.ProtectSlots {                        // the planner compares those with the replicas' copies
		all = slices.DeleteFunc(all, replslot.Slot.IsConsumers)
	}
	unsynced := k.unsyncedFailoverSlots(ctx, cluster, all, cmp.Or(limit, session.UpkeepTimeout))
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
	return found, err
}

// unsyncedFailoverSlots returns the primary's failover slots that some streaming member is not
// known to have synchronized.
func (k *SlotKeeper) unsyncedFailoverSlots(
	ctx context.Context, cluster dbhooks.ClusterInfo, primary []replslot.Slot, limit time.Duration,
) (unsynced []string) {
	if !slices.ContainsFunc(primary, replslot.Slot.FailsOver) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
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
	if k.unreplicated.Load().due.IsZero() && k.FindUnreplicated(ctx, c, monitor.SlowTimeout) != nil {
		k.unreplicated.Update(func(u *unreplicated) { u.due = time.Now() }) // Tend has more time
	}
}

// Unreplicated returns what a switchover from this primary would lose.
func (k *SlotKeeper) Unreplicated() []string {
	u := k.unreplicated.Load()
	return slices.Concat(u.slots.found, u.tables.found)
}
