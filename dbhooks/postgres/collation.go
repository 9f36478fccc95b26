package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"ferryman/dbhooks/postgres/internal/datadir"
	"ferryman/dbhooks/postgres/internal/fsutil"
	"ferryman/dbhooks/postgres/internal/report"
	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/model"
)

// This file finds out whether a standby's host sorts text as the primary's does. If it does
// not, index lookups on the standby miss rows, and after a promotion unique indexes admit
// duplicates.
//
// It compares the libraries of the two servers. The versions in the catalogs do not help: they stay
// as they are when all hosts are upgraded, and before PostgreSQL 15 a database has none. The result
// is saved on the standby's disk, because it is needed when the primary is gone.

const recordName = "ferryman-collations.json"

// libraries are the keys of versions and Users.
var libraries = []string{"libc", "ICU"}

// versions has the version of each library that a server uses. An empty version is unknown.
type versions map[string]string

// collationUsers lists, for each library, the databases that depend on it.
type collationUsers map[string][]string

// usedCollationLibraries is an SQL expression for the JSON array of the libraries by which the
// indexes and partitions of the current database are sorted.
const usedCollationLibraries = `(select json_agg(distinct case provider when 'i' then 'ICU' else 'libc' end) from (
	select case collprovider when 'd' then coalesce(to_json(d) ->> 'datlocprovider', 'c')
			else collprovider::text end provider,
		case collprovider when 'd' then datcollate::text else collcollate::text end locale
	from pg_collation c, pg_database d where datname = current_database() and c.oid in (
		select unnest(indcollation) from pg_index union select unnest(partcollation) from pg_partitioned_table)) used
	where provider = 'i' or provider = 'c' and locale !~* '^(C|POSIX)($|[.])')`

// queryVersions returns the versions that the server of c uses, and whether it is a standby.
func queryVersions(ctx context.Context, c *session.Client, major int) (versions, bool, error) {
	libc := `(select pg_collation_actual_version(oid) from pg_collation
		where collprovider = 'c' and collversion is not null limit 1)`
	if major >= 15 { // a locale that was installed after initdb is not in pg_collation
		libc += `, (select max(pg_database_collation_actual_version(oid)) from pg_database where datlocprovider = 'c')`
	}
	var reply struct {
		Versions versions `json:"versions"`
		Standby  bool     `json:"standby"`
	}
	err := c.Query(ctx, `select json_build_object('standby', pg_is_in_recovery(), 'versions', json_build_object(
		'libc', coalesce(`+libc+`),
		'ICU', (select pg_collation_actual_version(oid) from pg_collation where collname = 'und-x-icu' limit 1)))`, &reply)
	if err != nil {
		return nil, false, fmt.Errorf("cannot get the collation versions of %s: %w", c.Addr, err)
	}
	return reply.Versions, reply.Standby, nil
}

// record is what a node remembers of the libraries.
type record struct {
	// Primary and Compared are the primary's versions and this server's at the last comparison.
	Primary  versions `json:"primary,omitempty"`
	Compared versions `json:"compared,omitempty"`
	// Major is the server's major version at that time. Another one may use other libraries.
	Major int `json:"major,omitempty"`
	// Own are the versions with which this server last ran.
	Own   versions       `json:"own,omitempty"`
	Users collationUsers `json:"users,omitempty"`
}

func (r record) differs(library string) bool {
	own, primary := r.Own[library], r.Primary[library]
	return own != "" && primary != "" && own != primary
}

// collationWatcher keeps the record of one server.
type collationWatcher struct {
	dir    string
	dialer *session.Dialer

	running  atomic.Pointer[process]
	compared string // identifies the connection for which Tend last made the comparison
}

// process is one start of the server. It keeps its libraries until it exits.
type process struct {
	started  string
	major    int
	versions versions
}

// newCollationWatcher returns a watcher that keeps its record in dir.
func newCollationWatcher(dir string, dialer *session.Dialer) *collationWatcher {
	return &collationWatcher{dir: dir, dialer: dialer}
}

