// Package sqlrow reads the results and errors of MySQL statements.
package sqlrow

import (
	"context"
	"database/sql"
	"errors"
	"strconv"
	"strings"

	"github.com/go-sql-driver/mysql"
)

// Row maps lower-case column names to values. A NULL is empty.
type Row map[string]string

// Number returns -1 for a column that is missing or holds no integer.
func (r Row) Number(column string) int {
	n, err := strconv.Atoi(r[column])
	if err != nil {
		return -1
	}
	return n
}

// Querier is a *sql.DB or a *sql.Conn.
type Querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

// Query returns all rows of a statement.
func Query(ctx context.Context, db Querier, statement string, args ...any) (all []Row, err error) {
	rows, err := db.QueryContext(ctx, statement, args...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	columns, err := rows.Columns()
	if err != nil {
		return nil, err
	}
	values, targets := make([]sql.NullString, len(columns)), make([]any, len(columns))
	for i := range values {
		targets[i] = &values[i]
	}
	for rows.Next() {
		if err := rows.Scan(targets...); err != nil {
			return nil, err
		}
		r := Row{}
		for i, column := range columns {
			r[strings.ToLower(column)] = values[i].String
		}
		all = append(all, r)
	}
	return all, rows.Err()
}

// ErrorNumber returns the number of an error that the server has sent, and 0 for any other.
func ErrorNumber(err error) int {
	if refusal, ok := errors.AsType[*mysql.MySQLError](err); ok {
		return int(refusal.Number)
	}
	return 0
}
