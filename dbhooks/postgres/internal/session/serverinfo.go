package session

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/wal"
)

// Info is the state that a server reports of itself.
type Info struct {
	Replica  bool    `json:"replica"` // in recovery, and therefore read-only
	Version  string  `json:"version"`
	Release  string  `json:"release"` // release name passed by Command
	Started  string  `json:"started"`
	RawNames string  `json:"names"`
	Received wal.LSN `json:"received"` // zero until the WAL present at startup is replayed
	Replayed wal.LSN `json:"replayed"`
	Upstream bool    `json:"upstream"` // primary_conninfo is set
	Startup  string  `json:"startup"`  // wait event of the startup process
	Paused   bool    `json:"paused"`
	Delayed  bool    `json:"delayed"` // recovery_min_apply_delay is set
	Target   string  `json:"target"`  // the recovery target, if any
	Copies   int     `json:"copies"`  // number of base backups in progress
	MaxSlots int     `json:"maxSlots"`
	Sync     string  `json:"sync"`
	Applies  bool    `json:"applies"` // synchronous_commit is remote_apply
	Waiting  string  `json:"waiting"` // identifies the oldest commit that waits for standbys, if any
	SyncLag  float64 `json:"syncLag"` // seconds that the fastest standby last took to confirm WAL
	Config   string  `json:"config"`  // the generated file, unless started outside Ferryman
	// Flushed has the LSNs that the synchronous standbys have confirmed, highest first. It is nil
	// if the server was not queried.
	Flushed []wal.LSN `json:"flushed"`
	// Mainly for display to operators; see monitor.Detail.
	Number    int       `json:"number"`
	Since     Instant   `json:"since"`
	Committed Instant   `json:"committed"`
	Loaded    Instant   `json:"loaded"` // when the configuration was last read
	Receiver  *Receiver `json:"receiver"`
	Replicas  []struct {
		PID      int     `json:"pid"`
		Name     string  `json:"name"`
		State    string  `json:"state"`
		Sync     string  `json:"sync"`
		User     string  `json:"user"`
		Host     string  `json:"host"`
		Priority int     `json:"priority"`
		Behind   float64 `json:"behind"`  // seconds
		Replied  string  `json:"replied"` // when it sent its last message, by its own clock
	} `json:"replicas"`
	ReplyInterval float64 `json:"replyInterval"` // wal_receiver_status_interval, in seconds

	// These do not come from infoQuery.
	System   string            `json:"-"`
	Timeline uint32            `json:"-"`
	LSN      wal.LSN           `json:"-"`
	Names    wal.TimelineNames `json:"-"`
	Drained  bool              `json:"-"` // was seen waiting for more WAL at the current LSN
}

// Receiver describes a standby's WAL receiver.
type Receiver struct {
	PID     int     `json:"pid"`
	Status  string  `json:"status"`
	Latest  wal.LSN `json:"latest"`
	Host    string  `json:"host"`
	Port    int     `json:"port"`
	Slot    string  `json:"slot"`
	Heard   Instant `json:"heard"`   // when its last message arrived
	Silence float64 `json:"silence"` // seconds since then
	Timeout float64 `json:"timeout"` // wal_receiver_timeout, in seconds
}

// Address returns the host and port of the server that the receiver is connected to.
func (r *Receiver) Address() string { return net.JoinHostPort(r.Host, strconv.Itoa(r.Port)) }

