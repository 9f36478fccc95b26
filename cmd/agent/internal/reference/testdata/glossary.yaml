# Descriptions for docs/reference/codes.md and exec.md. TestReference checks the names against the
# code.
waits:
  backup: A backup, verification or expiry is due but cannot run yet, or a rollout is waiting for a backup.
  backup-unsupported: The desired state has a backups block, but the engine cannot take backups.
  restore: A restore is in progress, or is waiting for something.
  admit: A new node is waiting for the member that it replaces to leave.
  agent-lost: An agent is unreachable, but its database is still replicating. Restart the agent.
  backoff: A step failed and will be retried after a delay.
  bake: The canary is being observed for `rollout.bake`.
  blocked: The database reports that it must not be stopped or copied now, or the primary cannot report what a switchover would lose.
  budget: Stopping another node would exceed `rollout.maxUnavailable`.
  busy: Another step on the node, or another Raft membership change, must finish first.
  cannot-start: A replica keeps exiting. Check its server log.
  catching-up: A replica is catching up.
  colocation: The only arbitrator would share a host with data, so that the loss of that host would stop the database.
  comparing: A restarted primary stays read-only until its position is compared with the replicas.
  complete: The latest rollout has finished or was rolled back.
  dead: A dead node cannot be replaced automatically. Add a node or run `ferryman leave`.
  dns: The cluster's DNS names cannot be updated, or lack a healthy node. Planned switchovers wait; failovers do not.
  durability: The durability or synchronous replica settings cannot be enforced.
  failback: The return to the preferred primary is waiting for its window or a stable cluster.
  failover: A failover must finish first.
  failover-candidate: No replica can be promoted safely. Restore more nodes or accept data loss with `ferryman failover`.
  finalize: All nodes are updated. Run `ferryman rollout continue` to finalize the rollout.
  first-commit: After a bootstrap from backups or the promotion of a standby cluster, clients cannot commit yet.
  failover-postponed: The primary was shut down without a switchover, and its extended lease has not expired.
  flapping: Repeated crashes are delaying a restart, or repeated failovers have suspended automatic failover.
  foreign-data: A node has a database that the cluster did not create. Adopt it or move it away.
  foreign-history: The primary has a timeline or replication ID that the cluster did not start.
  found-down: An existing database is stopped and has not been adopted, so the agent will not start it.
  frozen: The cluster is frozen. Run `ferryman unfreeze` to continue.
  group: Stopping the service could leave its node group without a copy of the data.
  halted: The rollout has halted and needs an operator.
  host-limit: No host is created, because `provisioning.maxHosts` exist. Remove those that are not nodes, or raise it.
  incompatible-host: A new host lacks a library that the data need, or sorts text differently. Install the library, abort the rollout, or [move to the new sort order](../postgresql/minor-upgrades.md).
  provisioner: The provisioner has failed to create or remove a host, or a new host has not joined. Ferryman keeps trying.
  template: The rollout is replacing hosts that have another template.
  host-kept: A host may have the only copy of some writes. Recover them if you need them, then run `ferryman hosts release`.
  hosts: More hosts are needed, a provisioning request is pending, or the api-server cannot list hosts.
  hosts-halted: A turn has failed, so no other host gets one. Fix the cause, then run `ferryman hosts continue`.
  hosts-not-enabled: A pass is waiting for hosts whose root has installed no update program.
  idle: There is nothing to do.
  installing: A new node is not running its database yet.
  keys: A key rotation is waiting for a member.
  lease: A failover is waiting for the old lease to expire, or the primary's lease is suspended or not enforced yet.
  leave: A node cannot leave safely yet, or a rollout is waiting for it to leave.
  maintenance: A node is in maintenance.
  major-approval: A major upgrade is rehearsed. Read `ferryman rollout status`, then run `ferryman rollout continue` or `ferryman rollout abort`.
  major-undo: The undo of a major upgrade is waiting for the reserve or the primary, or is blocking writes.
  major-upgrade: A major upgrade is converting the data, or is waiting for a node, for statistics or for the previous upgrade.
  min-healthy: A node has not yet been healthy for `rollout.minHealthy`.
  missing-service: No host offers a service that a role needs. Add a host that lists the role.
  no-answer: A database was started but is not responding.
  pooler: The poolers are pausing their clients before the primary is interrupted.
  pooler-restart: An outdated pooler is restarted once all other poolers take clients.
  pooler-transaction: An open transaction in a pooler is postponing the interruption of the primary.
  no-candidate: The primary has failed and no replica can be promoted safely.
  no-cluster: The cluster has not been bootstrapped.
  no-configuration: The leader has not loaded the Raft configuration yet.
  no-document: No desired state has been accepted, or it does not say what to run.
  no-nodes: The rollout has no nodes to update.
  no-primary: The action needs a reachable, writable primary.
  no-room: There is no disk space for a second copy, and the old data cannot be overwritten yet.
  no-service: An agent is not reporting one of its services.
  node-request: The rollout is waiting for a `ferryman restart` or `ferryman reinit`.
  not-streaming: A replica has stopped streaming from the primary.
  observing: A new leader is collecting the status of every node.
  old-format: The cluster state is from a release before 0.7.0, and too few voters have been upgraded.
  only-service: The only running service of a role cannot be replaced. Raise the count of the role first.
  other-process: A database process that the agent did not start is running.
  passage: A node update is in progress.
  paused: The rollout is paused by `ferryman rollout pause` or the desired state.
  preflight: A node failed the checks that precede a rollout.
  primary-behind: The primary restarted with less data than it had written and is kept read-only.
  primary-down: A switchover is waiting for the primary's database to start, or it keeps failing and failover is manual.
  primary-empty: The primary has no data. Restore its data directory.
  primary-first: A parameter must change on the primary first, so the primary is restarted in place.
  primary-isolated: No replica can reach the primary's database, and no automatic failover is possible.
  primary-lost: The primary's node is unreachable.
  promotion-cancelled: A promotion with `acceptDataLoss` was cancelled, because the source answered or it took too long.
  put-back: An agent upgrade failed and was rolled back on a node.
  quorum: The action would endanger the Raft quorum.
  redistribution: A redistribution of the data has failed. Rebuild the table, fix the cause, then run `ferryman restart`.
  refused: The cluster state does not allow a planned change now.
  refuses-writes: The primary rejects writes, for example because its disk is full.
  reinit: A `ferryman reinit` is pending or in progress.
  repair-exhausted: A replica will not be re-cloned again. Fix the cause and run `ferryman reinit`.
  replace: The service of a lost or leaving host cannot be given to another host yet.
  reserve: A node stays on the old major version until `ferryman rollout release-reserve` or `ferryman rollout undo`.
  restart: A `ferryman restart NODE` is pending or in progress.
  schedule: A scheduled switchover is due but cannot begin yet.
  shrink: The cluster has too many nodes, but none can be removed now.
  shutdown: The whole cluster is about to stop or is starting, or something is waiting for that.
  shutdown-refused: The cluster is not being stopped, because that would lose data or a database could not start again.
  source: The desired state cannot be fetched. The accepted one stays active.
  standby-demoted: The cluster was demoted. The message has the position at which to promote the other cluster.
  standby-demotion: The cluster is being demoted to a standby, or is waiting to be.
  standby-promotion: The promotion of a standby cluster is waiting; the message says for what.
  standby-seeding: A node of a standby cluster is waiting for its copy of the source's database.
  step: A step is running.
  step-refused: An agent refused a step.
  stopped: The desired state has stopped the cluster.
  stray-primary: A node other than the primary accepts writes and is being fenced.
  supersede: A newer generation was accepted and will begin after the current node update.
  superseded: After `ferryman resume --authoritative` or a restore, a node will be re-cloned once the primary accepts writes. If it is the primary, repeat the restore.
  survey: A failover is collecting the positions of the replicas, or waiting for a restarted node that may have later writes.
  swap: A dead node cannot be removed yet, for example because its replacement is catching up.
  switchover: A switchover must finish first.
  switchover-candidate: No replica is ready to become the primary in a switchover.
  tier: A service is waiting for an earlier tier.
  topology: Services cannot be placed, added or removed yet, or do not all run the current configuration.
  transfer: The Raft leader cannot leave until it has transferred leadership.
  turn: A host is waiting for its turn or is using it, or something is waiting for that turn to end.
  turn-consent: A turn would cause an outage. Run `ferryman hosts continue --accept-outage NODE` to accept it.
  turn-overdue: A host has not returned in the time allowed. Repair it, or run `ferryman hosts cancel NODE`.
  two-voters: Automatic failover needs three voters. Add a node or a witness.
  unheard: A node has not reported the state of its database yet, so none is created.
  unknown-hosts: The API server lists hosts that are not known as members. They are never destroyed automatically.
  unmanaged: Management is paused. Run `ferryman resume` to continue.
  unobservable: The agent cannot query the primary, which is alive and is left running.
  unprotected-writes: Commits are confirmed by fewer replicas than configured, so a failover could lose data.
  unreachable: The action needs a node that is unreachable.
  unsaved: Recently acknowledged writes might not survive a power failure.
  unverified-source: A new standby cluster cannot verify its source. Set `standby.sourceCA`, or `standby.allowUnverified`.
  versions: An update would add a third version that no preflight has checked, or a version cannot read the primary's data.
  vote: A departing voter is waiting for a new node to become a voter.
  window: The current time is outside `rollout.windows`.
  working: The primary is loading or recovering its data.
  writes-wait: Commits are blocked because too few synchronous replicas are available.
  zone: A node in another zone is already unavailable.

