package reserve

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"ferryman/dbhooks/postgres/internal/session"
)

// This file copies to the reserve the state that logical replication does not transfer.

// copyValues gives the reserve the primary's sequence values and passwords.
func (m *Manager) copyValues(ctx context.Context, now *evidence) error {
	if m.copied == nil {
		m.copied = map[string][]sequence{}
	}
	for _, d := range m.record.Databases {
		found := now.Databases[d.Name]
		if found == nil || slices.Equal(found.Sequences, m.copied[d.Name]) {
			continue
		}
		delete(m.copied, d.Name)
		err := m.local().with(ctx, d.Name, func(c *session.Client) error { return setSequences(ctx, c, found.Sequences) })
		if err != nil {
			return err
		}
		m.copied[d.Name] = found.Sequences
	}
	passwords, err := json.Marshal(now.Passwords)
	if err != nil {
		return err
	}
	return m.local().with(ctx, anyDatabase, func(c *session.Client) error {
		var statements []string
		if err := c.Query(ctx, "set log_min_error_statement = panic", nil); err != nil {
			return err
		}
		err := c.Query(ctx, `select to_json(array(select format('alter role %I password %L', rolname, nullif(value, ''))
			from json_each_text(`+session.Literal(string(passwords))+`) join pg_authid on rolname = key
			where coalesce(rolpassword, '') <> value))`, &statements)
		if err != nil {
			return err
		}
		return execute(ctx, c, statements)
	})
}

// addedColumn is the comment on a column that addColumns has added.
const addedColumn = `'Added by Ferryman so that the reserve can apply changes'`

// addColumns gives the reserve's tables the columns that were added on the primary, so that their
// rows keep arriving. Text can hold any value. The columns are a schema change, which an undo
// loses, so Promote drops them again.
func (m *Manager) addColumns(ctx context.Context, source opener, databases []string) (added bool, err error) {
	for _, name := range databases {
		var columns json.RawMessage
		err := source.query(ctx, name, `select coalesce(json_agg(json_build_object('rel', c.oid, 'name', attname)), '[]')
			from pg_class c join pg_attribute on attrelid = c.oid
			where `+isPublishable+` and attnum > 0 and not attisdropped and attgenerated = ''`, &columns)
		if err != nil {
			return added, err
		}
		err = m.local().with(ctx, name, func(c *session.Client) error {
			var statements []string
			err := c.Query(ctx, `select to_json(array(select distinct format(
					'alter table %s add column if not exists %I text; comment on column %1$s.%2$I is %L',
					coalesce(pg_partition_root(rel), rel::regclass), name, `+addedColumn+`)
				from json_to_recordset(`+session.Literal(string(columns))+`) n (rel oid, name name)
				join pg_subscription_rel on srrelid = rel
				where not exists (select from pg_attribute where attrelid = rel and attname = name)))`, &statements)
			if err == nil && len(statements) > 0 {
				err = execute(ctx, c, statements)
				added, m.repaired = true, time.Now()
			}
			return err
		})
		if err != nil {
			return added, err
		}
	}
	return added, nil
}

// dropAddedColumns undoes addColumns. Parents come before the children that inherit from them.
func dropAddedColumns(ctx context.Context, c *session.Client) error {
	var statements []string
	err := c.Query(ctx, `select to_json(array(select format('alter table %s drop column if exists %I', attrelid::regclass, attname)
		from pg_description join pg_attribute on (attrelid, attnum) = (objoid, objsubid)
		where classoid = 'pg_class'::regclass and description = `+addedColumn+` order by attinhcount, attrelid))`, &statements)
	if err != nil {
		return err
	}
	return execute(ctx, c, statements)
}