// infoQuery returns an Info as JSON. A WAL receiver reports "streaming" before it has requested
// anything, even if it is about to be refused. Until its first message, the send and receipt times
// both equal its start time, so the query ignores such a receiver for one second.
const infoQuery = `select json_build_object(
	'replica', pg_is_in_recovery(),
	'version', current_setting('server_version'),
	'release', coalesce(current_setting('ferryman.release', true), ''),
	'started', pg_postmaster_start_time()::text,
	'names', coalesce(pg_read_file('` + wal.NamesFile + `', 0, 1000000, true), ''),
	'replayed', pg_last_wal_replay_lsn(),
	'upstream', current_setting('primary_conninfo') <> '',
	'startup', (select coalesce(wait_event, '') from pg_stat_get_activity(null) ` +
	`where pg_is_in_recovery() and backend_type = 'startup'),
	'paused', case when pg_is_in_recovery() then pg_is_wal_replay_paused() else false end,
	'delayed', current_setting('recovery_min_apply_delay') <> '0',
	'target', concat(current_setting('recovery_target'), current_setting('recovery_target_lsn'),
		current_setting('recovery_target_name'), current_setting('recovery_target_time'),
		current_setting('recovery_target_xid')),
	'copies', (select count(*) from pg_stat_get_wal_senders() where state = 'backup'),
	'maxSlots', current_setting('max_replication_slots')::int,
	'sync', case when current_setting('synchronous_standby_names') = '' then ''
		when ` + CommitWaits + ` then current_setting('synchronous_standby_names') else '' end,
	'applies', current_setting('synchronous_commit') = 'remote_apply',
	'waiting', case when current_setting('synchronous_standby_names') <> '' then
		(select min(query_start)::text from pg_stat_get_activity(null) where wait_event = '` + eventSyncRep + `') end,
	'flushed', (select coalesce(json_agg(flush_lsn order by flush_lsn desc), '[]') from pg_stat_get_wal_senders()
		where sync_state in ('sync', 'quorum') and flush_lsn is not null),
	'syncLag', (select extract(epoch from min(flush_lag)) from pg_stat_get_wal_senders() where sync_state in ('sync', 'quorum')),
	'loaded', extract(epoch from pg_conf_load_time()),
	'config', current_setting('config_file'),
	'number', current_setting('server_version_num')::int,
	'since', extract(epoch from pg_postmaster_start_time()),
	'received', pg_last_wal_receive_lsn(),
	'committed', extract(epoch from pg_last_xact_replay_timestamp()),
	'receiver', (select json_build_object('status', status, 'latest', latest_end_lsn, 'host', sender_host, 'port', sender_port,
			'pid', pid, 'slot', slot_name, 'heard', extract(epoch from last_msg_receipt_time),
			'silence', extract(epoch from now() - last_msg_receipt_time),
			'timeout', extract(epoch from current_setting('wal_receiver_timeout')::interval))
		from pg_stat_wal_receiver where last_msg_send_time <> last_msg_receipt_time ` +
	`or last_msg_receipt_time < now() - interval '1s'),
	'replyInterval', extract(epoch from current_setting('wal_receiver_status_interval')::interval),
	'replicas', (select json_agg(json_build_object('pid', pid, 'name', application_name, 'state', state, 'sync', sync_state,
			'user', usename, 'host', host(client_addr), 'priority', sync_priority, ` +
	`'replied', reply_time, 'behind', extract(epoch from replay_lag)) order by application_name)
		from pg_stat_replication where state in ('streaming', 'catchup')
			and application_name not in ('pg_basebackup', '` + ReserveName + `')))`

// PrepareInfo makes c a monitoring session. Planning the query costs more than running it, and a
// lock timeout on the server preserves the session, which a deadline in the client would not.
func (c *Client) PrepareInfo(ctx context.Context) error {
	if c.prepared {
		return nil
	}
	err := c.Query(ctx, "set lock_timeout = '150ms'; prepare look as "+infoQuery+"; select coalesce(to_json(extract(epoch "+
		"from max(backend_start))), 'null') from pg_stat_get_activity(null) where backend_type = 'checkpointer'", &c.Checkpointer)
	c.prepared = err == nil
	return err
}

// QueryInfo queries the server's role and position.
func (c *Client) QueryInfo(ctx context.Context) (Info, error) {
	if c.prepared {
		return c.queryInfo(ctx, "execute look")
	}
	return c.queryInfo(ctx, infoQuery)
}

// positionQuery is the part of infoQuery that a Source needs for its role and lineage. A new
// session answers it much sooner, because it uses no views.
const positionQuery = `select json_build_object('replica', pg_is_in_recovery(), 'replayed', pg_last_wal_replay_lsn(),
	'names', coalesce(pg_read_file('` + wal.NamesFile + `', 0, 1000000, true), ''))`

func (c *Client) queryInfo(ctx context.Context, query string) (Info, error) {
	var in Info
	if err := c.Query(ctx, query, &in); err != nil {
		return in, err
	}
	// On a standby, IDENTIFY_SYSTEM includes received WAL, and is the only source of the timeline.
	row, err := c.ReplicationCommand(ctx, "IDENTIFY_SYSTEM")
	if err != nil {
		return in, err
	}
	timeline, err := strconv.ParseUint(row[1], 10, 32)
	if err != nil {
		return in, err
	}
	in.System, in.Timeline = row[0], uint32(timeline)
	in.LSN, err = wal.ParseLSN(row[2])
	in.LSN, in.Names = max(in.LSN, in.Replayed), wal.ParseNames([]byte(in.RawNames))
	return in, err
}

// queryLineage returns the server's position and ancestor timelines, as reported by
// TIMELINE_HISTORY.
func (c *Client) queryLineage(ctx context.Context, in Info) (wal.Lineage, error) {
	p := wal.Lineage{Position: in.Position()}
	if in.Timeline <= 1 {
		return p, nil
	}
	row, err := c.ReplicationCommand(ctx, fmt.Sprintf("TIMELINE_HISTORY %d", in.Timeline))
	if err != nil {
		return p, err
	}
	p.Ancestors = wal.ParseBranches(row[1])
	return p, nil
}

