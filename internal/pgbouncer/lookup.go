package pgbouncer

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"ferryman/internal/scram"
)

// LookupRole is the role as which PgBouncer looks up passwords, and the name of the only database
// to which the servers admit it. That database contains nothing but the function for the lookup.
const LookupRole = "ferryman_pooler"

const (
	// lookupConnections is how many server connections a pooler uses to look up roles.
	lookupConnections = 2
	// installTimeout allows for the checkpoints of CREATE DATABASE before PostgreSQL 15.
	installTimeout  = 15 * time.Minute
	installInterval = 5 * time.Second
)

// mayLogIn has the checks of a login that the server cannot make, because a client may get a server
// connection that exists already. It excludes a null password, for which PgBouncer would accept
// "md5". The owner of the client's database can set search_path, so every name is qualified.
const (
	mayLogIn = `rolname OPERATOR(pg_catalog.=) $1 AND rolpassword IS NOT NULL
		AND (rolvaliduntil IS NULL OR rolvaliduntil OPERATOR(pg_catalog.>) pg_catalog.now())
		AND rolcanlogin AND NOT rolsuper AND rolconnlimit OPERATOR(pg_catalog.<>) 0`
	mayConnect = `datallowconn AND datconnlimit OPERATOR(pg_catalog.<>) 0
		AND pg_catalog.has_database_privilege(r.oid, d.oid, 'CONNECT')`
)

// superuserQuery is the lookup of a cluster that cannot have LookupRole yet. The agents' role runs
// it in the client's database.
const superuserQuery = `SELECT rolname, rolpassword FROM pg_catalog.pg_authid r, pg_catalog.pg_database d
	WHERE ` + mayLogIn + ` AND datname OPERATOR(pg_catalog.=) pg_catalog.current_database() AND ` + mayConnect

// lookupQuery returns the lookup for the clients of a database. PgBouncer passes only the role, so
// the name is part of the query. It is empty for a database that has no server connection yet,
// where the server's own checks suffice.
func lookupQuery(database string) string {
	return fmt.Sprintf("SELECT * FROM pooler.lookup($1, $$%x$$)", database)
}

// installScript takes the verifier. It also undoes what a session of the role can do to the role.
const installScript = `ALTER ROLE ` + LookupRole + ` LOGIN NOSUPERUSER NOCREATEDB NOCREATEROLE NOINHERIT NOREPLICATION
		NOBYPASSRLS CONNECTION LIMIT -1 VALID UNTIL 'infinity' PASSWORD '%s';
	ALTER ROLE ` + LookupRole + ` RESET ALL;
	ALTER ROLE ` + LookupRole + ` IN DATABASE ` + LookupRole + ` RESET ALL;
	REVOKE TEMPORARY ON DATABASE ` + LookupRole + ` FROM PUBLIC;
	GRANT CONNECT ON DATABASE ` + LookupRole + ` TO ` + LookupRole + `;
	REVOKE ALL ON SCHEMA public FROM PUBLIC;
	CREATE SCHEMA IF NOT EXISTS pooler;
	GRANT USAGE ON SCHEMA pooler TO ` + LookupRole + `;
	CREATE OR REPLACE FUNCTION pooler.lookup(text, text) RETURNS TABLE (name name, password text)
	LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
		SELECT rolname, rolpassword FROM pg_authid r
		WHERE ` + mayLogIn + ` AND rolname <> '` + LookupRole + `' AND ($2 = '' OR EXISTS (SELECT FROM pg_database d
			WHERE datname = convert_from(decode($2, 'hex'), getdatabaseencoding()) AND ` + mayConnect + `))
	$$;
	REVOKE ALL ON FUNCTION pooler.lookup FROM PUBLIC;
	GRANT EXECUTE ON FUNCTION pooler.lookup TO ` + LookupRole

// lookupComment marks the role as Ferryman's.
const lookupComment = "Ferryman''s poolers look up passwords as this role."

