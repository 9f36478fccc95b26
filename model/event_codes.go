package model

// EventCode identifies what an event reports. Codes keep their meaning across releases.
type EventCode string

// The event codes. The reference manual is generated from their comments.
const (
	// The cluster was created.
	EventClusterCreated EventCode = "cluster-created"
	// `ferryman recover` rebuilt the cluster from one node.
	EventClusterRecovered EventCode = "cluster-recovered"
	// The state format was raised; older agents can no longer join.
	EventFormatRaised EventCode = "format-raised"
	// A node joined the cluster.
	EventMemberJoined EventCode = "member-joined"
	// A node returned from maintenance.
	EventMemberActive EventCode = "member-active"
	// A node entered maintenance.
	EventMemberMaintenance EventCode = "member-maintenance"
	// A node has not responded to the Raft leader for 10 seconds, outside planned maintenance.
	EventNodeUnreachable EventCode = "node-unreachable"
	// A node that was reported unreachable responds again.
	EventNodeReachable EventCode = "node-reachable"
	// A node is being removed.
	EventMemberLeaving EventCode = "member-leaving"
	// A node was removed.
	EventMemberLeft EventCode = "member-left"
	// A host may have the only copy of some writes, and is kept until `ferryman hosts release`.
	EventHostKept EventCode = "host-kept"
	// An open transaction in a pooler has postponed a switchover or another planned interruption.
	EventPoolerPostponed EventCode = "pooler-postponed"
	// A node's keys were revoked.
	EventMemberRevoked EventCode = "member-revoked"
	// A join token was used.
	EventTokenUsed EventCode = "token-used"
	// All members have rotated their keys.
	EventKeysRotated EventCode = "keys-rotated"
	// A new desired state was accepted.
	EventDesiredAccepted EventCode = "desired-accepted"
	// The current desired state has new signatures.
	EventDesiredSigned EventCode = "desired-signed"
	// A desired state was rejected.
	EventDesiredRejected EventCode = "desired-rejected"
	// The database was created on the bootstrap node.
	EventDatabaseInitialised EventCode = "database-initialised"
	// An existing database was adopted.
	EventDatabaseAdopted EventCode = "database-adopted"
	// Services were placed, added, removed or moved to another host.
	EventTopologyChanged EventCode = "topology-changed"
	// A database that was down was started.
	EventDatabaseStarted EventCode = "database-started"
	// A process of a database died, and the server ended all sessions and recovered by itself.
	EventDatabaseCrashed EventCode = "database-crashed"
	// An engine changed a database as part of a step, for example by dropping a replication slot.
	EventDatabaseChanged EventCode = "database-changed"
	// A node had writes that the primary lacks or may lack.
	EventDataLoss EventCode = "data-loss"
	// The consumer of a logical replication slot has missed committed changes, or may have.
	EventSlotGap EventCode = "slot-gap"
	// A node's data directory was preserved before being replaced.
	EventDataPreserved EventCode = "data-preserved"
	// An operator declared one node's data authoritative.
	EventDataAuthoritative EventCode = "data-authoritative"
	// A node was chosen as the primary of a new epoch.
	EventPrimaryChosen EventCode = "primary-chosen"
	// The chosen primary lacks or may lack committed writes.
	EventPrimaryChosenWithLoss EventCode = "primary-chosen-with-loss"
	// The primary began to accept writes.
	EventPrimaryPromoted EventCode = "primary-promoted"
	// The primary has a new timeline or replication ID.
	EventHistoryChanged EventCode = "history-changed"
	// The number of synchronous replicas changed.
	EventSyncReplicasChanged EventCode = "sync-replicas-changed"
	// Clients cannot write.
	EventWritesUnavailable EventCode = "writes-unavailable"
	// Clients can write again.
	EventWritesAvailable EventCode = "writes-available"
	// A switchover started.
	EventSwitchoverStarted EventCode = "switchover-started"
	// A switchover completed.
	EventSwitchoverCompleted EventCode = "switchover-completed"
	// A switchover was aborted.
	EventSwitchoverAborted EventCode = "switchover-aborted"
	// The old primary kept its role after an aborted switchover.
	EventSwitchoverRolledBack EventCode = "switchover-rolled-back"
	// A switchover was scheduled.
	EventSwitchoverScheduled EventCode = "switchover-scheduled"
	// A scheduled switchover was skipped.
	EventSwitchoverSkipped EventCode = "switchover-skipped"
	// A failover started.
	EventFailoverStarted EventCode = "failover-started"
	// A failover was cancelled because the primary came back.
	EventFailoverCancelled EventCode = "failover-cancelled"
	// The old primary is known to accept no writes.
	EventFailoverFenced EventCode = "failover-fenced"
	// A failover chose the node to promote.
	EventFailoverDecided EventCode = "failover-decided"
	// The primary is acquiring a lease.
	EventLeaseStarted EventCode = "lease-started"
	// The lease is enforced, so automatic failover is active.
	EventLeaseEnforced EventCode = "lease-enforced"
	// The length of the lease changed.
	EventLeaseChanged EventCode = "lease-changed"
	// The lease was removed, so failover is manual.
	EventLeaseRemoved EventCode = "lease-removed"
	// A rollout started.
	EventRolloutStarted EventCode = "rollout-started"
	// All agents, or all databases, were updated.
	EventRolloutPartCompleted EventCode = "rollout-part-completed"
	// A rollout stopped and needs an operator.
	EventRolloutHalted EventCode = "rollout-halted"
	// A rollout failed and is being rolled back.
	EventRolloutRollingBack EventCode = "rollout-rolling-back"
	// A rollout was rolled back.
	EventRolloutRolledBack EventCode = "rollout-rolled-back"
	// A newer rollout replaced an unfinished one.
	EventRolloutSuperseded EventCode = "rollout-superseded"
	// A rollout finished, by completing or by rolling back.
	EventRolloutFinished EventCode = "rollout-finished"
	// A node is not ready for a rollout.
	EventPreflightFailed EventCode = "preflight-failed"
	// A release failed and was quarantined.
	EventReleaseQuarantined EventCode = "release-quarantined"
	// A rollout began to update a node.
	EventNodeUpdateStarted EventCode = "node-update-started"
	// A rollout finished updating a node.
	EventNodeUpdateCompleted EventCode = "node-update-completed"
	// The update or rollback of a node was abandoned.
	EventNodeUpdateAbandoned EventCode = "node-update-abandoned"
	// The rehearsal of a major upgrade started.
	EventMajorStarted EventCode = "major-started"
	// The rehearsal passed. The text has the expected downtime and the way back.
	EventMajorRehearsed EventCode = "major-rehearsed"
	// The primary is being stopped for a major upgrade, or for undoing it.
	EventMajorFenced EventCode = "major-fenced"
	// The converted data became the cluster's.
	EventMajorCommitted EventCode = "major-committed"
	// A major upgrade finished or, if marked bad, failed and left the old version in place.
	EventMajorFinished EventCode = "major-finished"
	// A major upgrade was undone or, if marked bad, the undo was given up or lost changes.
	EventMajorUndone EventCode = "major-undone"
	// The reserve of a major upgrade lacks changes (marked bad), or has all of them again.
	EventWayBackChanged EventCode = "way-back-changed"
	// The reserve of a major upgrade was released or, if marked bad, was lost.
	EventReserveReleased EventCode = "reserve-released"
	// `ferryman restart NODE` completed or, if marked bad, failed.
	EventRestartFinished EventCode = "restart-finished"
	// `ferryman reinit` completed or, if marked bad, failed.
	EventReinitFinished EventCode = "reinit-finished"
	// A backup was stored in the repository.
	EventBackupCompleted EventCode = "backup-completed"
	// A test restore of a backup succeeded.
	EventBackupVerified EventCode = "backup-verified"
	// A backup's files were checked, because no node had room for a test restore.
	EventBackupChecked EventCode = "backup-checked"
	// Old backups were removed.
	EventBackupsExpired EventCode = "backups-expired"
	// The archive has a gap, so recent changes cannot be restored until the next backup.
	EventArchiveGap EventCode = "archive-gap"
	// A restore of the cluster started.
	EventRestoreStarted EventCode = "restore-started"
	// The restored copy reached its target.
	EventRestoreCopied EventCode = "restore-copied"
	// The restored copy replaces the cluster's data; the restore can no longer be cancelled.
	EventRestoreCommitted EventCode = "restore-committed"
	// A restore completed or, if marked bad, failed or was cancelled.
	EventRestoreFinished EventCode = "restore-finished"
	// The first node of a new standby cluster follows its source.
	EventStandbyStarted EventCode = "standby-started"
	// The cluster stopped its primary and became a standby. The text has its final position.
	EventClusterDemoted EventCode = "cluster-demoted"
	// A standby cluster was promoted; if marked bad, with possible data loss.
	EventClusterPromoted EventCode = "cluster-promoted"
	// A promotion with `acceptDataLoss` was cancelled, and must be requested again.
	EventPromotionCancelled EventCode = "promotion-cancelled"
	// A host was granted its turn, and may run its command or reboot.
	EventTurnGranted EventCode = "turn-granted"
	// A host's turn has ended; if marked bad, without success.
	EventTurnFinished EventCode = "turn-finished"
	// No further host gets a turn, because one has failed.
	EventHostsHalted EventCode = "hosts-halted"
	// A pass over the hosts began.
	EventPassStarted EventCode = "pass-started"
	// A pass over the hosts is complete or, if marked bad, was aborted.
	EventPassFinished EventCode = "pass-finished"
	// Ferryman began to stop all databases, as the desired state asks.
	EventClusterStopping EventCode = "cluster-stopping"
	// All databases are stopped, and the hosts may be powered off.
	EventClusterStopped EventCode = "cluster-stopped"
	// Ferryman began to start the databases of a stopped cluster.
	EventClusterStarting EventCode = "cluster-starting"
	// The start of a stopped cluster has ended.
	EventClusterStarted EventCode = "cluster-started"
	// A step failed, timed out or was cancelled.
	EventStepFailed EventCode = "step-failed"
	// A hook failed.
	EventHookFailed EventCode = "hook-failed"
	// A timed freeze or rollout pause expired.
	EventHoldExpired EventCode = "hold-expired"
	// `ferryman pause` abandoned a stalled switchover or failover.
	EventRoleChangeAbandoned EventCode = "role-change-abandoned"
	// An operator made a request.
	EventRequested EventCode = "requested"
)
