package preflight

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"ferryman/dbhooks"
	"ferryman/dbhooks/internal/files"
	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/model"
)

// unmanagedServer describes a server that Ferryman did not set up.
type unmanagedServer struct {
	Superuser bool `json:"superuser"`

	Config  string   `json:"config"`
	Data    string   `json:"data"`
	Level   string   `json:"level"`
	Senders int      `json:"senders"`
	Hints   bool     `json:"hints"`
	Slots   []string `json:"slots"`
	Others  []string `json:"others"` // other cluster managers that are connected
	Altered []string `json:"altered"`
	Stays   []string `json:"stays"`   // notable settings that adoption leaves unchanged
	Options []string `json:"options"` // settings given only on the command line
}

const adoptionQuery = `select json_build_object(
	'superuser', current_setting('is_superuser')::bool,
	'config', current_setting('config_file'),
	'data', current_setting('data_directory'),
	'level', current_setting('wal_level'),
	'senders', current_setting('max_wal_senders')::int,
	'hints', current_setting('wal_log_hints')::bool or current_setting('data_checksums')::bool,
	'slots', (select json_agg(slot_name) from pg_replication_slots where slot_name !~ '` + replslot.OwnPattern + `'),
	'others', (select json_agg(distinct application_name) from pg_stat_activity ` +
	`where application_name ~* '^(patroni|repmgrd|pg_autoctl|stolon|pacemaker)'),
	'stays', (select json_agg(what) from (
		select name || ' ' || setting from pg_settings where setting <> ''
			and name in ('data_directory', 'config_file', 'hba_file', 'port', 'unix_socket_directories', ` +
	`'ssl', 'shared_preload_libraries', 'archive_mode')
		union all select name from pg_settings where name in ('archive_command', 'restore_command') and reset_val <> '' ` +
	`-- they may hold keys
		union all select 'tablespace ' || l from pg_tablespace, pg_tablespace_location(oid) l where l <> '') s (what)),
	'options', (select json_agg(name) from pg_settings where source = 'command line' ` +
	`and name not in ('port', 'listen_addresses', 'hot_standby', 'external_pid_file')
		and name not in (select name from pg_file_settings where name is not null)),
	'altered', (select json_agg(distinct name) from pg_file_settings where sourcefile like '%/postgresql.auto.conf'
		and name in ('primary_conninfo', 'primary_slot_name', 'recovery_target_timeline')))`

// oldestMajor is the oldest supported major version: the first in which a standby can change its
// source without a restart.
const oldestMajor = 13

// controlProblems returns why the agent could not fence or restart the server that runs on data.
func controlProblems(data string) (problems []string) {
	const remedy = "run the agent on the server's host and as its user, with `sudo ferryman setup`"
	switch p, err := postmaster.Find(data); {
	case err != nil:
		problems = append(problems, err.Error())
	case p == nil:
		problems = append(problems, fmt.Sprintf("the agent cannot see the process in %s/postmaster.pid, so it could "+
			"not stop the server; %s", data, remedy))
	case p.Signal(syscall.Signal(0)) != nil:
		problems = append(problems, fmt.Sprintf("the agent may not signal process %d, so it could not stop the "+
			"server; %s", p.Pid, remedy))
	}
	const writeOK = 2
	if syscall.Access(data, writeOK) != nil {
		problems = append(problems, fmt.Sprintf("the agent cannot write to %s, so it could not fence the server; %s", data, remedy))
	}
	if err := control.CheckVersion(data); err != nil {
		problems = append(problems, err.Error())
	}
	return problems
}