const findLookupQuery = `SELECT pg_is_in_recovery() AS standby, r.oid IS NOT NULL AS role, d.oid IS NOT NULL AS database,
	r.oid IS NOT NULL AND shobj_description(r.oid, 'pg_authid') IS DISTINCT FROM '` + lookupComment + `'
		OR d.oid IS NOT NULL AND NOT (SELECT rolsuper FROM pg_roles WHERE oid = datdba) AS foreign
	FROM (SELECT) one LEFT JOIN pg_roles r ON rolname = '` + LookupRole + `' LEFT JOIN pg_database d ON datname = '` + LookupRole + `'`

// lookupPassword derives the password of LookupRole from the agents', so that all hosts know it and
// a rotation changes it.
func (d Directive) lookupPassword() string {
	mac := hmac.New(sha256.New, []byte(d.Password))
	mac.Write([]byte(LookupRole))
	return hex.EncodeToString(mac.Sum(nil))
}

// tryLookup makes a lookup as PgBouncer would, and returns the names of the databases.
func (d Directive) tryLookup(ctx context.Context, password string) (databases []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	conn, err := d.connect(ctx, d.Target, LookupRole, password, LookupRole)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	rows, err := query(ctx, conn, "SELECT FROM pooler.lookup('', '') LIMIT 0; SELECT datname FROM pg_database WHERE datallowconn")
	for _, r := range rows {
		databases = append(databases, r["datname"])
	}
	return databases, err
}

// refusalIn returns the server's error if it shows that the role, its rule, its database or its
// function is missing or wrong, and otherwise nil.
func refusalIn(err error) error {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && slices.ContainsFunc([]string{"28", "3D", "3F", "42"},
		func(class string) bool { return strings.HasPrefix(e.Code, class) }) {
		return e
	}
	return nil
}

// installLookup creates or repairs LookupRole and its database on the primary.
func (d Directive) installLookup(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, installTimeout)
	defer cancel()
	verifier, err := scram.New(d.lookupPassword())
	if err != nil {
		return err
	}
	admin, err := d.connectAsAgent(ctx, d.Target)
	if err != nil {
		return err
	}
	defer admin.Close(ctx)
	// The lock excludes the other poolers. What a failover loses is installed again.
	const prepare = "SET synchronous_commit = local; SET statement_timeout = 0; "
	if _, err := query(ctx, admin, prepare+"SELECT pg_advisory_lock(hashtext('"+LookupRole+"'))"); err != nil {
		return err
	}
	rows, err := query(ctx, admin, findLookupQuery)
	switch {
	case err != nil:
		return err
	case rows[0]["standby"] == "t":
		return errors.New("the server is read-only")
	case rows[0]["foreign"] == "t":
		return errors.New("a role or database with that name is not Ferryman's; rename it")
	case rows[0]["role"] != "t":
		_, err = query(ctx, admin, "CREATE ROLE "+LookupRole+"; COMMENT ON ROLE "+LookupRole+" IS '"+lookupComment+"'")
	}
	if err == nil && rows[0]["database"] != "t" {
		_, err = query(ctx, admin, "CREATE DATABASE "+LookupRole+" TEMPLATE template0")
	}
	if err != nil {
		return err
	}
	conn, err := d.connect(ctx, d.Target, d.Role, d.Password, LookupRole)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return conn.Exec(ctx, prepare+fmt.Sprintf(installScript, verifier)).Close() // query would quote it in an error
}

// lookup is what a keeper knows of LookupRole.
type lookup struct {
	tried, installed time.Time
	target           string // where it was last tried
	// password is the latest one that has worked. During a rotation, the directive's is newer.
	password string
	// fallback reports that PgBouncer uses the agents' role instead.
	fallback bool
	refusal  error
	// running has the beginning of each lookup on the present target. stuck counts those on former
	// ones, which no command can end if that host has died.
	running map[string]time.Time
	stuck   int
}