writes:
  restore: A restore has fenced the primary, and the restored database is not accepting writes yet.
  group-down: No member of a node group is up.
  commits-stalled: Commits are making no progress, as when NDB has not yet detected the failure of a data node.
  no-new-sessions: Existing sessions can write, but new ones cannot start, because all connections are in use, a system catalog is locked, a preloaded library is missing or a firewall drops them.
  slow-commits: Commits keep waiting a second or more for synchronous replicas, as over a congested link.
  no-server: No service that clients connect to accepts writes.
  read-only-default: "The primary is healthy, but a setting or limit rejects writes: `default_transaction_read_only`, transaction ID wraparound, or `maxmemory` or `min-replicas-to-write` in Redis."
  failover: A failover is in progress.
  lease-expired: The primary is unreachable and its lease has expired.
  major-upgrade: The primary is stopped for a major upgrade, or for undoing one.
  may-reject: The primary's disk is nearly full, so writes fail as soon as they need more space.
  no-primary: The cluster has no primary yet.
  not-responding: The primary is running, but is not responding or cannot read its files.
  primary-down: The primary's database is down.
  read-only: The primary is read-only.
  rejected: The primary rejects writes with an error.
  standby: The cluster is a standby of another one.
  starting: The primary is loading or recovering its data.
  stopped: The desired state has stopped the cluster.
  stopping: Ferryman is stopping the primary's database for planned work, such as a restart in place.
  switchover: A switchover is in progress.
  sync-replicas: Too few synchronous replicas are streaming or confirming commits, or the agent of a required one is unreachable.
  unobservable: The agent cannot query the primary. Availability is unknown.
  unreachable: The primary's agent is unreachable. Availability is unknown.

