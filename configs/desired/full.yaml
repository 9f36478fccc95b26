# Every key of the desired state. Only nodes is required. The values are examples;
# docs/reference/desired-state.md lists the defaults.

# Name of the cluster. If unset, any cluster accepts this desired state.
cluster: orders
# Increase this number with each change. If unset, every change of the content is applied.
generation: 7
# The desired state is rejected after this time. If already accepted, it stays active.
expires: 2036-01-01T00:00:00Z

# Number of database nodes, from 1 to 1000. Required.
nodes: 3
# Must equal nodes to shrink the cluster to less than half its size.
#confirmShrink: 1

# The managed database.
database:
  # Database engine, as in agent.yaml.
  engine: redis
  # Changing the version starts a rolling upgrade. Quote it: YAML reads 8.10 as 8.1.
  version: "8.10"
  # Increasing this number starts a rolling restart.
  restartGeneration: 5
  # Database settings by name. All values are treated as text.
  parameters:
    maxmemory: 2gb
  # PostgreSQL: lines of pg_hba.conf. If unset or [], each host's own file applies.
  #access: ["local all all peer", "host all all 10.0.0.0/8 scram-sha-256"]
  # PostgreSQL and Redis: the servers' certificates.
  tls:
    # Has Ferryman issue and renew the certificates, and the replicas verify them. If unset, it is
    # true for a database that Ferryman has created since 0.8.0, and otherwise false.
    managed: false
    # Further host names and IP addresses for every certificate, such as a virtual IP.
    #names: [db.example.com, 10.0.0.100]
    # Redis: serves TLS on this second port, and plaintext at database.address. If unset,
    # database.address serves only TLS.
    #port: 6380
    # Redis: closes the plaintext port, once all clients use database.tls.port.
    only: false
  # Further OS packages for every database host, such as extensions. A major version of
  # PostgreSQL in a name is replaced by that of database.version. None is ever removed.
  #packages: [postgresql-17-pgvector]
  # What happens when the primary fails.
  failover:
    # With automatic, a failed primary is replaced in about leaseTTL plus one second, and
    # a partitioned primary is fenced; this requires three voters. With manual, an
    # operator must run `ferryman failover`. whenPossible is automatic if nodes and the
    # witnesses add up to three, and otherwise manual. The default is automatic only if
    # there are several nodes and neither generation nor database is set.
    mode: automatic
    # How long the primary may accept writes without contact with the cluster, from 1s to
    # 60s. A shorter lease fails over sooner but tolerates less network and disk latency.
    leaseTTL: 5s
    # Maximum replication lag of a failover candidate under asynchronous replication.
    maxLagBytes: 1MiB
    # Switch over to a node with a higher failoverPriority than the primary, within
    # rollout.windows, once all nodes have been healthy for 5 minutes.
    #failback: true
  # PostgreSQL: with required, commits wait for syncReplicas replicas. With preferred, they
  # continue if too few are available, and a failover then waits for the primary's data.
  # With local, commits never wait, and a failover can lose the latest. Defaults to
  # preferred with automatic failover, unless the server has synchronous settings of its own.
  # To return to that, write default.
  #durability: required
  # Number of replicas that must confirm each commit. Defaults to 1 with durability
  # required or preferred.
  #syncReplicas: 1
  # Count only replicas outside the primary's zone (node.zone) as synchronous, so that
  # acknowledged writes survive the loss of a zone.
  #syncAcrossZones: true
  # PostgreSQL: keep a copy of every logical replication slot on the replicas, so that its
  # consumer continues after a switchover or failover.
  #protectLogicalSlots: false
  # PostgreSQL: a PgBouncer on each database host, which holds its clients during planned work.
  #pooler:
    # Runs the poolers. They require database.tls.managed.
    #enabled: true
    # Port on which each pooler listens.
    #port: 6432
    # How long open transactions may postpone a switchover, restart or upgrade, which then ends them.
    #drainTimeout: 1m
    # Settings for single roles, by name.
    #roles:
      #reports:
        # In session mode, a client keeps its server connection and its session, and planned work
        # disconnects it. Defaults to transaction.
        #mode: session
        # The most server connections that the role gets on each pooler.
        #maxConnections: 5
    # Settings for single databases, by name.
    #databases:
      #archive:
        # The most server connections that the database gets on each pooler.
        #maxConnections: 5
    # The vulnerabilities of PgBouncer that your package has fixed, or whose risk you accept. A version
    # before 1.26.2 needs CVE-2026-145683 here.
    #acceptVulnerabilities: [CVE-2026-145683]
  # Services by role, for engines that have several kinds of service.
  #roles:
    #data:
      # Number of services in this role.
      #count: 4
      # Number of copies in each node group, for the role that holds the data. Defaults to 2.
      #replicas: 2
      # Version of this role, if it differs from database.version. With host, each host
      # runs its installed program.
      #version: "9.7.2"
      # Settings of this role by name. All values are treated as text.
      #parameters: {DataMemory: 4G}
      # For the arbitrating role: allows it on a host whose loss would stop the database.
      #allowColocation: false

