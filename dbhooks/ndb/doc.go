// Package ndb is the engine for MySQL NDB Cluster and its fork RonDB. It manages one process in one
// of four roles:
//
//   - management (ndb_mgmd) generates config.ini from the topology and the parameters of all roles,
//     and distributes it with "reload config".
//   - data (ndbmtd or ndbd) is observed and stopped through the management protocol.
//   - sql (mysqld) is observed through its Unix socket.
//   - rest (rdrs2, RonDB only) is observed through its health endpoint.
//
// This package only assembles each role's engine from the components in internal, whose names begin
// with mgm, data or sql if they belong to one role. All of them build on local.Service.
//
// Each process runs in the service's data directory, which also holds the engine's files. They let
// the service's unit start the process while the agent is down. See docs/decisions/0019-ndb.md.
package ndb
