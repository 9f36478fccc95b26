package sqlobjects

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"ferryman/dbhooks/ndb/internal/sqlrow"
)

// TableName is the NDB table in which each SQL node publishes its objects. It is in the database
// mysql, so that it is as well protected as mysql.user.
const TableName = "ferryman_sql_objects"

// OwnTables lists the tables that the agents keep in the database mysql.
var OwnTables = []string{TableName, holdTableName}

const table = "mysql." + TableName

// ErrNoTable means that no SQL node has created the table.
var ErrNoTable = errors.New("table " + table + " does not exist")

// Entry describes the Set that an SQL node has published.
type Entry struct {
	NodeID int
	// Since distinguishes the node from earlier nodes with the same ID; see model.Placement.
	Since uint64
	// Serial increases each time that the node publishes, and At is when it last did.
	Serial uint64
	At     time.Time
	// Digest changes with the Set.
	Digest string
}

// CreateTable creates the table unless it exists.
func CreateTable(ctx context.Context, db *sql.DB) error {
	return withSession(ctx, db, func(conn *sql.Conn) error {
		_, err := conn.ExecContext(ctx, "CREATE TABLE IF NOT EXISTS "+table+` (
			node_id INT NOT NULL PRIMARY KEY, since BIGINT UNSIGNED NOT NULL, serial BIGINT UNSIGNED NOT NULL,
			published BIGINT NOT NULL, digest VARBINARY(64) NOT NULL, objects LONGBLOB NOT NULL
			) ENGINE=NDBCLUSTER COMMENT='Written by Ferryman, for new SQL nodes'`)
		if err != nil {
			return fmt.Errorf("cannot create table %s: %w", table, err)
		}
		return nil
	})
}

// List returns the entries of all SQL nodes, those of the oldest nodes first.
func List(ctx context.Context, db *sql.DB) (all []Entry, err error) {
	// A query of a missing table would make the server list all of NDB's tables.
	if found, err := isKnown(ctx, db, "mysql", TableName); err != nil {
		return nil, err
	} else if !found {
		return nil, ErrNoTable
	}
	rows, err := sqlrow.Query(ctx, db, "SELECT node_id, since, serial, published, digest FROM "+table+
		" ORDER BY since, node_id")
	for _, r := range rows {
		all = append(all, Entry{
			NodeID: r.Number("node_id"), Since: uint64(r.Number("since")), Serial: uint64(r.Number("serial")),
			At: time.Unix(int64(r.Number("published")), 0).UTC(), Digest: r["digest"],
		})
	}
	return all, err
}

// isKnown reports whether the server's own dictionary has an NDB table.
func isKnown(ctx context.Context, db *sql.DB, schema, name string) (found bool, err error) {
	err = db.QueryRowContext(ctx, "SELECT COUNT(*) FROM information_schema.tables "+
		"WHERE table_schema = ? AND table_name = ? AND engine = 'ndbcluster'", schema, name).Scan(&found)
	return found, err
}

// Publish stores a node's objects, and marks them as current if they have not changed.
func Publish(ctx context.Context, db *sql.DB, nodeID int, since uint64, objects Set) error {
	text, err := json.Marshal(objects)
	if err != nil {
		return err
	}
	digest, now := fmt.Sprintf("%x", sha256.Sum256(text)), time.Now().Unix()
	return withSession(ctx, db, func(conn *sql.Conn) error {
		result, err := conn.ExecContext(ctx, "UPDATE "+table+" SET serial = serial + 1, published = ? "+
			"WHERE node_id = ? AND since = ? AND digest = ?", now, nodeID, since, digest)
		if err != nil {
			return err
		}
		if n, err := result.RowsAffected(); err != nil || n > 0 {
			return err
		}
		var packed bytes.Buffer
		w := gzip.NewWriter(&packed)
		if _, err := w.Write(text); err != nil {
			return err
		}
		if err := w.Close(); err != nil {
			return err
		}
		_, err = conn.ExecContext(ctx, "INSERT INTO "+table+" (node_id, since, serial, published, digest, objects) "+
			"VALUES (?, ?, 1, ?, ?, ?) AS new ON DUPLICATE KEY UPDATE since = new.since, serial = "+table+".serial + 1, "+
			"published = new.published, digest = new.digest, objects = new.objects",
			nodeID, since, now, digest, packed.Bytes())
		return err
	})
}

// Fetch returns the objects that a node has published.
func Fetch(ctx context.Context, db *sql.DB, nodeID int) (Set, error) {
	return fetch(ctx, db, table, nodeID)
}

func fetch(ctx context.Context, db *sql.DB, table string, nodeID int) (objects Set, err error) {
	var packed []byte
	var r *gzip.Reader
	err = db.QueryRowContext(ctx, "SELECT objects FROM "+table+" WHERE node_id = ?", nodeID).Scan(&packed)
	if err == nil {
		r, err = gzip.NewReader(bytes.NewReader(packed))
	}
	if err == nil {
		err = json.NewDecoder(r).Decode(&objects)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the objects of SQL node %d from %s: %w", nodeID, table, err)
	}
	return objects, nil
}

// MarkRebuilt makes a node's entry look like that of an earlier node with its ID. The other nodes
// then publish at once, as they do for a replacement.
func MarkRebuilt(ctx context.Context, db *sql.DB, nodeID int) error {
	return withSession(ctx, db, func(conn *sql.Conn) error {
		_, err := conn.ExecContext(ctx, "UPDATE "+table+" SET since = 0 WHERE node_id = ?", nodeID)
		return err
	})
}

func Remove(ctx context.Context, db *sql.DB, e Entry) error {
	return withSession(ctx, db, func(conn *sql.Conn) error {
		_, err := conn.ExecContext(ctx, "DELETE FROM "+table+" WHERE node_id = ? AND since = ?", e.NodeID, e.Since)
		return err
	})
}
