package reserve

import (
	"fmt"
	"slices"
	"strings"

	"ferryman/dbhooks/postgres/internal/replslot"
	"ferryman/dbhooks/postgres/internal/report"
)

// verdict is the result of comparing a table's rows. It is valid until watched.Mark changes.
type verdict struct {
	Mark   string `json:"mark"`
	Result result `json:"result,omitempty"`
}

type result string

const (
	intact       result = ""
	differs      result = "differs"
	unverifiable result = "unverifiable"
)

// maxLosses keeps a report small enough for the cluster's state.
const maxLosses = 12

// bounded shortens the list to at most maxLosses entries.
func bounded(losses []string) []string {
	if len(losses) <= maxLosses {
		return losses
	}
	return append(slices.Clip(losses[:maxLosses-1]), fmt.Sprintf("%d more kinds of changes", len(losses)-maxLosses+1))
}

// inDatabase formats a list of one database's objects, like report.List.
func inDatabase(what, database string, objects []string) (clauses []string) {
	for _, list := range report.List("%s", objects) {
		clauses = append(clauses, fmt.Sprintf("%s in database %s (%s)", what, database, list))
	}
	return clauses
}

// findLosses returns the changes that the reserve lacks, judging by now. baseline may be nil.
func (r *record) findLosses(baseline, now *evidence) (losses []string) {
	if r.Diverged != "" {
		losses = append(losses, r.Diverged)
	}
	for _, d := range r.Databases {
		switch s := now.slotOf(d.Name); {
		case now.Databases[d.Name] == nil:
			losses = append(losses, fmt.Sprintf("any changes in database %s, which was dropped, renamed or closed", d.Name))
		case !d.isFollowed():
		case s == nil:
			losses = append(losses, fmt.Sprintf("all further changes in database %s, because the primary does not have "+
				"replication slot %s (it was dropped, or had not reached that node before its promotion)",
				d.Name, replslot.ReserveName(d.Name)))
		case s.Lost:
			losses = append(losses, fmt.Sprintf("all further changes in database %s, because the reserve fell too far "+
				"behind and PostgreSQL invalidated replication slot %s", d.Name, s.Name))
		}
	}
	if baseline == nil {
		losses = append(losses, "any changes to schemas and roles, because the primary has no record of their state at the upgrade")
	} else {
		losses = append(losses, report.List("changes to roles, databases or tablespaces (%s)",
			baseline.Shared.differences(now.Shared))...)
	}
	for _, d := range r.Databases {
		found := now.Databases[d.Name]
		if found == nil {
			continue
		}
		if baseline != nil && baseline.Databases[d.Name] != nil {
			losses = append(losses, inDatabase("schema changes and the data that they wrote", d.Name,
				baseline.Databases[d.Name].Objects.differences(found.Objects))...)
		}
		losses = append(losses, r.tableLosses(d.Name, found)...)
	}
	var slots, prepared []string
	for _, t := range now.Prepared {
		if t.Old {
			prepared = append(prepared, t.Name)
		}
	}
	losses = append(losses, report.List("prepared transactions (%s)", prepared)...)
	for _, s := range now.Slots {
		if !replslot.IsReserveName(s.Name) && !s.Lost {
			slots = append(slots, s.Name)
		}
	}
	return append(losses, report.List("logical replication slots, whose consumers would have to start again (%s)", slots)...)
}

// tableLosses returns the rows that the reserve lacks in one database. A table that is new has no
// verdict, and counts as a schema change.
func (r *record) tableLosses(database string, now *contents) []string {
	var updated, changed, unknown []string
	for _, t := range now.Watched {
		name := t.Name
		if strings.HasPrefix(name, "pg_catalog.") {
			name = "large objects"
		}
		switch v, known := r.Verdicts[database][t.OID]; {
		case !known, v == verdict{t.Mark, intact}:
		case v.Result == differs && t.Inserts:
			updated = append(updated, name)
		case v.Result == differs:
			changed = append(changed, name)
		default:
			unknown = append(unknown, name)
		}
	}
	return slices.Concat(
		inDatabase("updates and deletes in tables without a usable key", database, updated),
		inDatabase("changes to data that are not replicated", database, slices.Compact(changed)),
		inDatabase("possibly changes that are not replicated and could not be ruled out", database, slices.Compact(unknown)),
		inDatabase("the rows of unlogged tables", database, now.Unlogged))
}
