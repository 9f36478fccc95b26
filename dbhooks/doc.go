// Package dbhooks defines the contract between Ferryman and a database engine.
//
// An [Engine] observes one database server and runs one operation at a time on it, returning when
// the effect is visible. It makes no decisions, and it does not start or stop processes; that is
// the job of the unit (systemd or the built-in supervisor). The planner sees an engine only through
// data: Traits, Instance, and the Result of each operation. The same data, as JSON, form the
// contract for external programs (package exec).
//
// # Terms
//
//   - A position is a point in the replication stream: an LSN in PostgreSQL, a replication offset
//     in Redis.
//   - A history identifies such a stream: a timeline or a replication ID. Positions are comparable
//     only within one history.
//   - An epoch numbers the cluster's primaries. A [Marker] records the newest one on each node.
//   - To fence a server is to make sure that it accepts no more writes.
//
// # Engines with one primary
//
// Package conformance tests the following rules.
//
//   - A server always starts read-only, whatever its previous role; only promote makes it writable.
//     A former primary need not serve reads before promote or follow. The exception is a pause
//     (ClusterInfo.Paused), during which the server starts as the operator left it. Afterwards,
//     promote with a new epoch accepts an instance that was restored or promoted manually.
//   - Status distinguishes a server that is down, one that is hung, and one that is alive but
//     unobservable; see Engine.Status. Any refusal by the server proves that it is alive.
//   - Acknowledged writes are durable by default, and data on disk are not moved away before newer
//     data exist. Otherwise Instance.Unsaved gives the reason, and either configure or the
//     Instance.Work in progress corrects it.
//   - After a start, an instance reports the history and position of its data, never more than it
//     has. It names the history under which the data were written, so that instances remain
//     comparable after all of them crashed. An instance that starts without data is not Initialised
//     and gives a reason; it is cloned, never promoted.
//   - Instance.Work reports progress while the server loads, saves or copies data that something is
//     waiting for.
//   - Instance.Writable means that the server's role allows writes. If writes fail anyway, for
//     example on a full disk, Instance.Refuses gives the reason.
//
// # Operations
//
//   - initialise creates the first, empty database, once per cluster. It fails if data exist, and
//     does not make the server writable.
//   - promote{epoch} makes the instance writable and returns its history and position. It fails
//     with ErrEpoch if the node has seen a newer epoch or if this epoch belongs to another
//     instance, and with ErrFenced if the instance was fenced at this epoch. Every promotion may
//     start a new history. A restarted primary may keep its history only if it has lost nothing
//     that a replica has. A long promotion reports Instance.Work.
//   - fence{epoch} stops the primary of that epoch from accepting writes. Result.Position in
//     Result.History covers every write that was or will ever be acknowledged. The fence survives
//     restarts, until unfence or a promotion with a newer epoch. A fenced instance keeps serving
//     its replicas, unless its fence is a shutdown (see below).
//   - unfence{epoch} lifts the fence. The instance becomes writable only if it was writable when it
//     was fenced and has not restarted since.
//   - follow{from, epoch} makes the instance a replica, demoting it if necessary, and returns when
//     it is streaming and has caught up. It never replaces data. It fails immediately if the
//     instance has no data, or with ErrDiverged if they are not part of the source's history; both
//     call for a clone. It may have to be repeated after a restart.
//   - clone{from} makes the instance a full copy of the source. Data that are part of the source's
//     history are kept. Other data are never deleted: they are moved to the path in
//     Result.SetAside.
//   - verify{history, position, version, parameters} returns when the instance has reached the
//     position and its process actually runs with the version and parameters. Omitted arguments are
//     not checked. It waits for the position until ctx is done; a different version or parameter
//     fails immediately.
//   - configure{parameters} stores the parameters, applies those that can change at run time, and
//     reports whether the others need a restart. It is also called before every start, including
//     the first, and the next process must use the parameters no matter who starts it. Parameters
//     that would prevent a start fail with model.ErrInvalid and leave the stored ones unchanged.
//   - checkpoint is optional. It precedes a planned stop and makes the next start fast, and may
//     block writes for some seconds or until unfence. It fails with ErrOnlyCopy if a stop would
//     lose acknowledged writes; the instance is then left running.
//   - preflight changes nothing. It checks whether the instance can take a version or parameters
//     or, given an epoch, whether it can be promoted, and returns the obstacles in Result.Blockers.
//     Args.Alone means that the primary is lost. Not streaming is then no blocker, but missing
//     data, data that are still loading and a refused epoch are. Result.Position in Result.History
//     then covers every write that the primary acknowledged on this instance's confirmation, and
//     promote keeps those writes.
//
// Every operation is idempotent and applies only to the process that it first connected to. Do
// returns when ctx is done; the operation may still take effect later, which Status will show.
//
// # Fencing by shutdown
//
// For some databases, a shutdown is the only proof that no writes are accepted. Their engines set
// Traits.FenceStops and Traits.TellsDown, and follow these additional rules:
//
//   - fence{epoch} first makes the marker durable. It then requests a shutdown, as the database's
//     own tools would, so that the unit exits successfully and is not restarted. It returns when
//     the process has shut down cleanly and the streaming replicas have received everything,
//     waiting until ctx is done. It kills only sessions that ignore the shutdown, after which the
//     unit may exit with a failure.
//   - A process that has finished writing and is only completing other work, such as archiving,
//     counts as stopped, also for Status. The next start waits for it. As long as a write may still
//     be acknowledged, Status reports either Writable or, as for a hung server, no Version.
//   - fence{epoch} on a stopped server makes the marker durable and returns the history and
//     position from disk, the same ones each time. A read-only server is shut down like any other.
//   - The next start is read-only, as always, and stays fenced as long as the marker says so.
//   - clone and rewind may stop the server to replace its data. The next start uses the new data.
//   - unfence{epoch} on a stopped server clears the fence in the marker and leaves the server down.
//     The server is then started and promoted at the same epoch.
//
// With Traits.TellsDown, a stopped server is described from its files:
//
//   - Status reports Running as false, and Initialised, Fenced, Epoch, History and Position from
//     disk.
//   - preflight with Args.Alone answers as if the server were running. The agent starts it before
//     promoting it.
//   - If the files do not show the position, as can happen after a crash, Status reports no
//     History, preflight returns a blocker, and fence fails after making the marker durable. The
//     position is known again after the next start.
//
// # Engines with roles
//
// An engine such as MySQL NDB Cluster has no primary, and several kinds of service. It lists them
// in Traits.Roles and, in the same order, in Traits.Tiers. The planner assigns node IDs and groups,
// and passes them in ClusterInfo.Topology before each step. These rules apply:
//
//   - Command fails for a service without a node ID. Once Topology.Created is set, an empty member
//     of an existing group must not start unless another member has the data.
//   - A process that is starting is Running, has a Version, and reports its progress as Work, so
//     that services can start together. A member of a group counts as serving in any other state.
//   - Instance.Membership compares the process with the topology and with the parameters of the
//     last configure. The planner reloads or restarts it until nothing differs.
//   - configure receives the parameters of all roles, and needs a restart only if this process
//     does. The first role distributes the configuration.
//   - Instance.Blockers reports cluster-wide conditions such as a missing arbitrator. The agent
//     reads them again just before each stop. See also [Stopper].
//   - A stopped member whose files are unusable is Diverged. clone, without a source, preserves the
//     files, so that the next start copies the data from the group.
//   - add-group and redistribute run on any service that lists them, and resume earlier attempts.
//     While a service that lists redistribute reports Work, or a blocker that is also a warning, no
//     healthy member of a group is stopped.
//   - Before adoption, an existing service reports its Membership.ID, Group and Adoption.
package dbhooks
