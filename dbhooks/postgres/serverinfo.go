package postgres

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
)

// info is the state that a server reports of itself.
type info struct {
	Replica  bool   `json:"replica"` // in recovery, and therefore read-only
	Version  string `json:"version"`
	Release  string `json:"release"` // release name passed by Command
	Started  string `json:"started"`
	Named    string `json:"names"`
	Received lsn    `json:"received"` // zero until the WAL present at startup is replayed
	Replayed lsn    `json:"replayed"`
	Upstream bool   `json:"upstream"` // primary_conninfo is set
	Startup  string `json:"startup"`  // wait event of the startup process
	Paused   bool   `json:"paused"`
	Delayed  bool   `json:"delayed"` // recovery_min_apply_delay is set
	Target   string `json:"target"`  // the recovery target, if any
	Copies   int    `json:"copies"`  // number of base backups in progress
	Sync     string `json:"sync"`
	Applies  bool   `json:"applies"` // synchronous_commit is remote_apply
	Config   string `json:"config"`  // the generated file, unless started outside Ferryman
	// Mainly for display to operators; see detail.
	Number    int       `json:"number"`
	Since     instant   `json:"since"`
	Committed instant   `json:"committed"`
	Loaded    instant   `json:"loaded"` // when the configuration was last read
	Receiver  *receiver `json:"receiver"`
	Replicas  []struct {
		PID      int     `json:"pid"`
		Name     string  `json:"name"`
		State    string  `json:"state"`
		Sync     string  `json:"sync"`
		User     string  `json:"user"`
		Host     string  `json:"host"`
		Priority int     `json:"priority"`
		Behind   float64 `json:"behind"` // seconds
	} `json:"replicas"`

	system   string
	timeline uint32
	at       lsn
	names    names
	drained  bool // was seen waiting for more WAL at the current LSN
}

// receiver describes a standby's WAL receiver.
type receiver struct {
	PID     int     `json:"pid"`
	Status  string  `json:"status"`
	Latest  lsn     `json:"latest"`
	Host    string  `json:"host"`
	Port    int     `json:"port"`
	Heard   instant `json:"heard"`   // when its last message arrived
	Silence float64 `json:"silence"` // seconds since then
	Timeout float64 `json:"timeout"` // wal_receiver_timeout, in seconds
}

func (r *receiver) address() string { return net.JoinHostPort(r.Host, strconv.Itoa(r.Port)) }

// infoQuery returns an info as JSON. A WAL receiver reports "streaming" before it has requested
// anything, even if it is about to be refused. Until its first message, the send and receipt times
// both equal its start time, so the query ignores such a receiver for one second.
const infoQuery = `select json_build_object(
	'replica', pg_is_in_recovery(),
	'version', current_setting('server_version'),
	'release', coalesce(current_setting('ferryman.release', true), ''),
	'started', pg_postmaster_start_time()::text,
	'names', coalesce(pg_read_file('` + timelinesName + `', 0, 1000000, true), ''),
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
	'sync', case when current_setting('synchronous_standby_names') = '' then ''
		when ` + commitWaits + ` then current_setting('synchronous_standby_names') else '' end,
	'applies', current_setting('synchronous_commit') = 'remote_apply',
	'loaded', extract(epoch from pg_conf_load_time()),
	'config', current_setting('config_file'),
	'number', current_setting('server_version_num')::int,
	'since', extract(epoch from pg_postmaster_start_time()),
	'received', pg_last_wal_receive_lsn(),
	'committed', extract(epoch from pg_last_xact_replay_timestamp()),
	'receiver', (select json_build_object('status', status, 'latest', latest_end_lsn, 'host', sender_host, 'port', sender_port,
			'pid', pid, 'heard', extract(epoch from last_msg_receipt_time),
			'silence', extract(epoch from now() - last_msg_receipt_time),
			'timeout', extract(epoch from current_setting('wal_receiver_timeout')::interval))
		from pg_stat_wal_receiver where last_msg_send_time <> last_msg_receipt_time ` +
	`or last_msg_receipt_time < now() - interval '1s'),
	'replicas', (select json_agg(json_build_object('pid', pid, 'name', application_name, 'state', state, 'sync', sync_state,
			'user', usename, 'host', host(client_addr), 'priority', sync_priority, ` +
	`'behind', extract(epoch from replay_lag)) order by application_name)
		from pg_stat_replication where state in ('streaming', 'catchup') and application_name <> 'pg_basebackup'))`

