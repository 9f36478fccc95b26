package ndbinfo

import (
	"regexp"
	"slices"
	"strings"

	"ferryman/dbhooks/ndb/internal/sqlobjects"
)

// object is an entry of NDB's dictionary.
type object struct{ kind, Database, Name string }

func (o object) String() string { return o.Database + "." + o.Name }

// SystemTables are the tables in database mysql that SQL nodes create and ndb_restore leaves alone.
var SystemTables = []string{
	"ndb_apply_status", "ndb_index_stat_head", "ndb_index_stat_sample", "ndb_schema", "ndb_schema_result",
	"ndb_sql_metadata",
}

// Dictionary is the list of a cluster's objects.
type Dictionary []object

// dictionaryLine matches the output of ndb_show_tables --parsable. That does not escape names, so
// the rest of a line is optional: a table must be noticed even if its name cannot be read.
var dictionaryLine = regexp.MustCompile(`(?m)^\d+\t'(\w+)'\t'[^']*'\t'[^']*'\t'(?:(.*)'\t'(?:def)?'\t'(.*)'$)?`)

func ParseDictionary(text string) (d Dictionary) {
	for _, m := range dictionaryLine.FindAllStringSubmatch(text, -1) {
		d = append(d, object{m[1], m[2], m[3]})
	}
	return d
}

var userTableID = regexp.MustCompile(`(?m)^(\d+)\t'UserTable'\t`)

// UserTableIDs returns the IDs of the tables in the output of ndb_show_tables --parsable.
func UserTableIDs(text string) (ids []string) {
	for _, m := range userTableID.FindAllStringSubmatch(text, -1) {
		ids = append(ids, m[1])
	}
	return ids
}

func (d Dictionary) Has(kind string) bool {
	return slices.ContainsFunc(d, func(o object) bool { return o.kind == kind })
}

// DiskDataFiles returns the names of the undo and data files.
func (d Dictionary) DiskDataFiles() (names []string) {
	for _, o := range d {
		if o.kind == "Datafile" || o.kind == "Undofile" {
			names = append(names, o.Name)
		}
	}
	slices.Sort(names)
	return names
}

// UserTables omits the tables that hold BLOB values, which are dropped with their owners.
func (d Dictionary) UserTables() []object {
	return slices.DeleteFunc(slices.Clone(d), func(o object) bool {
		return o.kind != "UserTable" || strings.HasPrefix(o.Name, "NDB$BLOB_") || o == restoredObjects ||
			o.Database == "mysql" && (slices.Contains(SystemTables, o.Name) || slices.Contains(sqlobjects.OwnTables, o.Name))
	})
}

var restoredObjects = object{"UserTable", sqlobjects.RestoredDatabase, sqlobjects.TableName}

// RestoredObjects returns the table in which a restore has left the SQL nodes' definitions, if any.
func (d Dictionary) RestoredObjects() Dictionary {
	return slices.DeleteFunc(slices.Clone(d), func(o object) bool { return o != restoredObjects })
}

// MissingSystemTable returns a table that the SQL nodes have yet to create, or "".
func (d Dictionary) MissingSystemTable() string {
	for _, name := range SystemTables {
		if !slices.Contains(d, object{"UserTable", "mysql", name}) {
			return "mysql." + name
		}
	}
	return ""
}
