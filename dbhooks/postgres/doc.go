// Package postgres manages PostgreSQL 13 or later as one primary with streaming standbys.
//
// A position is an LSN. A history is "SYSTEM/TIMELINE/NAME": the system identifier, the timeline
// number and a name. The name is needed because two standbys that are promoted at the same point
// choose the same number. It is derived from the timeline's first record, which contains a
// timestamp, and is stored in the data directory, so that base backups include it.
//
// The engine contract requires several things that PostgreSQL does not do by itself:
//
//   - No writes at start. A former primary waits at a gate until promote or follow starts the
//     server, and an interlock refuses manual starts. Any other data directory starts as a
//     standby. See docs/decisions/0013-postgresql-restart.md.
//   - Only the cluster's timelines. A script around restore_command hides archived history files.
//   - A process without data. Command creates a placeholder database in an empty directory. It
//     waits at the gate and counts as no data until initialise, and a clone replaces it.
//   - Fencing. The fence is a fast shutdown (SIGINT), which is complete once pg_control records
//     the shutdown checkpoint. The engine does not wait for a slow archiver.
//   - The position of a stopped server. The engine reads the WAL from the last checkpoint to the
//     last complete record.
//   - One process per operation. A promotion uses files and signals that reach only the process
//     that it found. Like follow, it needs no SQL session on the local server.
//   - Divergence checks. A standby would stream from any server with the same timeline number, so
//     follow compares the histories first.
//
// The marker, the parameters and the generated configuration are in dbhooks.Config.Dir. The data
// directory is Dir/data, unless Extra's pgdata or the host's postgresql.conf (config_file) names
// another. The host's file is included in the generated one; parameters override it, and the
// replication settings override both.
//
// # Layout
//
// This package dispatches operations and assembles Status and Tend. The work is in internal/, where
// a package imports only those listed before it:
//
//   - Helpers: fsutil, report, option and subprocess.
//   - Formats and rules: wal, control, conf, hba, replslot and pgbackrest.
//   - The local server: postmaster, datadir, binaries, session, monitor, serverconf and
//     private.
//   - Operations: access, archiving, server, repair, replication, backup, standby, preflight,
//     reserve and major.
//
// Each component guards its own state. They share one lock, datadir.Dir.Operations.
package postgres
