package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"ferryman/dbhooks/postgres/internal/conf"
	"ferryman/dbhooks/postgres/internal/control"
	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/postmaster"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/serverconf"
	"ferryman/dbhooks/postgres/internal/session"
)

const asynchronousScopes = `select coalesce(json_agg(scope order by scope), '[]') from (
	select case when setrole <> 0 then
			concat('ROLE ', quote_ident(pg_get_userbyid(setrole)), ' IN DATABASE ' || quote_ident(datname))
		else coalesce('DATABASE ' || quote_ident(datname), 'ROLE ALL') end as scope
	from pg_db_role_setting left join pg_database d on d.oid = setdatabase, unnest(setconfig) setting
	where split_part(setting, '=', 1) = 'synchronous_commit'
		and lower(split_part(setting, '=', 2)) in ` + session.NoWait + `) scopes`

const (
	// obstaclesInterval is well below the time within which the status must notice a lockout.
	obstaclesInterval = 3 * time.Second
	// obstaclesLifetime keeps a finding from outlasting its cause while the search fails or hangs.
	obstaclesLifetime = time.Minute
)

// Inspect updates what Tend would find out about the clients' obstacles, and changes nothing. The
// agent calls it instead of Tend while the cluster is paused.
func (e *Engine) Inspect(ctx context.Context) {
	st, data, err := e.data.Load()
	if err != nil || st.Epoch == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, session.UpkeepTimeout)
	defer cancel()
	p, _ := postmaster.Find(data)
	if c, in, err := e.monitor.Watch(ctx, p); err == nil { // Status reports the error
		defer e.monitor.Release(c)
		e.tendObstacles(ctx, c, in)
	}
}

// tendObstacles finds out what keeps clients from connecting or writing, if that is due.
func (e *Engine) tendObstacles(ctx context.Context, c *session.Client, in session.Info) {
	if time.Since(e.upkeep.counted) < obstaclesInterval {
		return
	}
	if found, err := e.monitor.FindObstacles(ctx, c, in); err == nil { // Status reports a session that fails
		e.upkeep.counted = time.Now()
		e.obstacles.Store(found)
	}
}

// warnings returns the conditions that an operator should fix. The session may be nil.
func (e *Engine) warnings(c *session.Client) []string {
	all := slices.Clone(e.tendWarnings.Load())
	if c == nil { // Instance.Unobservable has the cause
		return all
	}
	if c.Database != session.MainDatabase {
		all = append(all, "database postgres is missing, locked or closed to the agent, which uses "+
			"template1 instead; make database postgres accept the agent's connections again")
	}
	if err := e.dialer.LoginError(); errors.Is(err, session.ErrOldPassword) {
		all = append(all, err.Error())
	} else if err != nil {
		all = append(all, "agents and replicas cannot open new connections: "+session.DescribeFailure(err))
	}
	return all
}

// publishWarnings makes the findings of Tend visible to Status.
func (e *Engine) publishWarnings() {
	all := slices.Concat(e.upkeep.overrides, e.access.Warnings(), e.slots.Warnings(),
		e.archive.Warnings(), e.repair.Warnings(), e.upkeep.tlsWarnings)
	if why := e.data.CheckWritable(); why != "" {
		all = append(all, why)
	}
	if e.cfg.ReadPassword != nil {
		if _, err := e.cfg.ReadPassword(); err != nil {
			all = append(all, fmt.Sprintf("%v; fix database.password_file before the agent or the server restarts", err))
		}
	}
	e.tendWarnings.Store(all)

	keys := keyWarnings{overridden: map[string]string{}, causes: map[string]string{}}
	for _, warning := range e.upkeep.altered {
		keys.overridden[warning] = "database.parameters"
	}
	for _, warning := range e.access.Edited() {
		keys.overridden[warning] = "database.access"
	}
	if e.upkeep.asynchronous != "" {
		keys.causes["database.durability"] = e.upkeep.asynchronous
	}
	if len(e.upkeep.tlsWarnings) > 0 {
		keys.causes["database.tls"] = e.upkeep.tlsWarnings[0]
	}
	e.keyWarnings.Store(keys)
}

// keyWarnings has model.Instance.Overridden and Causes.
type keyWarnings struct{ overridden, causes map[string]string }

