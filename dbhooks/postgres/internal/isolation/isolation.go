// Package isolation keeps a restored copy from acting on its source, or on other systems.
//
// It changes the catalogs directly, because commands such as DROP USER MAPPING would run the users'
// event triggers, and the functions of extensions that a private server has not loaded.
package isolation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"ferryman/dbhooks/postgres/internal/private"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/model"
)

// prepare skips the triggers of extensions' tables. Only a prepared transaction can have a lock.
const prepare = "set session_replication_role = replica; set lock_timeout = '1min'; "

// An enabled subscription would consume its source's slot, and DROP SUBSCRIPTION would drop it. The
// argument says whether the connection strings stay.
const detachSubscriptions = `with changed as (update pg_subscription set subenabled = false, subslotname = null,
		subconninfo = case when %t or subconninfo is null then subconninfo else '' end returning subname)
	select coalesce(json_agg(subname order by subname), '[]') from changed`

// Some wrappers need no user mapping, and have their secrets in the server's options.
const disableForeignServers = `delete from pg_user_mapping;
	delete from pg_depend where classid = 'pg_user_mapping'::regclass;
	delete from pg_shdepend where classid = 'pg_user_mapping'::regclass
		and dbid = (select oid from pg_database where datname = current_database());
	update pg_foreign_data_wrapper set fdwhandler = 0 where oid in (select srvfdw from pg_foreign_server);
	update pg_foreign_server set srvoptions = (select array_agg(o) from unnest(srvoptions) o
		where split_part(o, '=', 1) !~* 'pass|secret|token|key');
	select coalesce(json_agg(srvname order by srvname), '[]') from pg_foreign_server`

const forgetStatistics = `with gone as (delete from pg_statistic where starelid in
		('pg_user_mapping'::regclass, 'pg_foreign_server'::regclass, 'pg_subscription'::regclass) returning 1)
	select to_json(exists(select from gone))`

// findTables returns the extensions' tables, by the extension's name and theirs. A user's table
// with the same name could run code as the superuser.
const findTables = `select coalesce(json_object_agg(extname || '.' || relname, c.oid::regclass::text), '{}')
	from pg_extension e join pg_depend on refclassid = 'pg_extension'::regclass and refobjid = e.oid and deptype = 'e'
	join pg_class c on classid = 'pg_class'::regclass and c.oid = objid and relkind = 'r'`

// switches are the changes to extensions' tables. One without an outlet is always made.
var switches = []struct {
	table, key, change string
	outlet             model.Outlet
	done               string
}{
	{"pg_cron.job", "jobid", "active = false where active", model.OutletSchedulers, "deactivated the jobs of pg_cron"},
	{"timescaledb.bgw_job", "id", "scheduled = false where scheduled", model.OutletSchedulers, "unscheduled the jobs of TimescaleDB"},
	{"pgagent.pga_job", "jobid", "jobenabled = false where jobenabled", model.OutletSchedulers, "disabled the jobs of pgAgent"},
	{"pglogical.subscription", "sub_name", "sub_enabled = false where sub_enabled", "", "disabled the subscriptions of pglogical"},
	{"pglogical.node_interface", "if_name", "if_dsn = ''", model.OutletSubscriptions, "removed the connection strings of pglogical"},
}

// copyOf is one run of Apply.
type copyOf struct {
	server *private.Server
	keep   []model.Outlet
	note   func(format string, args ...any)
}

// Apply disables all outlets of the server's databases but keep, and notes what it has changed.
// first is a database that admits connections.
func Apply(ctx context.Context, server *private.Server, first string, keep []model.Outlet, note func(string, ...any)) error {
	if err := (copyOf{server, keep, note}).isolate(ctx, first); err != nil {
		return fmt.Errorf("cannot isolate the restored database from other systems: %w", err)
	}
	return nil
}

func (c copyOf) keeps(o model.Outlet) bool { return slices.Contains(c.keep, o) }

func (c copyOf) isolate(ctx context.Context, first string) error {
	client, err := c.server.Connect(ctx, first)
	if err != nil {
		return err
	}
	defer client.Close()
	var subscriptions []string
	if err := client.Query(ctx, prepare+fmt.Sprintf(detachSubscriptions, c.keeps(model.OutletSubscriptions)), &subscriptions); err != nil {
		return err
	}
	if len(subscriptions) > 0 {
		c.note("disabled the subscriptions of the copy (%s), because the source cluster uses their replication slots; "+
			"to resume one, set its CONNECTION and slot_name, and enable it with ALTER SUBSCRIPTION", strings.Join(subscriptions, ", "))
		if err := erase(ctx, client, "pg_subscription"); err != nil {
			return err
		}
	}
	var databases []struct {
		Name string
		Open bool
	}
	if err := client.Query(ctx, `select json_agg(json_build_object('name', datname, 'open', datallowconn))
		from pg_database where datname <> 'template0' and datconnlimit <> -2`, &databases); err != nil {
		return err
	}
	for _, db := range databases {
		admit := func(admits bool) error {
			return client.Query(ctx, fmt.Sprintf("update pg_database set datallowconn = %t where datname = %s and datallowconn <> %[1]t",
				admits, session.Literal(db.Name)), nil)
		}
		if err := admit(true); err != nil {
			return err
		}
		entered, err := c.isolateDatabase(ctx, db.Name)
		if err = errors.Join(err, admit(db.Open && entered)); err != nil {
			return fmt.Errorf("database %s: %w", db.Name, err)
		}
	}
	return nil
}

func (c copyOf) isolateDatabase(ctx context.Context, name string) (entered bool, _ error) {
	client, err := c.server.Connect(ctx, name)
	if session.ServerError(err) != nil { // for example, this host lacks its locale
		c.note("database %s admits no connections, because it cannot be isolated from other systems: %v", name, err)
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer client.Close()
	var tables map[string]string
	if err := client.Query(ctx, prepare+findTables, &tables); err != nil {
		return true, err
	}
	for _, s := range switches {
		var changed string
		if table := tables[s.table]; table == "" || c.keeps(s.outlet) {
			continue
		} else if err := client.Query(ctx, "with changed as (update "+table+" set "+s.change+" returning "+s.key+" k) "+
			"select to_json(coalesce(string_agg(k::text, ', ' order by k), '')) from changed", &changed); err != nil {
			return true, err
		} else if changed != "" {
			c.note("%s in database %s of the copy, where %s in (%s)", s.done, name, s.key, changed)
		}
	}
	var servers []string
	if !c.keeps(model.OutletForeignServers) {
		if err := client.Query(ctx, disableForeignServers, &servers); err != nil {
			return true, err
		}
	}
	if len(servers) > 0 {
		c.note("disabled the foreign servers in database %s of the copy (%s), and removed their user mappings; "+
			"ALTER FOREIGN DATA WRAPPER … HANDLER enables them", name, strings.Join(servers, ", "))
		if err := erase(ctx, client, "pg_user_mapping, pg_foreign_server"); err != nil {
			return true, err
		}
	}
	var sampled bool
	if err := client.Query(ctx, forgetStatistics, &sampled); err != nil || !sampled {
		return true, err
	}
	return true, erase(ctx, client, "pg_statistic")
}

// erase removes old rows from the files of catalogs, where a superuser could read them.
func erase(ctx context.Context, client *session.Client, catalogs string) error {
	return client.Query(ctx, "vacuum (full, skip_locked) "+catalogs, nil)
}