events:
  archive: The archive of the backup repository has a gap.
  backup: A backup was taken or verified, or old backups were removed.
  restore: A restore started, reached its target, was committed or finished.
  cluster: The cluster was bootstrapped or recovered, or its state format was upgraded.
  data: Data were lost (marked MISSING), preserved before a re-clone, or declared authoritative.
  database: A database was initialized, adopted or restarted.
  document: A desired state was accepted, rejected or signed again.
  failover: A failover began, fenced the primary, chose a replica or was cancelled.
  hold: A rollout pause or freeze expired, or a pause interrupted a switchover or failover.
  hook: A hook failed.
  pooler: An open transaction in a pooler postponed planned work.
  hosts: A pass over the hosts began or ended, or the work on hosts was halted.
  lease: The primary's lease was granted, enforced, changed or removed.
  major: A major upgrade was rehearsed, committed, finished or undone, or its reserve changed.
  member: A node joined, left, changed maintenance state or was revoked, or keys were rotated.
  node: A node became unreachable, or responds again.
  passage: A node update began, finished or was abandoned.
  preflight: A node failed the checks that precede a rollout.
  primary: A primary was chosen, began accepting writes or changed its replication state.
  quarantine: A release was quarantined.
  reinit: A `ferryman reinit` finished or failed.
  request: An operator made a request.
  restart: A `ferryman restart NODE` finished or failed.
  rollout: A rollout began, changed status or finished.
  schedule: A switchover was scheduled, or a scheduled one was skipped.
  shutdown: The whole cluster was stopped or started.
  standby: A standby cluster began to follow its source, or the cluster was demoted or promoted.
  step: A step failed or was cancelled.
  switchover: A switchover began, finished or was aborted.
  writes: A write outage began or ended.
  topology: Services were placed, added, removed or replaced.
  turn: A host was granted its turn, or the turn ended.

