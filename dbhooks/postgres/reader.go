package postgres

import (
	"cmp"
	"context"
	"fmt"

	"ferryman/dbhooks/postgres/internal/session"
	"ferryman/internal/scram"
	"ferryman/model"
)

// A reader gets privileges in one database. The role pg_read_all_data would be simpler, but it
// applies to all databases, and includes the password hashes.

// readerComment, followed by the database's name, is the comment by which a reader is recognized.
const readerComment = "ferryman: reads database "

// grantReading grants reading of all that the current database has, and of all that its owners
// create later. It takes the reader from the setting ferryman.reader.
const grantReading = `do $$ declare reader text := current_setting('ferryman.reader'); one name; schemas oid[]; begin
	execute format('grant connect on database %I to %I', current_database(), reader);
	schemas := array(select oid from pg_namespace where nspname !~ '^(pg_|information_schema$|ferryman_reserve$)');
	for one in select nspname from pg_namespace where oid = any(schemas) loop
		execute format('grant usage on schema %1$I to %2$I; grant select on all tables in schema %1$I to %2$I; '
			'grant select on all sequences in schema %1$I to %2$I', one, reader);
	end loop;
	for one in select rolname from pg_roles r, pg_database d where datname = current_database() and rolname !~ '^pg_'
		and (r.oid = datdba or not rolsuper and pg_has_role(r.oid, datdba, 'member')
			or rolname <> current_user and r.oid in (select nspowner from pg_namespace where oid = any(schemas)
				union select relowner from pg_class where relnamespace = any(schemas))) loop
		execute format('alter default privileges for role %1$I grant usage on schemas to %2$I; '
			'alter default privileges for role %1$I grant select on tables to %2$I; '
			'alter default privileges for role %1$I grant select on sequences to %2$I', one, reader);
	end loop;
end $$`

// findReader refuses a role that was not created as a reader of database, because it may be able
// to write.
func findReader(ctx context.Context, c *session.Client, name, database string) (found application, err error) {
	if found, err = findRole(ctx, c, name); err != nil {
		return found, err
	} else if found.Role && found.Reads != database {
		return found, fmt.Errorf("%w: the role %s exists, and was not created to read the database %s; choose another name",
			model.ErrRefused, name, database)
	}
	var exists bool
	err = c.Query(ctx, "select to_json(exists (select from pg_database where not datistemplate and datname = "+
		session.Literal(database)+"))", &exists)
	if err == nil && !exists {
		err = fmt.Errorf("%w: there is no database %s; `ferryman app create %[2]s` creates it", model.ErrRefused, database)
	}
	return found, err
}

// CheckReader implements engine.Applications.
func (e *Engine) CheckReader(ctx context.Context, primary, name, database string, reset bool) (exists bool, err error) {
	err = e.withMember(ctx, primary, func(c *session.Client) error {
		found, err := findReader(ctx, c, name, database)
		exists = found.Role
		return cmp.Or(err, found.checkLogin(name, reset))
	})
	return exists, err
}

// CreateReader implements engine.Applications. It uses one transaction, so that a role is never
// left without its comment.
func (e *Engine) CreateReader(ctx context.Context, primary, name, database, password string, reset bool) (set bool, err error) {
	verifier, err := scram.New(password)
	if err != nil {
		return false, err
	}
	err = e.withDatabase(ctx, primary, database, func(c *session.Client) error {
		// The database's owner must not be able to plant functions for a superuser's statements.
		if err := c.Query(ctx, "set search_path = pg_catalog, pg_temp", nil); err != nil {
			return err
		}
		found, err := findReader(ctx, c, name, database)
		if err != nil {
			return err
		}
		sql, role := "", session.Identifier(name)
		if set = !found.Role || reset; set {
			sql = found.loginStatement(name, verifier) + "; "
		}
		// The default also stops the writes that every role is granted, such as temporary tables.
		return c.Query(ctx, sql+"comment on role "+role+" is "+session.Literal(readerComment+database)+
			"; alter role "+role+" set default_transaction_read_only = on"+
			"; set local ferryman.reader = "+session.Literal(name)+"; "+grantReading, nil)
	})
	return set, err
}
