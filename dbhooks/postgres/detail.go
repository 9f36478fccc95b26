package postgres

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"path/filepath"
	"syscall"
	"time"

	"ferryman"
)

const (
	// slowly is how often slow-changing details are queried, and slowTime is that query's timeout.
	slowly   = 5 * time.Second
	slowTime = 200 * time.Millisecond
)

// slow caches the slow-changing details of a server, and when they were last queried.
type slow struct {
	at                       time.Time
	of                       time.Time // start time of the server process described
	Slots                    []ferryman.Slot
	Archive                  *archive
	Restart                  []ferryman.Pending
	HeldBy, Encoding, Locale string
	Checksums                bool
}

type archive struct {
	Waiting int     `json:"waiting"`
	Last    instant `json:"last"`
	Failed  instant `json:"failed"`
	File    string  `json:"file"`
	cause   string
}

// isFailing reports whether the archiver's last attempt since the server started has failed. The
// statistics survive the restart that ends a primary's term.
func (a *archive) isFailing(started time.Time) bool {
	return a != nil && a.Failed.After(a.Last.Time) && a.Failed.After(started)
}

const detailQuery = `with now as (select case when pg_is_in_recovery() ` +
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
		from pg_stat_activity where ` + holdsReplay + ` order by xact_start limit 1),
	'archive', (select json_build_object('last', extract(epoch from last_archived_time), ` +
	`'failed', extract(epoch from last_failed_time), 'file', last_failed_wal,
			'waiting', (select count(*) from pg_ls_archive_statusdir() where name like '%.ready'))
		from pg_stat_archiver where current_setting('archive_mode') = 'always' ` +
	`or current_setting('archive_mode') = 'on' and not pg_is_in_recovery()),
	'restart', (select json_agg(json_build_object('name', name, 'old', current_setting(name),
			'new', coalesce((select f.setting from pg_file_settings f where f.name = s.name ` +
	`order by f.seqno desc limit 1), reset_val)) order by name)
		from pg_settings s where pending_restart and (pg_is_in_recovery() or name !~ '^recovery_target')))`

// detail returns the details for operators that can be derived without another query.
func detail(in info, data string) *ferryman.Detail {
	d := &ferryman.Detail{System: in.system, Release: in.Number, Started: in.Since.Time,
		Timeline: in.timeline, Place: in.at.String(), Disk: disk(data)}
	if in.Replica {
		d.Received, d.Replayed, d.Committed, d.Paused =
			uint64(max(in.Received, in.Replayed)), uint64(in.Replayed), in.Committed.Time, in.Paused
	}
	for _, r := range in.Replicas {
		d.Streams = append(d.Streams, ferryman.Stream{Name: r.Name, User: r.User, Host: r.Host,
			State: r.State, Sync: r.Sync, Priority: r.Priority,
			Behind: ferryman.Duration(r.Behind * float64(time.Second)).Round(time.Millisecond)})
	}
	return d
}

// Detail implements dbhooks.Detailer. It adds the slots, the archiver's state and pending restarts,
// and keeps the previous values if the server does not answer in time.
func (e *Engine) Detail(ctx context.Context, d *ferryman.Detail) {
	e.mu.Lock()
	s := e.slow
	e.mu.Unlock()
	if due := !s.of.Equal(d.Started) || time.Since(s.at) >= slowly; due {
		s = e.refreshSlow(ctx, s, d.Started)
	}
	d.Slots, d.Restart = s.Slots, s.Restart
	d.HeldBy, d.Encoding, d.Locale, d.Checksums = s.HeldBy, s.Encoding, s.Locale, s.Checksums
	if a := s.Archive; a != nil {
		d.Archive = &ferryman.Archiving{Waiting: a.Waiting, Last: a.Last.Time}
		if a.isFailing(d.Started) {
			d.Archive.Failed, d.Archive.File, d.Archive.Error = a.Failed.Time, a.File, a.cause
		}
	}
	e.reportGap(d)
}

// refreshSlow returns s unchanged if the server cannot be queried.
func (e *Engine) refreshSlow(ctx context.Context, s slow, started time.Time) slow {
	ctx, cancel := queryContext(ctx)
	defer cancel()
	if e.monitor.lockedRecently() {
		return s
	}
	c := e.monitor.borrow(ctx)
	if c == nil {
		var err error
		if c, err = e.dial(ctx); err != nil {
			return s
		}
	}
	s = c.slowly(ctx, s, started)
	e.keep(c)
	if data, err := e.pgdata(); err == nil && s.Archive.isFailing(started) {
		failing := *s.Archive
		failing.cause = archiverError(e.recentLog(data))
		s.Archive = &failing
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.slow = s
	return s
}

// slowly queries the slow-changing details of the server that started at the given time. On failure
// it keeps the values in before, if they describe the same process.
func (c *client) slowly(ctx context.Context, before slow, started time.Time) slow {
	limit := fmt.Sprintf("set local statement_timeout = %d;", slowTime.Milliseconds())
	now := slow{at: time.Now(), of: started}
	if err := c.ask(ctx, limit+detailQuery, &now); err == nil {
		now.forecast(before)
		return now
	}
	if !before.of.Equal(started) {
		return slow{at: now.at, of: started}
	}
	before.at = now.at
	return before
}

// forecast estimates how long each inactive slot has until it exceeds its limit.
func (s *slow) forecast(before slow) {
	for i, now := range s.Slots {
		for _, then := range before.Slots {
			if then.Name == now.Name && !now.Active && then.Left > now.Left {
				seconds := s.at.Sub(before.at).Seconds() * float64(now.Left) / float64(then.Left-now.Left)
				if seconds < keptFor.Seconds() {
					s.Slots[i].Lasts = ferryman.Duration(seconds) * ferryman.Duration(time.Second)
				}
			}
		}
	}
}

// disk returns the usage of the file system of pg_wal or of the data directory, whichever has less
// free space.
func disk(data string) *ferryman.Disk {
	var least *ferryman.Disk
	for _, dir := range []string{data, filepath.Join(data, "pg_wal")} {
		var stat syscall.Statfs_t
		if syscall.Statfs(dir, &stat) != nil {
			continue
		}
		d := ferryman.Disk{Path: dir, Free: ferryman.Bytes(stat.Bavail) * ferryman.Bytes(stat.Bsize),
			Size: ferryman.Bytes(stat.Blocks) * ferryman.Bytes(stat.Bsize)}
		if least == nil || d.Free < least.Free {
			least = &d
		}
	}
	return least
}

// instant is a time that the server reports in seconds since the Unix epoch. JSON null decodes to
// the zero time.
type instant struct{ time.Time }

// UnmarshalJSON decodes the time with microsecond precision, like PostgreSQL's.
func (i *instant) UnmarshalJSON(raw []byte) error {
	var seconds *float64
	if err := json.Unmarshal(raw, &seconds); err != nil || seconds == nil {
		return err
	}
	i.Time = time.UnixMicro(int64(math.Round(*seconds * 1e6))).UTC()
	return nil
}