// Adoption returns the problems that prevent adopting a server, and the changes that adoption would
// make.
func (k *Checker) Adoption(ctx context.Context, c *session.Client, in session.Info) (*model.Adoption, error) {
	var f unmanagedServer
	if err := c.Query(ctx, adoptionQuery, &f); err != nil {
		return nil, err
	}
	data, err := k.data.Path()
	if err != nil {
		return nil, err
	}
	a := &model.Adoption{}
	wrong := func(format string, args ...any) { a.Wrong = append(a.Wrong, fmt.Sprintf(format, args...)) }
	changes := func(format string, args ...any) { a.Changes = append(a.Changes, fmt.Sprintf(format, args...)) }
	if cluster, _ := dbhooks.ReadClusterInfo(k.cfg.Dir); in.Replica && cluster.Standby == nil {
		wrong("the server is a standby; adopt its primary instead")
	}
	if in.Major() < oldestMajor {
		wrong("the server runs PostgreSQL %s, but %d or later is required; upgrade it first", in.VersionNumber(), oldestMajor)
	}
	if !files.Same(f.Data, data) {
		wrong("the server's data directory is %s, but the agent would start it with data directory %s; "+
			"set database.config_file to the server's postgresql.conf, or move the data", f.Data, data)
	}
	if why := k.data.CheckWritable(); why != "" {
		wrong("%s", why)
	}
	a.Wrong = append(a.Wrong, controlProblems(data)...)
	if !f.Superuser {
		wrong("the agent's role %s is not a superuser; run ALTER ROLE %[1]s SUPERUSER", session.Identifier(k.dialer.User()))
	}
	if f.Level == "minimal" || f.Senders == 0 {
		wrong("the server cannot have standbys with wal_level = %s and "+
			"max_wal_senders = %d; set wal_level = replica and max_wal_senders = 10, then restart it", f.Level, f.Senders)
	}
	// Test the standbys' address, unless the agent's own connection already uses it.
	if k.cfg.Extra[conf.OptionConnect] != "" {
		if as, err := k.dialer.Dial(ctx, k.cfg.Address); session.IsNotListening(err) {
			wrong("the server is not listening on %s, where standbys will "+
				"connect; set listen_addresses, then restart it", k.cfg.Address)
		} else if err != nil {
			wrong("standbys would not be able to log in at %s: %v", k.cfg.Address, err)
		} else {
			as.Close()
		}
	}
	for _, who := range f.Others {
		wrong("%s also manages this server and could promote or demote it "+
			"without Ferryman's knowledge; stop that program first", who)
	}
	if k.cfg.Extra[conf.OptionConfigFile] == "" && !files.Same(f.Config, filepath.Join(f.Data, "postgresql.conf")) {
		changes("after the next restart, PostgreSQL will no longer read %s unless you "+
			"set database.config_file to that path", f.Config)
	}
	if len(f.Options) > 0 {
		changes("settings given only on the command line will be lost at the "+
			"next restart unless they are added to database.parameters: %s", strings.Join(f.Options, ", "))
	}
	if _, of := conf.ParseStandbyNames(in.Sync); len(of) > 0 && !slices.Contains(of, "*") {
		changes("standbys will use their addresses as application_name and no "+
			"longer match synchronous_standby_names (%s); set database.durability instead", strings.Join(of, ", "))
	}
	if !f.Hints {
		changes("wal_log_hints will be turned on at the next restart; until " +
			"then, a diverged node needs a new base backup instead of pg_rewind")
	}
	if len(f.Altered) > 0 {
		changes("Ferryman will manage these settings, which are now set with ALTER SYSTEM: %s", strings.Join(f.Altered, ", "))
	}
	if len(f.Slots) > 0 {
		changes("existing replication slots are kept (%s); Ferryman creates new slots "+
			"for its standbys, so drop each standby's old slot once that standby is replicating", strings.Join(f.Slots, ", "))
	}
	var replicas []string
	for _, r := range in.Replicas {
		replicas = append(replicas, r.Name)
	}
	if len(replicas) > 0 {
		changes("existing standbys will keep replicating from this server: %s", strings.Join(replicas, ", "))
	}
	changes("adoption will not change these settings: %s", strings.Join(f.Stays, "; "))
	return a, nil
}
