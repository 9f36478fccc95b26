package repair

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strings"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/dbhooks/postgres/internal/subprocess"
	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// largeDatabase is the size from which a base backup is taken from a standby, to spare the primary.
const largeDatabase = 1 << 30

// prefersPrimary reports whether a database of the given size is best copied from the primary.
func (m *Manager) prefersPrimary(size model.Bytes) bool {
	from := m.cfg.Extra[conf.OptionCloneFrom]
	return from == "primary" || from == "" && size < largeDatabase
}

// wouldCrash reports whether a base backup would crash the primary. It switches WAL segments twice,
// for which the server needs disk space or recycled segments. A standby switches nothing.
func wouldCrash(ctx context.Context, primary *session.Source) (crashes bool, err error) {
	err = primary.Query(ctx, `select to_json(case when pg_is_in_recovery() or (pg_stat_file(regexp_replace(
			current_setting('config_file'), '[^/]*$', '`+datadir.ShortOfWALName+`'), true)).size is null then false
		else (select count(*) < 3 from pg_ls_waldir()
			where name ~ '^[0-9A-F]{24}$' and name > pg_walfile_name(pg_current_wal_lsn())) end)`, &crashes)
	if session.HasCode(err, session.NoPrivilege) {
		return false, nil
	}
	return crashes, err
}

// donor returns a standby that can be copied instead of the primary, or "". The primary must retain
// all WAL from that standby's replay position on. Synchronous standbys come last.
func (m *Manager) donor(ctx context.Context, primary *session.Source) (string, error) {
	var standbys []struct{ Name, Slot string }
	err := primary.Query(ctx, `select coalesce(json_agg(
			json_build_object('name', application_name, 'slot', slot_name)
			order by sync_state <> 'async', replay_lsn desc), '[]')
		from pg_stat_replication join pg_replication_slots on pid = active_pid
		where state = 'streaming' and replay_lsn >= (select restart_lsn from pg_replication_slots
			where slot_name = '`+replslot.Name(m.cfg.Address)+`')`, &standbys)
	for _, s := range standbys {
		if s.Name != m.cfg.Address && s.Slot == replslot.Name(s.Name) {
			return s.Name, nil
		}
	}
	return "", err
}

// builtinTablespaces counts pg_default and pg_global.
const builtinTablespaces = 2

// checkSourceTablespaces fails if the agent of a source has recorded a recreated tablespace, whose
// copy would look intact. The record lies beside the configuration that the agent generates.
func checkSourceTablespaces(ctx context.Context, c *session.Client) error {
	var record string
	err := c.Query(ctx, `select to_json(coalesce(pg_read_file(regexp_replace(current_setting('config_file'),
		'[^/]*$', '`+datadir.TablespaceRecordName+`'), 0, 1000000, true), ''))`, &record)
	switch {
	case session.HasCode(err, session.NoPrivilege): // a standby cluster's source may only allow replication
		return nil
	case datadir.ListsRecreatedTablespace(record):
		return fmt.Errorf("a tablespace on %s has lost its files; first repair that node, as `ferryman status` there advises", c.Addr)
	}
	return err
}

// ParseMaxRate returns the limit that the option clone_max_rate sets, or zero for none.
func ParseMaxRate(text string) (rate model.Bytes, _ error) {
	const least, usual, most = 32 << 10, "256MiB", 1 << 30 // the bounds are pg_basebackup's
	if text == "unlimited" {
		return 0, nil
	}
	if rate.UnmarshalText([]byte(cmp.Or(text, usual))) != nil || rate < least || rate > most {
		return 0, fmt.Errorf("%q: expected a size from 32KiB to 1GiB, or unlimited", text)
	}
	return rate, nil
}

// BaseBackup copies an instance, with the WAL that the copy needs. If slot is empty, the WAL is
// streamed through a temporary slot. With throttle, it reads no faster than clone_max_rate.
func (m *Manager) BaseBackup(ctx context.Context, from, slot string, throttle bool, to datadir.Volumes) error {
	host, port, err := net.SplitHostPort(from)
	if err != nil {
		return err
	}
	program, err := m.programs.Tool("pg_basebackup")
	if err != nil {
		return err
	}
	c, err := m.dialer.Dial(ctx, from)
	if err != nil {
		return err
	}
	var locations map[string]string
	err = c.Query(ctx, "select json_object_agg(oid, pg_tablespace_location(oid)) from pg_tablespace",
		&locations)
	if err == nil && len(locations) > builtinTablespaces {
		err = checkSourceTablespaces(ctx, c)
	}
	c.Close()
	if err != nil {
		return err
	}
	args := []string{"--pgdata=" + to.Data(), "--port=" + port,
		"--dbname=" + conf.ConnString(session.HostOptions(ctx, host)...),
		"--username=" + m.dialer.User(), "--no-password", "--wal-method=stream", "--checkpoint=fast",
		"--no-manifest"}
	if slot != "" {
		args = append(args, "--slot="+slot)
	}
	if rate, _ := ParseMaxRate(m.cfg.Extra[conf.OptionCloneMaxRate]); throttle && rate > 0 { // the configuration was validated
		args = append(args, fmt.Sprintf("--max-rate=%dk", rate>>10))
	}
	escape := strings.NewReplacer("=", `\=`).Replace
	for _, v := range to[1:] {
		if v.Link == wal.DirName {
			args = append(args, "--waldir="+v.Dir)
		} else {
			args = append(args, "--tablespace-mapping="+escape(locations[v.OID()])+"="+escape(v.Dir))
		}
	}
	return explainUnreadable(subprocess.RunLong(ctx, &subprocess.Transcript{}, program,
		m.dialer.EnvironmentFor(from), args...), from)
}

// explainUnreadable adds advice to err if the source cannot read one of its own files.
func explainUnreadable(err error, source string) error {
	if err == nil {
		return nil
	}
	if _, cause, _ := strings.Cut(err.Error(), "ERROR:"); strings.Contains(cause, "Permission denied") {
		return fmt.Errorf("%w; on the host of %s, make that file readable by the "+
			"database's OS user, or move it out of the data directory", err, source)
	}
	return err
}