operations:
  checkpoint: Flush data so that the next shutdown or promotion is fast.
  clone: Take a full copy of `from`, preserving the old data.
  configure: Apply `parameters`.
  drain: Direct clients away from this instance.
  fence: Stop accepting writes and return the final position.
  follow: Replicate from `from` in `epoch`.
  initialise: Create the first, empty database of the cluster.
  preflight: Report whether the change in the arguments is possible, without making it.
  promote: Start accepting writes in `epoch`.
  rewind: Discard changes that diverge from the history of `from`.
  sync: Apply the synchronous replication settings in `sync`.
  undrain: Undo `drain`.
  unfence: Undo `fence`.
  upkeep: Run the task in `upkeep` if it is still needed, and describe what was done in `notes`.
  verify: Check that the instance has reached `position` in `history`. If `engine` is set, check that it is healthy and runs `version`.
  add-group: Built-in engines with roles only. Make the services of `group` a node group.
  redistribute: Built-in engines with roles only. Spread the data over all node groups.

traits:
  fenceStops: Fencing stops the server, which next starts read-only. Otherwise a fenced server keeps running and serving its replicas.
  majorUpgrades: Built-in engines only. A higher major version is reached by converting the data.
  wantsCA: Built-in engines only. A new database gets certificates from Ferryman unless the desired state declines them.
  maxDownPerGroup: Maximum number of services of one `group` that may be down; 0 leaves only the rollout's limit.
  ops: Supported operations.
  primaries: 1 for a single primary; 0 if all instances accept writes or the database elects its own.
  stopSignal: Signal for a fast, clean shutdown, such as SIGINT. Defaults to SIGTERM.
  tellsDown: A stopped instance still reports `history` and `position`, and supports `preflight` with `alone`.
  tiers: Kinds of service, in rollout order.
  roles: Built-in engines only. The roles whose services Ferryman places on hosts.

