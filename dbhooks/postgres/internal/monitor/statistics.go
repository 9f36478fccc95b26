package monitor

import (
	"context"
	"fmt"
	"time"

	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/model"
)

const (
	// slowInterval is how often slow-changing details are queried, and SlowTimeout is that query's
	// timeout.
	slowInterval = 5 * time.Second
	SlowTimeout  = 200 * time.Millisecond
)

// slowDetails caches the slow-changing details of a server, and when they were last queried.
type slowDetails struct {
	at                       time.Time
	of                       time.Time // start time of the server process described
	Slots                    []model.Slot
	Archive                  *archiverStats
	Restart                  []model.Pending
	HeldBy, Encoding, Locale string
	Checksums                bool
}

type archiverStats struct {
	Waiting int             `json:"waiting"`
	Last    session.Instant `json:"last"`
	Failed  session.Instant `json:"failed"`
	File    string          `json:"file"`
	cause   string
}

// isFailing reports whether the archiver's last attempt since the server started has failed. Older
// failures are ignored, because the statistics survive a primary's restart as a standby.
func (a *archiverStats) isFailing(started time.Time) bool {
	return a != nil && a.Failed.After(a.Last.Time) && a.Failed.After(started)
}

var detailQuery = `with now as (select case when pg_is_in_recovery() ` +
	`then greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) else pg_current_wal_lsn() end as at)
select json_build_object(
	'slots', (select json_agg(json_build_object('name', slot_name, 'logical', slot_type = 'logical', 'active', active,
			'keeps', greatest(pg_wal_lsn_diff(at, restart_lsn), 0)::bigint, 'left', greatest(safe_wal_size, 0), ` +
	`'lost', coalesce(wal_status = 'lost', false)) order by slot_name)
		from pg_replication_slots, now),
	'encoding', current_setting('server_encoding'), 'checksums', current_setting('data_checksums')::bool,
	'locale', (select datcollate from pg_database where datname = current_database()),
	'heldBy', (select format('process %s (role %s, database %s, application %L, %s)', ` +
	`pid, usename, datname, application_name, state)
		from pg_stat_activity where ` + session.HoldsReplay + ` order by xact_start limit 1),
	'archive', (select json_build_object('last', extract(epoch from last_archived_time), ` +
	`'failed', extract(epoch from last_failed_time), 'file', last_failed_wal,
			'waiting', (select count(*) from pg_ls_archive_statusdir() where name like '%.ready'))
		from pg_stat_archiver where current_setting('archive_mode') = 'always' ` +
	`or current_setting('archive_mode') = 'on' and not pg_is_in_recovery()),
	'restart', (select json_agg(json_build_object('name', name, 'old', current_setting(name),
			'new', coalesce((select f.setting from pg_file_settings f where f.name = s.name ` +
	`order by f.seqno desc limit 1), reset_val)) order by name)
		from pg_settings s where pending_restart and (pg_is_in_recovery() or name !~ '^recovery_target')
			and name not in ` + session.Respelled + `))`

// Detail returns the details for operators that can be derived without another query.
func Detail(in session.Info, data string) *model.Detail {
	d := &model.Detail{System: in.System, Release: in.Number, Started: in.Since.Time,
		Timeline: in.Timeline, Place: in.LSN.String(), Disk: datadir.DiskUsage(data)}
	if in.Replica {
		d.Received, d.Replayed, d.Committed, d.Paused =
			uint64(max(in.Received, in.Replayed)), uint64(in.Replayed), in.Committed.Time, in.Paused
		d.ReplyInterval = model.Duration(in.ReplyInterval * float64(time.Second))
	}
	for _, r := range in.Replicas {
		d.Streams = append(d.Streams, model.Stream{Name: r.Name, User: r.User, Host: r.Host,
			State: r.State, Sync: r.Sync, Priority: r.Priority,
			Behind: model.Duration(r.Behind * float64(time.Second)).Round(time.Millisecond)})
	}
	return d
}

// AddSlowDetail adds the slots, the archiver's state and pending restarts,
// and keeps the previous values if the server does not answer in time.
func (m *Monitor) AddSlowDetail(ctx context.Context, d *model.Detail) {
	m.mu.Lock()
	s := m.slow
	m.mu.Unlock()
	if due := !s.of.Equal(d.Started) || time.Since(s.at) >= slowInterval; due {
		s = m.refreshSlow(ctx, s, d.Started)
	}
	d.Slots, d.Restart = s.Slots, s.Restart
	d.HeldBy, d.Encoding, d.Locale, d.Checksums = s.HeldBy, s.Encoding, s.Locale, s.Checksums
	if a := s.Archive; a != nil {
		d.Archive = &model.Archiving{Waiting: a.Waiting, Last: a.Last.Time}
		if a.isFailing(d.Started) {
			d.Archive.Failed, d.Archive.File, d.Archive.Error = a.Failed.Time, a.File, a.cause
		}
	}
}

// refreshSlow returns s unchanged if the server cannot be queried.
func (m *Monitor) refreshSlow(ctx context.Context, s slowDetails, started time.Time) slowDetails {
	ctx, cancel := session.QueryContext(ctx)
	defer cancel()
	if m.dialer.LockedRecently() {
		return s
	}
	c := m.borrow(ctx)
	if c == nil {
		var err error
		if c, err = m.dialer.DialLocal(ctx); err != nil {
			return s
		}
	}
	s = querySlowDetails(ctx, c, s, started)
	m.Release(c)
	if data, err := m.data.Path(); err == nil && s.Archive.isFailing(started) {
		failing := *s.Archive
		failing.cause = datadir.ArchiverError(m.data.RecentLog(data))
		s.Archive = &failing
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.slow = s
	return s
}

// querySlowDetails queries the slow-changing details of the server that started at the given time.
// On failure it keeps the values in before, if they describe the same process.
func querySlowDetails(ctx context.Context, c *session.Client, before slowDetails, started time.Time) slowDetails {
	limit := fmt.Sprintf("set local statement_timeout = %d;", SlowTimeout.Milliseconds())
	now := slowDetails{at: time.Now(), of: started}
	if err := c.Query(ctx, limit+detailQuery, &now); err == nil {
		now.forecast(before)
		return now
	}
	if !before.of.Equal(started) {
		return slowDetails{at: now.at, of: started}
	}
	before.at = now.at
	return before
}

// forecast estimates how long each inactive slot has until it exceeds its limit.
func (s *slowDetails) forecast(before slowDetails) {
	for i, now := range s.Slots {
		for _, then := range before.Slots {
			if then.Name == now.Name && !now.Active && then.Left > now.Left {
				seconds := s.at.Sub(before.at).Seconds() * float64(now.Left) / float64(then.Left-now.Left)
				if seconds < replslot.MaxIdle.Seconds() {
					s.Slots[i].Lasts = model.Duration(seconds) * model.Duration(time.Second)
				}
			}
		}
	}
}
