package reserve

import (
	"context"
	"fmt"

	"ferryman/dbhooks/postgres/internal/session"
)

// maxVerifiedSize is the size of the largest table whose rows are compared. A larger table counts
// as a loss as soon as its watched.Mark changes.
const maxVerifiedSize = 64 << 20

// needsVerifying reports whether comparing t's rows could change its verdict. A table that has
// differed is likely to keep changing, so only a thorough comparison reads it again.
func (v verdict) needsVerifying(t watched, thorough bool) bool {
	if v.Result == intact {
		return v.Mark != t.Mark
	}
	return thorough
}

// verifyTables renews the verdicts of one database. The reserve must have applied all changes from
// before the evidence was read.
func (m *Manager) verifyTables(ctx context.Context, primary opener, database string, tables []watched) error {
	return primary.with(ctx, database, func(there *session.Client) error {
		return m.local().with(ctx, database, func(here *session.Client) error {
			for _, t := range tables {
				found, err := verifyTable(ctx, here, there, t)
				if err != nil {
					return fmt.Errorf("cannot compare table %s: %w", t.Name, err)
				}
				m.record.Verdicts[database][t.OID] = verdict{t.Mark, found}
			}
			return nil
		})
	})
}

// verifyTable compares a table's rows. While inserts are arriving the two sides are never equal,
// but an update or a delete leaves the reserve with a row that the primary no longer has.
func verifyTable(ctx context.Context, here, there *session.Client, t watched) (result, error) {
	if t.Size > maxVerifiedSize {
		return unverifiable, nil
	}
	own, err := hashRows(ctx, here, t.OID)
	if err != nil {
		return "", err
	}
	theirs, err := hashRows(ctx, there, t.OID)
	if !isSubset(own, theirs) || !t.Inserts && len(own) != len(theirs) {
		return differs, err
	}
	return intact, err
}

// hashRows returns a hash of each row of a table.
func hashRows(ctx context.Context, c *session.Client, oid uint32) (hashes []int64, err error) {
	var from string
	err = c.Query(ctx, fmt.Sprintf(`select to_json(%[1]d::regclass || case %[1]d::regclass
		when 'pg_largeobject'::regclass then ' t where loid <> %[2]s' else ' t' end)`, oid, baselineObject), &from)
	if err == nil {
		err = c.Query(ctx, `select coalesce(json_agg(hashtextextended(row(t.*)::text collate "C", 0)), '[]') from only `+from, &hashes)
	}
	return hashes, err
}

// isSubset reports whether each value occurs in whole at least as often as in part.
func isSubset(part, whole []int64) bool {
	counts := make(map[int64]int, len(whole))
	for _, value := range whole {
		counts[value]++
	}
	for _, value := range part {
		if counts[value]--; counts[value] < 0 {
			return false
		}
	}
	return true
}