// findOverrides returns a warning for each kind of setting that overrides the desired state.
func (e *Engine) findOverrides(
	ctx context.Context, st datadir.State, c *session.Client, in session.Info,
) ([]string, error) {
	parameters, err := e.data.Parameters()
	if err != nil {
		return nil, err
	}
	wanted := map[string]string{}
	for name, value := range parameters {
		wanted[strings.ToLower(name)] = value
	}
	if e.settings.SyncSetting(st).Managed {
		wanted[conf.StandbyNames] = st.Sync.Names
	}
	names := conf.Overridden(e.data.ReadFile(conf.AutoName), wanted)
	all := report.List("ALTER SYSTEM overrides the desired state for %s; "+
		"run ALTER SYSTEM RESET and reload, or change the desired state", names)
	if e.upkeep.altered, e.upkeep.asynchronous = slices.Clone(all), ""; slices.Contains(names, conf.StandbyNames) {
		e.upkeep.asynchronous = all[0]
	}
	if data, err := e.data.Path(); err == nil && st.Primary && !in.Replica && fsutil.HasAny(data, control.StandbySignal) {
		all = append(all, "the primary has standby.signal in its data directory, so a restart will "+
			"start a new timeline and empty unlogged tables; to avoid that, give the "+
			"agent write access to postgresql.conf or its conf.d")
	}
	if in.Replica {
		var command string
		if err := c.Query(ctx, "select to_json(current_setting('restore_command'))", &command); err != nil {
			return nil, err
		}
		if command != "" && command != e.settings.FetchSetting().Value {
			all = append(all, "this standby was started without Ferryman's safeguards around "+
				"restore_command, so replication can stall if the WAL archive hangs or contains another "+
				"server's timeline; run `ferryman restart NODE` for this node")
		}
	} else {
		raised, err := serverconf.RaisedLimits(ctx, c)
		if err != nil {
			return nil, err
		}
		maps.DeleteFunc(raised, func(name string, value int) bool { return !conf.IsBelow(wanted[name], value) })
		all = append(all, report.List("the primary still runs with a higher %s than the desired state sets, "+
			"from when it was a standby; increase database.restartGeneration to restart the primary in place",
			slices.Sorted(maps.Keys(raised)))...)
	}
	if in.Replica || st.Sync.Names == "" {
		return all, nil
	}
	var scopes []string
	var waits bool
	if err := c.Query(ctx, asynchronousScopes, &scopes); err != nil {
		return nil, err
	}
	if in.Sync == "" {
		if err := c.Query(ctx, "select to_json("+session.CommitWaits+")", &waits); err != nil {
			return nil, err
		}
		if !waits {
			all = append(all, "synchronous_commit is off or local for the whole server, which overrides "+
				"database.durability, so a failover can lose committed transactions; run ALTER SYSTEM "+
				"RESET synchronous_commit or remove the setting from postgresql.conf, then reload")
			e.upkeep.asynchronous = all[len(all)-1]
		}
	}
	return append(all, report.List("synchronous_commit overrides database.durability for %s, so a failover "+
		"can lose transactions committed with that setting; run ALTER … RESET synchronous_commit", scopes)...), nil
}

// versionWarnings returns a warning if the server's program was replaced while it was running.
func (e *Engine) versionWarnings(ctx context.Context, in session.Info) []string {
	installed := e.programs.ServerVersion(ctx)
	if installed == "" || installed == in.VersionNumber() {
		return nil
	}
	return []string{fmt.Sprintf("PostgreSQL %s is installed, but the server is still running %s; "+
		"run `ferryman restart NODE` for this node", installed, in.VersionNumber())}
}

// targetWarnings returns a warning if a recovery target would prevent a standby's next start.
func (e *Engine) targetWarnings(in session.Info, data string) []string {
	if in.Target == "" && !fsutil.HasAny(data, datadir.LeftoversName) { // adopted, or started by an earlier release
		e.data.RecordLeftoverTargets(data)
	}
	targets, _ := e.data.RequestedTargets(data) // ConfigProblem reports unreadable files
	if !in.Replica || len(targets) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("a recovery target is configured (%s), so this standby's next start "+
		"will be refused; remove the setting, or run `ferryman pause` before restarting it", targets[0])}
}
