package postgres

import (
	"context"
	"fmt"
	"net"
	"strings"

	"ferryman"
)

// CloneFrom is the key in dbhooks.Config.Extra that selects the source of a base backup: "primary",
// "replica" if one is suitable, or, if empty, a replica for large databases only.
const CloneFrom = "clone_from"

// largeDatabase is the size from which a base backup is taken from a standby, to spare the primary.
const largeDatabase = 1 << 30

// donor returns a standby that can be copied instead of the primary, or "". The primary must retain
// all WAL from that standby's replay position on. Synchronous standbys come last.
func (e *Engine) donor(ctx context.Context, primary *source, size ferryman.Bytes) (string, error) {
	if from := e.cfg.Extra[CloneFrom]; from == "primary" || from == "" && size < largeDatabase {
		return "", nil
	}
	var standbys []struct{ Name, Slot string }
	err := primary.ask(ctx, `select coalesce(json_agg(
			json_build_object('name', application_name, 'slot', slot_name)
			order by sync_state <> 'async', replay_lsn desc), '[]')
		from pg_stat_replication join pg_replication_slots on pid = active_pid
		where state = 'streaming' and replay_lsn >= (select restart_lsn from pg_replication_slots
			where slot_name = '`+slot(e.cfg.Address)+`')`, &standbys)
	for _, s := range standbys {
		if s.Name != e.cfg.Address && s.Slot == slot(s.Name) {
			return s.Name, nil
		}
	}
	return "", err
}

// baseBackup copies an instance, with the WAL that the copy needs. If slot is empty, the WAL is
// streamed through a temporary slot.
func (e *Engine) baseBackup(ctx context.Context, from, slot string, to volumes) error {
	host, port, err := net.SplitHostPort(from)
	if err != nil {
		return err
	}
	program, err := e.tool("pg_basebackup")
	if err != nil {
		return err
	}
	c, err := e.reach(ctx, from)
	if err != nil {
		return err
	}
	var locations map[string]string
	err = c.ask(ctx, "select json_object_agg(oid, pg_tablespace_location(oid)) from pg_tablespace",
		&locations)
	c.Close()
	if err != nil {
		return err
	}
	args := []string{"--pgdata=" + to.data(), "--host=" + host, "--port=" + port,
		"--username=" + e.user(), "--no-password", "--wal-method=stream", "--checkpoint=fast",
		"--no-manifest"}
	if slot != "" {
		args = append(args, "--slot="+slot)
	}
	escape := strings.NewReplacer("=", `\=`).Replace
	for _, v := range to[1:] {
		if v.link == walDir {
			args = append(args, "--waldir="+v.dir)
		} else {
			args = append(args, "--tablespace-mapping="+escape(locations[v.oid()])+"="+escape(v.dir))
		}
	}
	return unreadable(runLong(ctx, &transcript{}, program, e.login(), args...), from)
}

// unreadable adds advice to err if the source cannot read one of its own files.
func unreadable(err error, source string) error {
	if err == nil {
		return nil
	}
	if _, said, _ := strings.Cut(err.Error(), "ERROR:"); strings.Contains(said, "Permission denied") {
		return fmt.Errorf("%w; on the host of %s, make that file readable by the "+
			"database's OS user, or move it out of the data directory", err, source)
	}
	return err
}

// login returns the environment variables with which PostgreSQL's tools log in. A process's
// environment is readable only by its own user.
func (e *Engine) login() []string {
	names := map[string]string{"sslmode": "PGSSLMODE", "sslrootcert": "PGSSLROOTCERT",
		"sslcert": "PGSSLCERT", "sslkey": "PGSSLKEY"}
	env := []string{"PGPASSWORD=" + e.password()}
	for _, s := range e.transport() {
		env = append(env, names[s.name]+"="+s.value)
	}
	return env
}
