# Every key that a desired state can have. All but nodes may be left out; what
# is then done is the value shown, unless a remark says otherwise.

# The cluster that this is meant for; without it, any.
cluster: orders
# Grows with each change. Without it, every change of the content counts.
generation: 7
# A document is not accepted after this time; one that was accepted stays in force.
expires: 2036-01-01T00:00:00Z

# How many nodes with a database: 1 to 1000. To go below half of what there is,
# confirmShrink repeats the number.
nodes: 3
#confirmShrink: 1

database:
  engine: redis
  # In quotes: without them 8.10 is the number 8.1. Raising it is the upgrade.
  version: "8.10"
  # Raising it is a rolling restart.
  restartGeneration: 5
  # Values are text, whatever they look like.
  parameters:
    maxmemory: 2gb
  # PostgreSQL: who may log in, as lines of pg_hba.conf. Without it, each host's own file says it.
  #access: ["local all all peer", "host all all 10.0.0.0/8 scram-sha-256"]
  failover:
    # automatic: a lost primary is replaced within about leaseTTL and a second; one that
    # loses touch with the cluster accepts no writes. It takes three votes. Without it,
    # manual: a lost primary is replaced by nobody but a person.
    mode: automatic
    # How long a primary may write without hearing of the cluster: 1s to 60s. Shorter is
    # sooner, and forgives less of a slow network or disk.
    leaseTTL: 5s
    # How far behind a replica may be that is promoted, when replication is asynchronous.
    maxLagBytes: 1MiB
  # PostgreSQL: what becomes of writes while fewer replicas are there than syncReplicas.
  # required: they wait, and nothing that was acknowledged is lost with the primary.
  # preferred: they go on, and status says so. local: no write waits for a replica.
  # Without it, the database's own parameters say it.
  #durability: required
  # How many replicas are to hold a write before it is acknowledged; 1 without it.
  #syncReplicas: 1
  # Engines with several kinds of service say here how many of each there are.
  #roles:
  #  data: {count: 4}

# The agents themselves.
agent:
  # Raising it has them upgrade themselves, one after the other, before the database is.
  # Without it, each is what its host has installed.
  version: 0.2.0
  # Raising it restarts them, one after the other.
  restartGeneration: 0

# How each version is installed: an archive (tar.gz or tar.zst), or a package of the
# host (package.yaml beside this has one). What a key stands for never changes. Versions that the
# cluster may go back to stay listed.
releases:
  redis/8.9:
    archive:
      url: https://artefacts.example.com/redis-8.9.tar.gz # or http://, or file:///
      sha256: 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08
      size: 1843200 # bytes
  redis/8.10:
    archive:
      url: https://artefacts.example.com/redis-8.10.tar.gz
      sha256: 60303ae22b998861bce3b28f33eec1be758a213c86c93c076dbe9f558c11c752
      size: 1847296

  ferryman/0.2.0: # of the agent, as packaging/build makes it
    archive:
      url: https://artefacts.example.com/ferryman_0.2.0_amd64.tar.gz
      sha256: 2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae
      size: 7955930

rollout:
  # How many nodes may be down at once, whatever the cause; at least 1.
  maxUnavailable: 1
  # How many nodes go first, and how long they are watched before the others.
  canary: 1
  bake: 60s
  # How long a node must be healthy before it counts.
  minHealthy: 10s
  # How long one step may take, and how long the rollout may stand still.
  stepDeadline: 10m
  progressDeadline: 20m
  # How long a switchover may take, and how long it may hold up writes.
  switchoverTimeout: 60s
  writeBudget: 5s
  # revert or halt.
  onFailure: revert
  # automatic, or manual: a person says `ferryman rollout continue` at the end.
  finalize: automatic
  # How many versions stay installed on each node.
  keepVersions: 2
  # safe or always: whether a voter is demoted around its agent's restart.
  demoteOnRestart: safe
  # When nodes may be begun, in UTC; without it, always.
  windows: ["Sun 02:00-05:00 UTC", "Mon,Tue 23:00-01:00 UTC"]

# Stops new steps of rollouts; what is broken is repaired all the same.
paused: false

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
