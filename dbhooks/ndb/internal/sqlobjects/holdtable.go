package sqlobjects

import (
	"context"
	"database/sql"
	"fmt"

	"ferryman/dbhooks/ndb/internal/sqlrow"
)

// holdTableName is the NDB table through which an SQL node asks the others for a hold. The request
// has the node ID 0, and each node answers with a row of its own. A refusal has the negated token,
// which older agents ignore, and its reason as the name. The table exists only during a
// redistribution.
const (
	holdTableName = "ferryman_trigger_holds"
	holdTable     = "mysql." + holdTableName
)

// HoldRequest asks for a Hold. Its zero value means that there is no request.
type HoldRequest struct {
	Token     int
	Requester int // a node ID
	Name      Name
}

// RequestHold replaces any earlier request.
func RequestHold(ctx context.Context, db *sql.DB, r HoldRequest) error {
	return withSession(ctx, db, func(conn *sql.Conn) error {
		if _, err := conn.ExecContext(ctx, "CREATE TABLE IF NOT EXISTS "+holdTable+` (node_id INT NOT NULL PRIMARY KEY,
			token INT NOT NULL, requester INT NOT NULL, db VARBINARY(256) NOT NULL, name VARBINARY(256) NOT NULL
			) ENGINE=NDBCLUSTER COMMENT='Written by Ferryman while it reorganizes tables'`); err != nil {
			return fmt.Errorf("cannot create table %s: %w", holdTable, err)
		}
		return storeHold(ctx, conn, 0, r)
	})
}

// WithdrawRequest ends the holds.
func WithdrawRequest(ctx context.Context, db *sql.DB) error {
	return ConfirmHold(ctx, db, 0, HoldRequest{})
}

// ConfirmHold records the request that a node serves, which is zero once it has finished.
func ConfirmHold(ctx context.Context, db *sql.DB, nodeID int, r HoldRequest) error {
	return withSession(ctx, db, func(conn *sql.Conn) error { return storeHold(ctx, conn, nodeID, r) })
}

// RefuseHold records what keeps a node from serving a request.
func RefuseHold(ctx context.Context, db *sql.DB, nodeID int, r HoldRequest, obstacle string) error {
	return ConfirmHold(ctx, db, nodeID, HoldRequest{Token: -r.Token, Name: Name{Table: obstacle}})
}

func storeHold(ctx context.Context, conn *sql.Conn, nodeID int, r HoldRequest) error {
	_, err := conn.ExecContext(ctx, "REPLACE INTO "+holdTable+" VALUES (?, ?, ?, ?, ?)",
		nodeID, r.Token, r.Requester, []byte(r.Name.Schema), []byte(r.Name.Table))
	return err
}

// ReadHolds returns the current request, and the answers to the given token by node ID: the
// obstacle, or "" for a confirmation.
func ReadHolds(ctx context.Context, db *sql.DB, token int) (r HoldRequest, answers map[int]string, err error) {
	if found, err := isKnown(ctx, db, "mysql", holdTableName); !found {
		return r, nil, err
	}
	rows, err := sqlrow.Query(ctx, db, "SELECT * FROM "+holdTable)
	answers = map[int]string{}
	for _, row := range rows {
		if id := row.Number("node_id"); id == 0 {
			r = HoldRequest{row.Number("token"), row.Number("requester"), Name{row["db"], row["name"]}}
		} else if row.Number("token") == token {
			answers[id] = ""
		} else if row.Number("token") == -token {
			answers[id] = row["name"]
		}
	}
	return r, answers, err
}

// DropHoldTable removes the table of the requests, if it exists.
func DropHoldTable(ctx context.Context, db *sql.DB) error {
	if found, err := isKnown(ctx, db, "mysql", holdTableName); !found {
		return err
	}
	return withSession(ctx, db, func(conn *sql.Conn) error { return execAll(ctx, conn, "DROP TABLE "+holdTable) })
}