// trackLookups notes the lookups that are in progress.
func (k *keeper) trackLookups(ctx context.Context, d Directive) error {
	servers, err := k.process.run(ctx, k.dir, "SHOW SERVERS")
	if err != nil {
		return err
	}
	l, earlier, now := &k.lookup, k.lookup.running, time.Now()
	l.running, l.stuck = map[string]time.Time{}, 0
	for _, s := range servers {
		if id := s["ptr"] + s["link"] + s["request_time"]; s["link"] != "" && !d.isForClients(s) {
			began, seen := earlier[id]
			if l.running[id] = cmp.Or(began, now); seen && s.isObsolete() {
				l.running[id], l.stuck = now, l.stuck+1
			}
		}
	}
	return nil
}

// longestWait returns the age of the oldest lookup. From 1.26 on, PgBouncer reports no waiting time
// for the logins that are queued behind it.
func (l *lookup) longestWait() (longest time.Duration) {
	for _, began := range l.running {
		longest = max(longest, time.Since(began))
	}
	return longest
}

// needsLookup reports whether LookupRole should work. Without rules, the pooler admits nobody, and
// Ferryman does not write pg_hba.conf.
func (d Directive) needsLookup() bool { return d.AdmitsLookup && d.Rules != "" }

// tendLookup tries LookupRole when that is due, and installs it if the server refuses it.
func (k *keeper) tendLookup(ctx context.Context) {
	k.mu.Lock()
	d, l, directed := k.directive, k.lookup, time.Since(k.confirmed) < trustTime
	k.mu.Unlock()
	if d == nil || !d.AdmitsLookup || d.Pause != 0 && !l.tried.IsZero() {
		return
	}
	install := func() error {
		err := d.installLookup(ctx)
		k.mu.Lock()
		defer k.mu.Unlock()
		k.lookup.installed = time.Now()
		return err
	}
	if !d.needsLookup() {
		if d.InstallsLookup && directed && l.installed.IsZero() {
			_ = install() // this only saves the first client a wait; an error recurs with the rules
		}
		return
	}
	works := l.refusal == nil && l.password == d.lookupPassword()
	if (works || !d.InstallsLookup) && l.target == d.Target && time.Since(l.tried) < surveyInterval {
		return
	}
	databases, err := d.tryLookup(ctx, d.lookupPassword())
	refusal := refusalIn(err)
	if refusal != nil && d.InstallsLookup && directed {
		if time.Since(l.installed) < installInterval {
			refusal = l.refusal
		} else {
			k.recordLookup(*d, nil, err, refusal) // PgBouncer need not wait for the installation
			failed := install()
			if databases, err = d.tryLookup(ctx, d.lookupPassword()); err != nil && failed != nil {
				refusal = fmt.Errorf("it cannot be created: %w", failed)
			} else {
				refusal = refusalIn(err)
			}
		}
	}
	k.recordLookup(*d, databases, err, refusal)
}

// recordLookup stores a result of tryLookup. An error without a refusal proves nothing.
func (k *keeper) recordLookup(d Directive, databases []string, err, refusal error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	l := &k.lookup
	l.tried, l.target = time.Now(), d.Target
	switch {
	case err == nil:
		l.password, l.fallback, l.refusal = d.lookupPassword(), false, nil
		if k.process == nil { // listing one later renews its server connections
			k.listDatabases(databases)
		}
	case refusal != nil:
		l.refusal, l.fallback = refusal, l.fallback || l.password == "" && d.LookupFallback
	}
}

// isListable reports whether PgBouncer's configuration can have an entry for a user's database.
// Without one, a loss of CONNECT takes effect as the server connections are renewed.
func isListable(database string) bool {
	return isConfigKey(database) && database != "pgbouncer" && database != LookupRole
}

// listDatabases gives databases their own lookupQuery. No entry is removed, because PgBouncer would
// disconnect its clients.
func (k *keeper) listDatabases(names []string) {
	k.databases = append(k.databases, slices.DeleteFunc(names, func(name string) bool { return !isListable(name) })...)
	slices.Sort(k.databases)
	k.databases = slices.Compact(k.databases)
}
