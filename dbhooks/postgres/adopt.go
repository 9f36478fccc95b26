package postgres

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ferryman"
)

// found is what there is to know of a server that somebody else set up.
type found struct {
	Config  string   `json:"config"`
	Data    string   `json:"data"`
	Level   string   `json:"level"`
	Senders int      `json:"senders"`
	Hints   bool     `json:"hints"`
	Slots   []string `json:"slots"`
	Others  []string `json:"others"` // programs that give it orders
	Altered []string `json:"altered"`
	Stays   []string `json:"stays"`   // what people wonder about
	Options []string `json:"options"` // of its command line, and in no file
}

const finds = `select json_build_object(
	'config', current_setting('config_file'),
	'data', current_setting('data_directory'),
	'level', current_setting('wal_level'),
	'senders', current_setting('max_wal_senders')::int,
	'hints', current_setting('wal_log_hints')::bool or current_setting('data_checksums')::bool,
	'slots', (select json_agg(slot_name) from pg_replication_slots where not starts_with(slot_name, '` + slots + `')),
	'others', (select json_agg(distinct application_name) from pg_stat_activity where application_name ~* '^(patroni|repmgrd|pg_autoctl|stolon|pacemaker)'),
	'stays', (select json_agg(what) from (
		select name || ' ' || setting from pg_settings where setting <> ''
			and name in ('data_directory', 'config_file', 'hba_file', 'port', 'unix_socket_directories', 'ssl', 'shared_preload_libraries', 'archive_mode')
		union all select name from pg_settings where name in ('archive_command', 'restore_command') and reset_val <> '' -- they may hold keys
		union all select 'tablespace ' || l from pg_tablespace, pg_tablespace_location(oid) l where l <> '') s (what)),
	'options', (select json_agg(name) from pg_settings where source = 'command line' and name not in ('port', 'listen_addresses', 'hot_standby', 'external_pid_file')
		and name not in (select name from pg_file_settings where name is not null)),
	'altered', (select json_agg(distinct name) from pg_file_settings where sourcefile like '%/postgresql.auto.conf'
		and name in ('primary_conninfo', 'primary_slot_name', 'recovery_target_timeline')))`

// oldest is the first release that takes on another primary without a restart.
const oldest = 13

// adoption says what becomes of a server that nobody gave the cluster.
func (e *Engine) adoption(ctx context.Context, c *client, in info) (*ferryman.Adoption, error) {
	var f found
	if err := c.ask(ctx, finds, &f); err != nil {
		return nil, err
	}
	data, err := e.data(ctx)
	if err != nil {
		return nil, err
	}
	a := &ferryman.Adoption{}
	wrong := func(format string, args ...any) { a.Wrong = append(a.Wrong, fmt.Sprintf(format, args...)) }
	changes := func(format string, args ...any) { a.Changes = append(a.Changes, fmt.Sprintf(format, args...)) }
	if in.Replica {
		wrong("it is a replica, and would miss what is written elsewhere from then on: adopt its primary")
	}
	if in.major() < oldest {
		wrong("it is version %s, and %d or newer is needed: upgrade it first", in.number(), oldest)
	}
	if !sameFile(f.Data, data) {
		wrong("its data are in %s, and the next start would be with %s: name its postgresql.conf in database.config_file, or move the data", f.Data, data)
	}
	if why := e.checkDir(); why != "" {
		wrong("%s", why)
	}
	if f.Level == "minimal" || f.Senders == 0 {
		wrong("wal_level is %s and max_wal_senders %d, so that it can have no replicas: set replica and 10, and restart it first", f.Level, f.Senders)
	}
	if e.cfg.Extra[Connect] != "" { // else it was reached as its replicas will
		if as, err := e.reach(ctx, e.cfg.Address); absent(err) {
			wrong("it does not listen on %s, where its replicas look for it: set listen_addresses, and restart it first", e.cfg.Address)
		} else if err != nil {
			wrong("its replicas would not get in by %s: %v", e.cfg.Address, err)
		} else {
			as.Close()
		}
	}
	for _, who := range f.Others {
		wrong("%s gives it orders too, and would turn roles around behind the cluster's back: end it first", who)
	}
	if e.cfg.Extra[ConfigFile] == "" && !sameFile(f.Config, filepath.Join(f.Data, "postgresql.conf")) {
		changes("from its next restart on its own configuration is not read, unless database.config_file names it: %s", f.Config)
	}
	if len(f.Options) > 0 {
		changes("from its next restart on it lacks what only its command line says, unless database.parameters name it: %s", strings.Join(f.Options, ", "))
	}
	if _, of := confirms(in.Sync); len(of) > 0 && !slices.Contains(of, "*") {
		changes("members are known by their addresses, and no longer as %s: database.durability has to take the place of synchronous_standby_names", strings.Join(of, ", "))
	}
	if !f.Hints {
		changes("from its next restart on wal_log_hints is on: until then diverged data are copied anew, and not rewound")
	}
	if len(f.Altered) > 0 {
		changes("what ALTER SYSTEM said is for the cluster to say from now on: %s", strings.Join(f.Altered, ", "))
	}
	if len(f.Slots) > 0 {
		changes("its replication slots stay as they are; members get slots of their own, so drop those that they used once they follow: %s", strings.Join(f.Slots, ", "))
	}
	var replicas []string
	for _, r := range in.Replicas {
		replicas = append(replicas, r.Name)
	}
	if len(replicas) > 0 {
		changes("its replicas go on to follow it: %s", strings.Join(replicas, ", "))
	}
	changes("these stay as they are: %s", strings.Join(f.Stays, "; "))
	return a, nil
}

// checkDir says why the engine cannot keep its state and generated configuration, if it cannot.
func (e *Engine) checkDir() string {
	err := unix.Access(e.cfg.Dir+"/.", unix.R_OK|unix.W_OK|unix.X_OK)
	if err == nil {
		return ""
	}
	return fmt.Sprintf("cannot write to database.data_dir %s: %v; "+
		"run `sudo ferryman setup` on that host and restart its agent", e.cfg.Dir, err)
}

// sameFile says whether two paths lead to one file.
func sameFile(a, b string) bool {
	for _, p := range []*string{&a, &b} {
		if real, err := filepath.EvalSymlinks(*p); err == nil {
			*p = real
		}
	}
	return filepath.Clean(a) == filepath.Clean(b)
}