# The Ferryman agents.
agent:
  # Changing the version upgrades the agents one at a time, before the database. If unset,
  # each host runs its installed version.
  version: 0.2.0
  # Increasing this number restarts the agents one at a time.
  restartGeneration: 0

# How to install each version, keyed by ENGINE/VERSION (ferryman/VERSION for the agent).
# Set either archive or package. An entry cannot be changed once accepted. Keep the
# versions that a rollback may need.
releases:
  redis/8.9:
    # A release tarball (tar.gz, tar.xz or tar.zst).
    archive:
      # Location of the tarball: an https, http or file URL.
      url: https://artefacts.example.com/redis-8.9.tar.gz
      # SHA-256 digest of the tarball, in hexadecimal.
      sha256: 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08
      # Size of the tarball in bytes.
      size: 1843200
    # A package from the host's repositories; see the example package.yaml.
    #package:
      # Package name.
      #name: redis-server
      # Exact package version.
      #version: "5:8.9.0-1"
  redis/8.10:
    archive:
      url: https://artefacts.example.com/redis-8.10.tar.gz
      sha256: 60303ae22b998861bce3b28f33eec1be758a213c86c93c076dbe9f558c11c752
      size: 1847296

  ferryman/0.2.0: # the agent, built by packaging/build
    archive:
      url: https://artefacts.example.com/ferryman_0.2.0_amd64.tar.gz
      sha256: 2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae
      size: 7955930

# How rolling upgrades and restarts proceed.
rollout:
  # Maximum number of nodes that may be down at once, for any reason; at least 1.
  maxUnavailable: 1
  # Number of nodes to update first.
  canary: 1
  # How long to observe the canaries before updating the other nodes.
  bake: 60s
  # How long an updated node must be healthy before the rollout continues.
  minHealthy: 10s
  # Time limit for one step.
  stepDeadline: 10m
  # How long the rollout may go without progress.
  progressDeadline: 20m
  # Time limit for a switchover.
  switchoverTimeout: 60s
  # How long a switchover may block writes before it is aborted.
  writeBudget: 5s
  # What a failed rollout does: revert (roll back) or halt.
  onFailure: revert
  # With automatic, the rollout completes after the last node. With manual, it waits for
  # `ferryman rollout continue`.
  finalize: automatic
  # Number of versions to keep installed on each node.
  keepVersions: 2
  # When a Raft voter gives up its vote for an agent restart: always, or safe (if three
  # voters remain or a non-voter can replace it).
  demoteOnRestart: safe
  # How the primary is restarted: auto (in place if a switchover would lose a logical slot or the rows
  # of an unlogged table), or switchover (even then).
  primaryUpdate: auto
  # Upgrades to a higher major version of PostgreSQL.
  majorUpgrade:
    # The major version, such as 17, to which the cluster may be upgraded without
    # `ferryman rollout continue`, if the rehearsal finds no risk.
    approve: 0
    # Converts all replicas, instead of keeping one on the old version as the reserve. Only a
    # backup then leads back to the old version.
    noReserve: false
    # How long writes may be blocked before the upgrade, or its undo, is given up. If unset,
    # three times the rehearsal's estimate, and at least a minute.
    #maxDowntime: 2m
  # Maintenance windows, in UTC, in which node updates may begin. If unset, any time.
  windows: ["Sun 02:00-05:00 UTC", "Mon,Tue 23:00-01:00 UTC"]