status:
  archive: On a primary that archives its log to the backup repository, how far it has come.
  secondArchive: The same for the second repository, also on the nodes of a standby cluster.
  adoption: For a database not yet adopted, lists of problems to fix first (`wrong`) and of what adoption will change (`changes`).
  advice: What works but does not suit production, each with a remedy after a semicolon. Only `ferryman review` shows it.
  before: Last `history` and `position` before the current history. Set by the agent.
  blockers: Reasons why the instance must not be stopped now.
  checkedNeeds: Only for the built-in PostgreSQL engine.
  lacks: What the data need and this host does not have, such as a library, in the same words on every host. No planned switchover goes to a host that lacks more than the primary's.
  unsurveyed: The engine has yet to find out what the host `lacks`. No other host is replaced meanwhile.
  cannotClone: Why a clone of this service would fail; `reinit` is refused before it stops the service.
  detail: Optional monitoring data; see `Detail` in [instance_monitoring.go](../../model/instance_monitoring.go).
  differs: Behaviour that would change if the primary role moved to or from this instance.
  earlier: The last few values of `before`, newest first. Set by the agent.
  diskFailed: The disk hangs or rejects writes, so a failover does not wait for a restart.
  damaged: Why a part of the data is missing, with the remedy. No restart, backup or clone of the service is planned. A replica also sets `incompatible`.
  hostChanged: The cause of `incompatible` is a change to this host since the replica last reached the primary.
  incompatible: Why this replica would misread the primary's data. It gets no reads, and is promoted only by name.
  diverged: The instance has changes that are not in the primary's history.
  drained: The instance is drained.
  epoch: Latest epoch passed to `promote` or `follow`.
  fenced: The instance is fenced.
  following: Address of the primary that the instance is configured to replicate from.
  fork: Position at which `history` branched from its parent, or 0 if unknown. Used when a pause ends, and after a promotion whose outcome was lost.
  group: Group of instances with the same data, such as an NDB node group. Its last running member is never stopped.
  healthy: The instance is healthy.
  history: Timeline or replication ID. Positions are comparable only within one history.
  initialised: The data directory contains a database.
  lag: Replication lag as known to the instance.
  crashed: When the server last began a crash recovery of its own, without having exited. A later time causes an event.
  lastError: Last fatal line in the log of a server that is down or cannot replicate.
  pid: Process ID of the server, if known.
  causes: Maps a key or block of the desired state to the one of `warnings` that explains it if that key is not in effect.
  overridden: Maps each of `warnings` that says that a key of the desired state is not in effect to that key, such as `database.parameters`.
  position: Replication position, such as an LSN or offset.
  reason: Why the instance is unhealthy.
  atLimit: "`readOnly` is due to a limit, not to a setting. The dashboard then shows it as critical."
  readOnly: Why a setting makes a writable primary reject ordinary writes. Causes no repair.
  recoveryTarget: The point to which an operator is recovering the data by hand. A plain `resume` is refused.
  unapplied: Replay is paused or delayed, and a promotion would apply changes that queries do not show yet.
  slots: The logical replication slots of a PostgreSQL primary, or a replica's copies. Other engines omit it.
  unreplicated: What only this primary has, so that a switchover would lose it and a clean restart would not.
  unproven: How far the data of a restarted instance probably extend beyond `position`, the last one that it can prove.
  marks: Built-in engines only. How far the log of a restarted instance extends beyond positions that it had recorded.
  upkeep: Destructive maintenance tasks that the instance needs; each runs as an `upkeep` step.
  refuses: Why writes fail, or would fail after a promotion, for example a full disk.
  saturated: Why the server refuses new clients while it serves existing ones. Causes no repair.
  mayAccept: Writes can still succeed although `refuses` is set, until they need more space.
  commitsStalled: Commits have made no progress for several seconds. It is only reported, and causes no repair.
  commitDelay: How long commits keep waiting for synchronous replicas, if that is a second or more. It causes no repair.
  replicas: Addresses of the replicas that stream from this instance.
  reserve: Built-in engines only. On the reserve of a major upgrade, its lag and what an undo would lose.
  role: Either `primary` or `replica`.
  running: The server is running.
  room: The free space for a second copy of the data, in bytes, as `beside`.
  setAside: Preserved data directories, each with `path`, `bytes` and the timestamp `since`.
  stalledFor: With `commitsStalled`, how long ago commits last made progress, if that is known.
  fits: Built-in engines only. The parameters that suit this host, before a database with roles is created.
  startedWithTLS: Built-in engines only. Whether the address of a server without data serves TLS, if only a restart changes that.
  streaming: The replica is connected and has finished its initial synchronization.
  syncOf: Addresses of the instances that may act as synchronous replicas.
  syncOwner: Set to `cluster` on a primary that accepts the default durability, or `server` if it has synchronous settings of its own. Omit it after a `sync` without `default`.
  syncReplicas: Number of replicas that must confirm a write; 0 for asynchronous replication.
  tls: When the server's certificate expires (`ends`; absent without TLS), its host names separated by spaces (`names`), and whether a replica does not verify its source (`unverified`).
  unobservable: Why a live server cannot be queried. Also set `running`; the server is left running.
  unsaved: Why recently acknowledged writes might not survive a power failure.
  volatile: What the running server has and a restart would lose, each with its remedy. Planned restarts wait while it is set.
  version: Database version.
  warnings: Conditions for an operator to fix. They do not make the instance unhealthy.
  work: Progress of a long task, with the description `what` and the sizes `done` and `total`. The agent waits while `done` grows.
  writable: The instance is allowed to accept writes.
  membership: Built-in engines with roles only. The node ID, and whether the current configuration is in effect.