func (in Info) Position() wal.Position {
	return wal.Position{System: in.System, Timeline: in.Timeline, LSN: in.LSN, Names: in.Names}
}

// VersionNumber returns the version without the distribution's build suffix.
func (in Info) VersionNumber() string {
	version, _, _ := strings.Cut(in.Version, " ")
	return version
}

func (in Info) Major() int { return in.Number / 10000 }

// IsStreaming reports whether the standby is streaming from its source.
func (in Info) IsStreaming() bool { return in.Receiver != nil && in.Receiver.Status == "streaming" }

// StreamsFrom reports whether the standby is streaming from addr.
func (in Info) StreamsFrom(addr string) bool {
	return in.IsStreaming() && in.Receiver.Address() == addr
}

// IsReplayBlocked reports whether replay is blocked by queries or by recovery_min_apply_delay. A
// promotion waits for neither.
func (in Info) IsReplayBlocked() bool {
	return in.Replica && (slices.Contains(conflictEvents, in.Startup) || in.Startup == EventApplyDelay)
}

// IsReplayWaiting reports whether replay is paused or blocked.
func (in Info) IsReplayWaiting() bool { return in.Paused || in.IsReplayBlocked() }

// IsIdle reports whether recovery is waiting for more WAL.
func (in Info) IsIdle() bool {
	return slices.Contains(idleEvents, in.Startup)
}

// IsReplaying reports whether the standby is still replaying local WAL, so that its final position
// is unknown. A standby that has lost its primary cycles between pg_wal, the archive and the
// network, and may never be seen idle. At most an incomplete record is then left to replay.
func (in Info) IsReplaying() bool {
	through := in.Received > 0 && in.Received <= in.LSN && in.LSN-in.Replayed < 1<<20
	return in.Replica && !in.IsStreaming() && !in.Drained && !through && !in.IsReplayWaiting()
}

// HasUnappliedWAL reports whether a pause or a delay holds back WAL that a promotion would replay.
// The wait event alone is unreliable: a delayed standby also wakes up whenever WAL arrives.
func (in Info) HasUnappliedWAL() bool {
	return in.Target == "" && ((in.Paused || in.Delayed) && in.LSN > in.Replayed || in.Startup == EventApplyDelay)
}

// StalledStatus replaces the status of a WAL receiver that is connected and receives nothing.
const StalledStatus = "stalled"

// WaitsAtFork reports whether a standby has replayed exactly up to a timeline switch of its source
// and waits for more WAL although the source has some.
func (in Info) WaitsAtFork(source wal.Lineage) bool {
	return in.IsIdle() && source.LSN > in.Replayed &&
		slices.ContainsFunc(source.Ancestors, func(b wal.Branch) bool { return b.End == in.Replayed })
}

// IsStalled reports whether the WAL receiver is connected but receives nothing.
func (in Info) IsStalled() bool { return in.Receiver != nil && in.Receiver.Status == StalledStatus }

// ReleaseName returns the name of the release from which the server was started, or else its
// version number.
func (in Info) ReleaseName() string { return cmp.Or(in.Release, in.VersionNumber()) }

// CommitsAwait reports whether a primary has too few synchronous standbys, and the one at addr
// would count.
func (in Info) CommitsAwait(addr string) bool {
	needed, names := conf.ParseStandbyNames(in.Sync)
	for _, r := range in.Replicas {
		if r.Priority > 0 {
			needed--
		}
	}
	return needed > 0 && (slices.Contains(names, addr) || slices.Contains(names, "*"))
}

// Confirmed returns the LSN up to which enough synchronous standbys have confirmed the WAL.
func (in Info) Confirmed() wal.LSN {
	needed, _ := conf.ParseStandbyNames(in.Sync)
	if needed == 0 || needed > len(in.Flushed) {
		return 0
	}
	return in.Flushed[needed-1]
}

// IsConfirmedBy reports whether the standby at addr is connected to a primary as a synchronous one.
func (in Info) IsConfirmedBy(addr string) bool {
	for _, r := range in.Replicas {
		if r.Name == addr && r.Priority > 0 {
			return true
		}
	}
	return false
}

// Activity returns a value that stays the same while the server is idle.
func (in Info) Activity() string {
	return fmt.Sprint(in.LSN, in.Loaded, in.Paused, in.IsStreaming(), len(in.Replicas))
}

// ConnectedTo reports whether the standby streams from addr, or has a stalled connection.
func (in Info) ConnectedTo(addr string) bool {
	return in.StreamsFrom(addr) || in.IsStalled() && addr != ""
}
