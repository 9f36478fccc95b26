// Package postgres drives PostgreSQL servers (13 or newer) with streaming replication as a database
// with one primary.
//
// Position is a place in the write-ahead log (LSN). History is the system identifier, the timeline,
// and the name of that timeline: two nodes that are promoted from one place begin timelines of one
// number, and so each is named by the record that it begins with, which has the time in it. The
// names are in a file in the data directory, and a copy has them too.
//
// What the contract asks for beyond what PostgreSQL does by itself:
//
//   - No writes at start. The data of a primary wait at a gate until promote or follow starts the
//     server, and an interlock refuses manual starts. All other data start as a standby. See
//     docs/decisions/0013-postgresql-restart.md.
//   - Only the cluster's timelines. A script around restore_command hides archived history files.
//   - A process without data. PostgreSQL has none, so that Command makes an empty database where
//     there is nothing. It counts as no data until initialise, and a copy takes its place.
//   - The fence is a fast shutdown (SIGINT). The control file says when the last record is
//     written. A process that only hands files to a slow archive after that is waited for by
//     nobody.
//   - An instance that is down tells what it holds: its log is followed from the last checkpoint
//     to the last record that is whole.
//   - One process. A promotion uses files and signals that reach only the process that it found.
//     Like follow, it needs no SQL session on the local server.
//   - Divergence. A server would stream from another whose timeline has the same number. follow
//     compares histories first, and refuses.
//
// The marker, parameters and the generated configuration are in dbhooks.Config's Dir, the data
// directory in Dir/data, Extra's pgdata, or where the host's own postgresql.conf (config_file) has
// it. That file is included; parameters override it, and the replication settings override both.
package postgres
