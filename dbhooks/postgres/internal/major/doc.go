// Package major converts a node's data to a higher major version of PostgreSQL.
//
// The primary runs pg_upgrade --link. A replica that has stopped at the same checkpoint has the
// same table files, so it receives only the files that pg_upgrade wrote, and links its own tables
// by the same names. Until the cluster commits, the old data are untouched. datadir.Upgrade records
// each stage, so that an interrupted operation can be finished or reverted.
package major