# Pauses rollouts before the next node. Repairs continue.
paused: false

# Stops all databases, and keeps them stopped across reboots.
stopped: false

# Names that the Raft leader keeps up to date, through the dns section of agent.yaml. With
# database.tls.managed, they are added to the certificates. false turns that off.
#dns:
  # Resolves to the primary. Not for NDB.
  #primary: orders.db.example.com
  # Resolves to all database nodes; for NDB, to the SQL nodes that serve.
  #members: orders-all.db.example.com
  # Resolves to the hosts whose poolers take new clients. It requires database.pooler.
  #pooler: orders-pool.db.example.com
  # How long clients may cache the records, in whole seconds. Defaults to 1s.
  #ttl: 1s

# The hosts that the API server's provisioner creates.
provisioning:
  # A name that only the provisioner interprets, such as a size and an image. Changing it replaces
  # all hosts, one at a time and the primary last.
  template: small-debian12
  # The zones over which new hosts are spread.
  zones: [a, b, c]
  # No host is created while this many exist, including failed and kept ones. The default is twice
  # nodes, plus two.
  maxHosts: 8

# The hosts' operating systems. Each host runs the program that its root has installed as
# /etc/ferryman/host-update.
hosts:
  # Increasing this number updates the hosts one at a time, the primary last.
  generation: 0
  # When a pass reboots a host: auto (the default, if the host needs it), always or never.
  reboot: auto
  # Also reboots hosts that need it without a pass, within rollout.windows.
  rebootWhenNeeded: false
  # Consents in advance to an outage that the cluster cannot avoid while a host is down.
  acceptOutage: false
  # How long a host may take until it is healthy again. Defaults to 1h.
  timeout: 1h
  # Nodes on whose hosts Ferryman starts no work.
  #exclude: [n3]

# Settings of individual nodes, by node name.
nodeSettings:
  n1:
    # Of equally advanced candidates, the one with the highest priority is promoted.
    failoverPriority: 10
  n3:
    # Not a candidate for a switchover or an automatic failover.
    neverPromote: true
    # Commits do not wait for this node.
    neverSynchronous: true
    # Fails the health checks that route reads to replicas.
    noLoadBalance: true
    # PostgreSQL only: replays each commit this much later.
    applyDelay: 0s