// load returns the saved record, with the versions of the last process that this watcher has seen.
func (w *collationWatcher) load() record {
	r := fsutil.LoadRecord[record](w.dir, recordName)
	if p := w.running.Load(); p != nil {
		if r.Own = p.versions; r.Major != p.major {
			r.Primary = nil
		}
	}
	return r
}

// Observe notes the versions of the local server, unless it has done so since the server started.
func (w *collationWatcher) Observe(ctx context.Context, c *session.Client, in session.Info) error {
	if p := w.running.Load(); p != nil && p.started == in.Started {
		return nil
	}
	own, _, err := queryVersions(ctx, c, in.Major())
	if err == nil {
		w.running.Store(&process{in.Started, in.Major(), own})
	}
	return err
}

// Tend updates the record after a restart of the server and after each new connection to the
// primary, which a restart of the primary causes. c is a session on the local server.
func (w *collationWatcher) Tend(ctx context.Context, st datadir.State, c *session.Client, in session.Info) error {
	connection := fmt.Sprint(in.Started, in.Replica)
	streaming := in.StreamsFrom(st.From)
	if streaming {
		connection += fmt.Sprint(" ", in.Receiver.PID)
	}
	if connection == w.compared {
		return nil
	}
	own, _, err := queryVersions(ctx, c, in.Major())
	if err != nil {
		return err
	}
	w.running.Store(&process{in.Started, in.Major(), own})
	var primary versions
	if streaming {
		primary, err = w.queryPrimary(ctx, st.From, in.Major())
	} else if !in.Replica {
		primary = own
	}
	r := w.load()
	if primary != nil {
		r.Primary, r.Compared, r.Major = primary, own, in.Major()
	}
	err = errors.Join(err, fsutil.SaveRecord(w.dir, recordName, r))
	if err == nil && (primary != nil || !streaming) {
		w.compared = connection
	}
	return err
}

// queryPrimary returns the versions of the server at address, or nil if it is a standby. In a
// failover, the candidate may be catching up from the very standby whose library differs.
func (w *collationWatcher) queryPrimary(ctx context.Context, address string, major int) (versions, error) {
	ctx, cancel := context.WithTimeout(ctx, session.LookupTimeout)
	defer cancel()
	c, err := w.dialer.LoginAnyDatabase(ctx, address, w.dialer.User())
	if err != nil {
		return nil, err
	}
	defer c.Close()
	found, standby, err := queryVersions(ctx, c, major)
	if standby {
		return nil, nil
	}
	return found, err
}

// Differs reports whether any library differs from the primary's, even one that nothing uses yet.
func (w *collationWatcher) Differs() bool {
	r := w.load()
	return slices.ContainsFunc(libraries, r.differs)
}

// SetUsers records the result of a survey of the databases. An incomplete survey removes nothing.
// Like Tend, it must not be called concurrently.
func (w *collationWatcher) SetUsers(found collationUsers, complete bool) error {
	r := w.load()
	for library, databases := range r.Users {
		if !complete && len(found[library]) == 0 {
			found[library] = databases
		}
	}
	r.Users = found
	return fsutil.SaveRecord(w.dir, recordName, r)
}

// Describe reports in out if a database depends on a library that differs from the primary's.
func (w *collationWatcher) Describe(out *model.Instance) {
	r := w.load()
	var causes []string
	changed := true
	for _, library := range libraries {
		for _, users := range report.List("indexes in database %s depend on it", r.Users[library]) {
			if r.differs(library) {
				causes = append(causes, fmt.Sprintf("its %s collation version is %s instead of the primary's %s, and %s",
					library, r.Own[library], r.Primary[library], users))
				changed = changed && r.Own[library] != r.Compared[library]
			}
		}
	}
	out.Incompatible, out.HostChanged = strings.Join(causes, "; "), changed && len(causes) > 0
}
