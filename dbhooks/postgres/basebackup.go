package postgres

import (
	"context"
	"fmt"
	"net"
	"strings"

	"ferryman"
)

// CloneFrom is the key of dbhooks.Config's Extra that says whom a base backup is taken of:
// "primary", "replica" where one is fit, or, when empty, a replica for large databases only.
const CloneFrom = "clone_from"

// largeDatabase is from what size on a primary is spared. Less is copied before anybody notices.
const largeDatabase = 1 << 30

// donor is a standby of the cluster that can be copied in the primary's place; empty where there is
// none. It has replayed so far that the primary keeps all that comes after its copy. Those for
// which commits wait come last.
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

// unreadable says what to do where a source cannot send all of its files.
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

// login is how PostgreSQL's own programs log in: what is in their environment, only their user can
// read.
func (e *Engine) login() []string {
	names := map[string]string{"sslmode": "PGSSLMODE", "sslrootcert": "PGSSLROOTCERT", "sslcert": "PGSSLCERT", "sslkey": "PGSSLKEY"}
	env := []string{"PGPASSWORD=" + e.password()}
	for _, s := range e.transport() {
		env = append(env, names[s.name]+"="+s.value)
	}
	return env
}