# Scheduled backups and point-in-time recovery. Requires database.engine. false turns them off.
backups:
  # Where backups are stored. Set either path or s3.
  repository:
    # A directory that all database hosts share, such as an NFS mount.
    #path: /mnt/backups
    # An S3-compatible object store.
    s3:
      # URL of the store, without the bucket.
      endpoint: https://s3.eu-west-1.amazonaws.com
      # Region of the bucket; us-east-1 if the store has no regions.
      region: eu-west-1
      # Name of an existing bucket.
      bucket: example-backups
      # Path within the bucket, without a leading or trailing slash.
      prefix: databases
      # Puts the bucket in the URL's path instead of its host name, as most self-hosted
      # stores require.
      pathStyle: false
      # Uses the credentials of each host's EC2 instance profile instead of key files.
      instanceRole: false
    # Name of this cluster's backups in the repository (pgBackRest's stanza). Defaults to
    # the cluster's name.
    name: orders
    # Stores backups without encryption, so that no encryption-key file is needed.
    unencrypted: false
    # Subdirectory of backups.secrets_dir (agent.yaml) that holds this repository's secrets.
    #secrets: offsite
  # Interval between backups, which are incremental if the engine supports that.
  every: 1d
  # Interval between full backups. At least as long as every.
  fullEvery: 7d
  # Time of day, in UTC, from which the intervals are counted. Weeks begin on Sunday.
  # Defaults to midnight.
  at: "02:00"
  # How far back a restore must be possible. Older backups are removed, except for the last
  # verified one and those after it. If it is unset, backups from before this cluster used the
  # repository are kept.
  retention: 14d
  # Number of months whose first full backup is kept beyond the retention.
  keepMonthly: 0
  # Number of years whose first full backup is kept beyond the retention.
  keepYearly: 0
  # Interval between test restores of the newest backup, or never.
  verifyEvery: 7d
  # Removes old backups even though they could only be checked, and none has ever been restored.
  expireUnproven: false
  # If set, a rollout of another database version first takes a backup unless the newest
  # one is at most this old.
  maxAgeBeforeUpgrade: 1h
  # Makes a new cluster restore its first database instead of creating an empty one. Write
  # {} to restore everything from backups.repository and take that repository over. No
  # effect once the cluster has a database.
  #bootstrap:
    # Another repository to restore from, with the same keys as backups.repository. It is
    # only read.
    #repository: {path: /mnt/production-backups, name: orders, secrets: production}
    # Restores to this time instead of the latest possible one.
    #time: 2027-01-15T09:30:00Z
    # Restores the backup with this ID, without replaying later changes.
    #backup: 20270110-020000F
    # Restores to the newest restore point with this name. PostgreSQL only.
    #restorePoint: before-migration
    # Stops just before the commit of this transaction. PostgreSQL only.
    #beforeXid: 48213377
    # Stops just after the commit of this transaction. PostgreSQL only.
    #afterXid: 48213377
    # Starts from the backup with this ID, instead of the last one before the target, and
    # replays the later changes. PostgreSQL only.
    #fromBackup: 20270103-020000F
    # The ID of the cluster that owns the repository. Confirms that it is down, although its
    # heartbeat is less than five minutes old.
    #takeOverFrom: orders-3f9a1c2e
    # What a copy from another repository keeps, although it can reach other systems:
    # foreign-servers, subscriptions or schedulers. PostgreSQL only.
    #keep: [schedulers]
  # A second repository, with its own backups, WAL, schedule and retention. A standby cluster
  # writes its own backups here, and may then omit backups.repository. false turns it off.
  #second:
    # Its location, with the same keys and defaults as backups.repository.
    #repository: {path: /mnt/offsite, secrets: offsite}
    # Interval between its backups. Defaults to backups.every.
    #every: 1d
    # Interval between its full backups. Defaults to backups.fullEvery.
    #fullEvery: 7d
    # Time of day from which its intervals are counted. Defaults to backups.at.
    #at: "04:00"
    # How far back a restore from it must be possible. Defaults to backups.retention.
    #retention: 90d
    # Number of its monthly backups. Defaults to backups.keepMonthly.
    #keepMonthly: 12
    # Number of its yearly backups. Defaults to backups.keepYearly.
    #keepYearly: 7
    # Interval between its test restores, or never. Defaults to backups.verifyEvery.
    #verifyEvery: 30d

# Makes the cluster a read-only copy of another one, the source, until it is promoted. With a
# backups block, the nodes also read the source's backups and WAL from backups.repository.
# PostgreSQL only.
#standby:
  # Addresses of the source's databases, to stream from whichever is its primary.
  #sources: ["db1.east.example.com:5432", "db2.east.example.com:5432"]
  # CA certificates in PEM format. If set, the nodes require verify-full toward the sources.
  #sourceCA: ""
  # Lets a new standby cluster clone and stream without sourceCA, unverified or in plaintext.
  #allowUnverified: true
  # Confirms that a cluster that has a primary is to stop accepting writes.
  #demote: true
  # Makes the cluster writable and the owner of the backup repository. Set either at or
  # acceptDataLoss. No effect once the cluster has a primary.
  #promote:
    # The position that `ferryman status` shows on the demoted source. Nothing is lost.
    #at: 7454162313478290211/2/5f0c1a9e@0/5000148
    # Promotes without the source, giving up its writes that have not arrived. The
    # promotion is cancelled if a source answers, or after 30 minutes.
    #acceptDataLoss: true
    # Increase this to request a cancelled promotion again.
    #attempt: 1
