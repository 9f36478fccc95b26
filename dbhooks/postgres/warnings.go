package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// overridesEvery is how often the server is checked for settings that defeat the desired state.
const overridesEvery = 10 * time.Second

// commitWaits is an SQL condition: the server-wide synchronous_commit waits for standbys. The value
// in the agent's session may come from its role or database instead.
const commitWaits = `(case when current_setting('synchronous_commit') not in ('off', 'local') then true
	when (select source from pg_settings where name = 'synchronous_commit')
		not in ('global', 'database', 'user', 'database user') then false
	else not exists (select from pg_file_settings
		where lower(name) = 'synchronous_commit' and applied and lower(setting) in ` + noWait + `) end)`

// noWait lists the values of synchronous_commit that do not wait for standbys.
const noWait = `('off', 'local', 'false', 'no', '0')`

const asynchronousScopes = `select coalesce(json_agg(scope order by scope), '[]') from (
	select case when setrole <> 0 then
			concat('ROLE ', quote_ident(pg_get_userbyid(setrole)), ' IN DATABASE ' || quote_ident(datname))
		else coalesce('DATABASE ' || quote_ident(datname), 'ROLE ALL') end as scope
	from pg_db_role_setting left join pg_database d on d.oid = setdatabase, unnest(setconfig) setting
	where split_part(setting, '=', 1) = 'synchronous_commit'
		and lower(split_part(setting, '=', 2)) in ` + noWait + `) scopes`

// readOnlyByDefault is an SQL condition: default_transaction_read_only is on for the whole server.
// The agent's own session overrides the setting.
const readOnlyByDefault = `(coalesce(
	(select split_part(setting, '=', 2) from pg_db_role_setting, unnest(setconfig) setting
		where setrole = 0 and setdatabase = 0 and setting ~ '^default_transaction_read_only='),
	(select setting from pg_file_settings
		where lower(name) = 'default_transaction_read_only' and applied order by seqno desc limit 1),
	'off') ~* '^(on|t|y|1)')`

const (
	readOnlyCause   = "default_transaction_read_only is on"
	readOnlyWarning = readOnlyCause + " in the server's configuration, " +
		"so clients must override it to write; reset it and reload unless that is intended"
)

// connectionsExhausted is an SQL condition: only roles with reserved slots can still connect.
const connectionsExhausted = `((select count(*) from pg_stat_get_activity(null) where backend_type = 'client backend')
	>= current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
		- coalesce(current_setting('reserved_connections', true)::int, 0))`

// connectionWarnings returns a warning while the server refuses new clients.
func connectionWarnings(ctx context.Context, c *client) []string {
	var exhausted bool
	if err := c.ask(ctx, "select to_json("+connectionsExhausted+")", &exhausted); err != nil || !exhausted {
		return nil // Status reports a session that fails
	}
	return []string{"new clients cannot connect, because all connection slots that are not reserved " +
		"are in use; end idle sessions, or raise max_connections"}
}

// warnings returns the conditions that an operator should fix. The session may be nil.
func (e *Engine) warnings(c *client) []string {
	m := &e.monitor
	m.mu.Lock()
	defer m.mu.Unlock()
	all := slices.Clone(m.warnings)
	if c == nil { // Instance.Unobservable has the cause
		return all
	}
	if c.database != mainDatabase {
		all = append(all, "database postgres is missing, locked or closed to the agent, which uses "+
			"template1 instead; make database postgres accept the agent's connections again")
	}
	if errors.Is(m.loginErr, errOldPassword) {
		all = append(all, m.loginErr.Error())
	} else if m.loginErr != nil {
		all = append(all, "agents and replicas cannot open new connections: "+describeFailure(m.loginErr))
	}
	return all
}