command:
  dir: Working directory.
  env: Complete environment, as KEY=value.
  exec: Path and arguments of the database server. Required.

arguments:
  backup: Used only by the agent, for backup and restore steps.
  alone: For `preflight`, the primary has failed, so the instance need not be streaming.
  engine: Engine name of the target release.
  epoch: Epoch of the primary. Refuse an epoch older than the latest one seen.
  copy: Never sent to exec engines.
  standby: Reserved for standby clusters, which exec engines do not support.
  force: For `clone`, preserve and replace the local data even if they look usable. For the `preflight` of a switchover, the primary rejects writes.
  from: Address of the instance to replicate or clone from.
  history: History to which `position` refers.
  keep: Used only by the agent.
  kill: For `fence`, the process is to be killed because it may not respond.
  lost: Used only by the agent.
  major: Built-in engines only, for the steps of a major upgrade.
  packages: Used only by the agent.
  parameters: Database settings.
  position: Replication position to reach.
  release: Entry of `releases` in the desired state.
  remove: Used only by the agent.
  restartGeneration: Target restart generation.
  sync: Number of synchronous `replicas`, and the addresses eligible for that role (`of`). With `default`, the server's own setting takes precedence.
  to: Used only by the agent.
  total: Used only by the agent.
  upkeep: For `upkeep`, one of the tasks that `status` reported.
  version: Target version.
  group: For `add-group`, the node group.
  roles: Used only in host requests.
  topology: Built-in engines with roles only. The generation of the topology that the step applies.

result:
  backup: Used only by the agent, for backup and restore steps.
  blockers: For `preflight`, reasons why the change is not possible.
  history: History to which `position` refers.
  lowerBound: The data may extend beyond `position`, as with `unproven` in a status.
  major: Built-in engines only. What a step of a major upgrade has found.
  noReturn: The old version cannot replicate from the new one or read its data, so there is no rollback after the switchover.
  position: Replication position after the operation.
  noRoom: Set by the agent if a copy has failed for lack of disk space.
  interrupted: Set by the agent if it exited during the operation.
  notes: Side effects that an operator should know of, in the past tense. Each becomes an event.
  primaryFirst: The parameters must be applied to the primary before the replicas.
  restartNeeded: The parameters take effect only after a restart.
  installed: Set only by the agent, for a dry run that asks for the version of a package.
  liveSource: Only for standby clusters, which `exec` engines do not support.
  slots: The logical replication slots that PostgreSQL had at a `fence`, or kept in a `promote`. Other engines omit it.
  unreplicated: For the `preflight` of a dry run on the primary, what a switchover would lose now.
  setAside: Directory to which the replaced data were moved.
