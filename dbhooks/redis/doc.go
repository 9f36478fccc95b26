// Package redis manages Redis (7.0 or newer) and Valkey servers as a database with one primary.
//
// The history is master_replid and the position is master_repl_offset. A write counts as
// acknowledged once WAIT has confirmed it on a replica. That is up to the client, so
// Instance.SyncReplicas is 0.
//
// Redis guarantees less than the dbhooks contract requires, so the engine adds the following:
//
//   - Read-only start. The generated configuration makes every process a replica of an unused
//     address, so no restart can create a second primary. Replicas of a primary that lost its data
//     get NOMASTERLINK instead of an empty dataset.
//   - Epochs. They are kept in a marker next to the data, which is synced before any command is
//     sent and never overwrites a concurrent change.
//   - One process per operation. An operation never reconnects, so it cannot promote a process that
//     was started in the meantime.
//   - Fencing. CLIENT PAUSE WRITE stops writes, key expiry and WAIT traffic at the same instant. An
//     unreachable min-replicas-to-write then rejects writes for the life of the process. The offset
//     is read last, so it covers every acknowledged write. REPLICAOF would be simpler, but
//     disconnects replicas before they have caught up.
//   - No pings between fence and promotion (repl-ping-replica-period). The old primary's last
//     offset is then the new primary's first, and it rejoins by partial resync.
//   - Divergence checks. Redis silently replaces diverged data, so follow compares replication IDs
//     and offsets first, and clone preserves the old data before allowing a full resync.
//   - Persistence. The AOF is enabled on the running server, because a server that starts with
//     appendonly and no AOF comes up empty. No file is moved away before a newer one exists.
//   - Offsets after a crash. A server that loads its AOF gets a new replication ID, which is
//     comparable with no other. About once a second, the engine records which AOF size corresponds
//     to which offset. After a crash, the instance reports the newest offset that its AOF covers,
//     until it is promoted or follows a primary. If the AOF goes on, that is only a lower bound,
//     because the offset also counts PUBLISH and WAIT. Copies are then compared by Instance.Marks.
//   - Fast restarts. A server that loads the RDB snapshot from a clean shutdown keeps its
//     replication ID and needs no full resync. The snapshot is used if the records prove that it is
//     as complete as the AOF. For that, checkpoint disables the AOF before a stop; it is enabled
//     again afterwards. Before its promotion, such a server is made to create its replication
//     backlog, without which its replicas could not continue.
//   - Rejected writes. A replica that lacks a command or module skips those writes, and its offset
//     does not show that. It is reported as damaged until it is cloned.
//   - Lost data. An instance that started without data files is not initialised. It is cloned, and
//     is never promoted or used as a source.
//
// The FAILOVER command is not used, because it promotes before the new epoch has been committed.
//
// A write is on disk within one or two seconds of its acknowledgement (appendfsync everysec), and
// on the replicas that WAIT counted.
//
// # Layout
//
// This package dispatches operations and plans a hand-back. The work is in internal/, where a
// package imports only those listed before it:
//
//   - Formats and rules: option, acl, conf, certs, rdb, binaries and info.
//   - The local server: session, aof, datadir, local, scratch, serverconf and serverlog.
//   - Operations: persistence, drift, replication, role, check, pause, adoption and backup.
//   - Status: monitor.
//
// Each component guards its own state.
package redis