// prepareLook makes c a monitoring session. Planning the query costs more than running it, and a
// lock timeout on the server preserves the session, which a deadline in the client would not.
func (c *client) prepareLook(ctx context.Context) error {
	if c.prepared {
		return nil
	}
	err := c.ask(ctx, "set lock_timeout = '150ms'; prepare look as "+infoQuery, nil)
	c.prepared = err == nil
	return err
}

// look queries the server's role and position.
func (c *client) look(ctx context.Context) (info, error) {
	var in info
	query := infoQuery
	if c.prepared {
		query = "execute look"
	}
	if err := c.ask(ctx, query, &in); err != nil {
		return in, err
	}
	// On a standby, IDENTIFY_SYSTEM includes received WAL, and is the only source of the timeline.
	row, err := c.row(ctx, "IDENTIFY_SYSTEM")
	if err != nil {
		return in, err
	}
	timeline, err := strconv.ParseUint(row[1], 10, 32)
	if err != nil {
		return in, err
	}
	in.system, in.timeline = row[0], uint32(timeline)
	in.at, err = parseLSN(row[2])
	in.at, in.names = max(in.at, in.Replayed), parseNames([]byte(in.Named))
	return in, err
}

// drained records the LSN at which a server process had nothing left to replay.
type drained struct {
	started string
	at      lsn
}

// look is like client.look for the local server. It also names new timelines, detects a stalled
// stream and refines the position.
func (e *Engine) look(ctx context.Context, c *client) (info, error) {
	in, err := c.look(ctx)
	if err != nil {
		return in, err
	}
	e.markStalled(in)
	data, err := e.data(ctx)
	in.names = nameTimelines(data, in.timeline)
	e.mu.Lock()
	here := drained{in.Started, in.Replayed}
	if in.idle() {
		e.drained = here
	}
	in.drained = e.drained == here
	e.mu.Unlock()
	if err == nil {
		e.refine(data, &in)
	}
	return in, err
}

// past returns the server's position and ancestor timelines, as reported by TIMELINE_HISTORY.
func (c *client) past(ctx context.Context, in info) (past, error) {
	p := past{place: in.place()}
	if in.timeline <= 1 {
		return p, nil
	}
	row, err := c.row(ctx, fmt.Sprintf("TIMELINE_HISTORY %d", in.timeline))
	if err != nil {
		return p, err
	}
	p.before = parseBranches(row[1])
	return p, nil
}

// place returns the server's position.
func (in info) place() place { return place{in.system, in.timeline, in.at, in.names} }

// number returns the version without the distribution's build suffix.
func (in info) number() string {
	version, _, _ := strings.Cut(in.Version, " ")
	return version
}

func (in info) major() int { return in.Number / 10000 }

// streams reports whether the standby is streaming from its source.
func (in info) streams() bool { return in.Receiver != nil && in.Receiver.Status == "streaming" }

// follows reports whether the standby is streaming from addr.
func (in info) follows(addr string) bool {
	return in.streams() && in.Receiver.address() == addr
}

// held reports whether replay is blocked by queries or by recovery_min_apply_delay. A promotion
// waits for neither.
func (in info) held() bool {
	return in.Replica && (strings.HasPrefix(in.Startup, "RecoveryConflict") ||
		slices.Contains([]string{"relation", "BufferPin", "RecoveryApplyDelay"}, in.Startup))
}

// waits reports whether replay is paused or blocked.
func (in info) waits() bool { return in.Paused || in.held() }

// idle reports whether recovery is waiting for more WAL.
func (in info) idle() bool {
	return slices.Contains([]string{"RecoveryWalStream", "RecoveryRetrieveRetryInterval", "RecoveryWalAll"}, in.Startup)
}

// replays reports whether the standby is still replaying local WAL, so that its final position is
// unknown. A standby that has lost its primary cycles between pg_wal, the archive and the network,
// and may never be seen idle. At most an incomplete record is then left to replay.
func (in info) replays() bool {
	through := in.Received > 0 && in.Received <= in.at && in.at-in.Replayed < 1<<20
	return in.Replica && !in.streams() && !in.drained && !through && !in.waits()
}

// hasUnappliedWAL reports whether a pause or a delay holds back WAL that a promotion would replay.
// The wait event alone is unreliable: a delayed standby also wakes up whenever WAL arrives.
func (in info) hasUnappliedWAL() bool {
	return in.Target == "" && ((in.Paused || in.Delayed) && in.at > in.Replayed || in.Startup == "RecoveryApplyDelay")
}