// publishWarnings makes the findings of Tend visible to Status.
func (e *Engine) publishWarnings() {
	all := slices.Concat(e.upkeep.ofOverrides, e.upkeep.ofAccess, e.upkeep.ofStranded,
		e.archiveWarnings(), e.cloneWarnings())
	if why := e.checkDir(); why != "" {
		all = append(all, why)
	}
	if e.cfg.ReadPassword != nil {
		if _, err := e.cfg.ReadPassword(); err != nil {
			all = append(all, fmt.Sprintf("%v; fix database.password_file before the agent or the server restarts", err))
		}
	}
	e.monitor.mu.Lock()
	defer e.monitor.mu.Unlock()
	e.monitor.warnings = all
}

// findOverrides returns a warning for each kind of setting that defeats the desired state.
func (e *Engine) findOverrides(ctx context.Context, st state, c *client, in info) ([]string, error) {
	parameters, err := e.parameters()
	if err != nil {
		return nil, err
	}
	wanted := map[string]string{}
	for name, value := range parameters {
		wanted[strings.ToLower(name)] = value
	}
	if st.Sync.By {
		wanted[standbyNames] = st.Sync.Names
	}
	all := finding("ALTER SYSTEM overrides the desired state for %s; "+
		"run ALTER SYSTEM RESET and reload, or change the desired state",
		overridden(e.dataFile(autoName), wanted))
	if data, err := e.pgdata(); err == nil && st.Primary && !in.Replica && hasAny(data, signalName) {
		all = append(all, "the primary has standby.signal in its data directory, so a restart will "+
			"start a new timeline and empty unlogged tables; to avoid that, give the "+
			"agent write access to postgresql.conf or its conf.d")
	}
	if in.Replica {
		var command string
		if err := c.ask(ctx, "select to_json(current_setting('restore_command'))", &command); err != nil {
			return nil, err
		}
		if command != "" && command != e.fetchSetting().value {
			all = append(all, "this standby was started without Ferryman's safeguards around "+
				"restore_command, so replication can stall if the WAL archive hangs or contains another "+
				"server's timeline; run `ferryman restart NODE` for this node")
		}
	} else {
		var readOnly bool
		if err := c.ask(ctx, "select to_json("+readOnlyByDefault+")", &readOnly); err != nil {
			return nil, err
		}
		if readOnly {
			all = append(all, readOnlyWarning)
		}
		raised, err := c.raisedLimits(ctx)
		if err != nil {
			return nil, err
		}
		maps.DeleteFunc(raised, func(name string, value int) bool { return !below(wanted[name], value) })
		all = append(all, finding("the primary still runs with a higher %s than the desired state sets, "+
			"from when it was a standby; increase database.restartGeneration to restart the primary in place",
			slices.Sorted(maps.Keys(raised)))...)
	}
	if in.Replica || st.Sync.Names == "" {
		return all, nil
	}
	var scopes []string
	var waits bool
	if err := c.ask(ctx, asynchronousScopes, &scopes); err != nil {
		return nil, err
	}
	if in.Sync == "" {
		if err := c.ask(ctx, "select to_json("+commitWaits+")", &waits); err != nil {
			return nil, err
		}
		if !waits {
			all = append(all, "synchronous_commit is off or local for the whole server, which overrides "+
				"database.durability, so a failover can lose committed transactions; run ALTER SYSTEM "+
				"RESET synchronous_commit or remove the setting from postgresql.conf, then reload")
		}
	}
	return append(all, finding("synchronous_commit overrides database.durability for %s, so a failover "+
		"can lose transactions committed with that setting; run ALTER … RESET synchronous_commit", scopes)...), nil
}

// overridden returns the names of the wanted settings to which config gives another value.
func overridden(config string, wanted map[string]string) []string {
	differs := map[string]bool{}
	for line := range strings.Lines(config) {
		s := parseSetting(line)
		delete(differs, s.name) // the last line counts
		if value, ok := wanted[s.name]; ok && value != s.value {
			differs[s.name] = true
		}
	}
	return slices.Sorted(maps.Keys(differs))
}
