package sqlobjects

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"regexp"
	"slices"
	"strings"

	"ferryman/dbhooks/ndb/internal/sqlrow"
)

// RestoredDatabase receives the table TableName of a backup, because ndb_restore cannot rename a
// table. Its name begins like that of mysql, so that few wildcard grants cover only one of them.
const RestoredDatabase = "mysql_ferryman_restored"

// In restoredTable, a row with the negative ID of an SQL node records that this node is done.
const restoredTable = RestoredDatabase + "." + TableName

// HasRestored reports whether the server knows the table that a restore has loaded.
func HasRestored(ctx context.Context, db *sql.DB) (bool, error) {
	return isKnown(ctx, db, RestoredDatabase, TableName)
}

// FetchRestored returns the objects that SQL node id is to have after a restore: those of the node
// with its ID, or else of the one that published last. The first of the present nodes also gets the
// events of the nodes that no longer exist.
func FetchRestored(ctx context.Context, db *sql.DB, id int, present []int) (objects Set, err error) {
	rows, err := sqlrow.Query(ctx, db, "SELECT node_id FROM "+restoredTable+" WHERE node_id > 0 ORDER BY node_id <> ?, published DESC", id)
	for i, r := range rows {
		from := r.Number("node_id")
		takesEvents := from == id || id == present[0] && !slices.Contains(present, from)
		if i > 0 && !takesEvents {
			continue
		}
		theirs, err := fetch(ctx, db, restoredTable, from)
		if err != nil {
			return nil, err
		}
		known := objects.byName()
		for _, o := range theirs {
			if _, has := known[o.String()]; !has && (o.Kind == Event && takesEvents || o.Kind == Database || o.Kind != Event && i == 0) {
				objects = append(objects, o)
			}
		}
	}
	return objects, err
}

// Missing returns those of s that own lacks, except for the accounts that belong to one host. It
// includes a database with other defaults, as mysqld creates it for a restored table.
func (s Set) Missing(own Set) Set {
	present := own.byName()
	return slices.DeleteFunc(slices.Clone(s), func(o Object) bool {
		existing, exists := present[o.String()]
		return exists && (o.Kind != Database || bytes.Equal(existing.Create, o.Create)) || o.Administrative
	})
}

var (
	// storingGrant matches the statement that makes NDB distribute an account. Its groups are the
	// privileges before and after NDB_STORED_USER, and the rest.
	storingGrant = regexp.MustCompile(`(?s)^GRANT ([A-Z_,]*)\bNDB_STORED_USER\b,?([A-Z_,]*)( ON \*\.\* .*)`)
	routineGrant = regexp.MustCompile(`^GRANT [A-Z, ]+ ON (PROCEDURE|FUNCTION) `)
)

// withoutStoring returns grants without the privilege NDB_STORED_USER.
func withoutStoring(grants []string) (local []string) {
	for _, grant := range grants {
		if m := storingGrant.FindStringSubmatch(grant); m == nil {
			local = append(local, grant)
		} else if others := strings.TrimSuffix(m[1]+m[2], ","); others != "" {
			local = append(local, "GRANT "+others+m[3])
		}
	}
	return local
}

// staysLocal reports whether a stored account must not be distributed again. Another SQL node
// crashed on receiving a privilege on a routine (mysqld 9.7.4, in mysql_change_db).
func (o Object) staysLocal() bool {
	return o.Stored && slices.ContainsFunc(o.Grants, routineGrant.MatchString)
}

// Recreate creates those of the objects that the server lacks, and gives all of the accounts their
// privileges. It returns why it skipped any. Stored accounts stay local until Store.
func Recreate(ctx context.Context, db *sql.DB, objects Set) (skipped []string, err error) {
	own, err := Read(ctx, db)
	if err != nil {
		return nil, err
	}
	var local Set
	var alterations []task
	present := own.byName()
	for _, o := range objects {
		if _, exists := present[o.String()]; exists && o.Kind == Database {
			_, defaults, _ := bytes.Cut(o.Create, []byte(o.Name))
			o.Create = slices.Concat([]byte("ALTER DATABASE "+o.Name), defaults)
			alterations = append(alterations, task{Object: o})
			continue
		}
		if len(o.Create) == 0 {
			skipped = append(skipped, "the backup lacks the definition of "+o.String())
			continue
		}
		if o.staysLocal() {
			skipped = append(skipped, o.String()+" is local now, because distributing its privileges on routines can crash mysqld")
		}
		o.Stored, o.Grants = false, withoutStoring(o.Grants)
		local = append(local, o)
	}
	return runOrSkip(ctx, db, append(alterations, missing(own, local)...), skipped)
}

// Store has NDB distribute the stored accounts among objects, which Recreate has created. The other
// SQL nodes must have the views on which those have privileges.
func Store(ctx context.Context, db *sql.DB, objects Set) (skipped []string, err error) {
	var tasks []task
	for _, o := range objects {
		if i := slices.IndexFunc(o.Grants, storingGrant.MatchString); i >= 0 {
			tasks = append(tasks, task{Object: o, grant: o.Grants[i]})
		}
	}
	return runOrSkip(ctx, db, tasks, nil)
}

// Unstored returns what Store needs of s. That includes no password hash.
func (s Set) Unstored() (accounts Set) {
	for _, o := range s {
		if i := slices.IndexFunc(o.Grants, storingGrant.MatchString); i >= 0 && len(o.Create) > 0 && !o.staysLocal() {
			accounts = append(accounts, Object{Kind: o.Kind, Name: o.Name, Grants: o.Grants[i : i+1]})
		}
	}
	return accounts
}

func runOrSkip(ctx context.Context, db *sql.DB, tasks []task, skipped []string) ([]string, error) {
	left, err := runAll(ctx, db, tasks)
	for _, t := range left {
		skipped = append(skipped, t.failure().Error())
	}
	return skipped, err
}

// MarkRecreated records that SQL node id has its objects, and returns all nodes that have theirs.
func MarkRecreated(ctx context.Context, db *sql.DB, id int) (done []int, err error) {
	err = withSession(ctx, db, func(conn *sql.Conn) error {
		_, err := conn.ExecContext(ctx, "INSERT IGNORE INTO "+restoredTable+
			" (node_id, since, serial, published, digest, objects) VALUES (?, 0, 0, 0, '', '')", -id)
		rows, queryErr := sqlrow.Query(ctx, conn, "SELECT -node_id AS id FROM "+restoredTable+" WHERE node_id < 0")
		for _, r := range rows {
			done = append(done, r.Number("id"))
		}
		return errors.Join(err, queryErr)
	})
	return done, err
}

// DropRestored removes what a restore has loaded for Recreate.
func DropRestored(ctx context.Context, db *sql.DB) error {
	return withSession(ctx, db, func(conn *sql.Conn) error {
		return execAll(ctx, conn, "DROP DATABASE IF EXISTS "+RestoredDatabase)
	})
}
