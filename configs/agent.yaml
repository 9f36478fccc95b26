# Agent configuration: ferryman agent --config /etc/ferryman/agent.yaml
#
# A line "#key: value" is an example of a setting that has no fixed default. All other
# lines show the default. Drop-in files in agent.d/*.yaml are read after this file, in
# name order. Environment variables such as FERRYMAN_NODE_NAME override both. Cluster-wide
# settings belong in the desired state.
#
# Check a file with: ferryman config validate --config FILE

# Identity of this node.
node:
  # Node name, unique in the cluster and recorded in the node's certificate. Defaults to
  # the host name.
  #name: n1
  # Address at which other agents reach this one. Defaults to the node name and the port
  # of listen.
  #address: n1.example.com:7440
  # Address to bind for connections from other agents.
  listen: ":7440"
  # Failure zone, such as a rack or region. Raft voters are spread across zones.
  #zone: rack-1
  # A witness votes in Raft but runs no database.
  witness: false

# Directory for persistent state: the node ID, Raft log and step journal.
data_dir: /var/lib/ferryman

# Unix socket through which commands such as `ferryman status` reach the agent.
control_socket: /run/ferryman/agent.sock

# Addresses of agents that a new node contacts, in addition to those that the api-server
# lists.
join: []

# File with the join token of a node that has no certificate yet. Create the token with
# `ferryman certs token` on a member, and save it with `sudo ferryman join`.
#join_token_file: /etc/ferryman/join-token

# Mutual TLS between agents.
tls:
  # Directory of ca.crt, node.crt and node.key. Changes need no restart. Defaults to tls
  # in data_dir.
  #dir: /var/lib/ferryman/tls

# Source of the desired state. Set either url or file.
source:
  # Base URL of the api-server.
  #url: https://control.example.com
  # Path of the desired state on every node, for clusters without an api-server.
  #file: /etc/ferryman/desired.yaml
  # File with the bearer token for url.
  #token_file: /etc/ferryman/api-token
  # CA certificates for url. Defaults to the system trust store.
  #ca_file: /etc/ferryman/api-ca.crt
  # Public keys that may sign the desired state: files, or directories of `*.pub` files.
  # If empty, no signature is required. Read at startup; use the same keys on every node.
  trusted_keys: []
  # Number of trusted keys that must sign the desired state.
  signatures: 1
  # Create join tokens at the api-server's request, so that new hosts set themselves up. The
  # server can then obtain the database's secrets, even if the desired state is signed.
  issue_join_tokens: false
  # Polling interval for a source that does not support long polling.
  poll_interval: 30s

# Commands through the api-server.
#remote:
  # Public keys whose signed commands this agent fetches and runs, as `ferryman operators key`
  # prints them. If empty, it fetches none. Read at startup; use the same keys on every node.
  #operator_keys: []

# Limits that apply while this node is the Raft leader.
cluster:
  # Maximum number of Raft voters; must be odd. Other nodes stand by as non-voters.
  max_voters: 5
  # A node that is unreachable for this long is replaced, unless it is in maintenance.
  dead_after: 1m0s
  # How long to wait for the api-server to provision a host before retrying.
  provision_timeout: 5m0s
  # With roles (NDB), a spare takes over from a node only after this long, and not before dead_after.
  # That restarts the data nodes, so allow more than your slowest reboot.
  reassign_after: 15m0s

# Whether SIGTERM removes the node from the cluster permanently.
leave_on_terminate: false

# How long a stopped node may be down before it is considered dead.
maintenance: 15m0s

# The database that this agent manages.
database:
  # Database engine: redis, postgresql, ndb, rondb, exec or demodb. Leave unset on a
  # witness.
  #engine: redis
  # Kind of service, for engines that have several. NDB: management, data, sql or, with
  # RonDB, rest.
  #tier: data
  # Name of the service on this node. Unrelated to replication slots.
  slot: db
  # Address at which clients and replicas reach the database.
  #address: n1.example.com:6379
  # Address that the database binds. Defaults to address.
  #listen: 0.0.0.0:6379
  # Data directory of the service. Defaults to a directory named after the slot in the
  # agent's data_dir.
  #data_dir: /var/lib/ferryman/db
  # Directory of installed releases. Defaults to releases in the agent's data_dir.
  #home: /var/lib/ferryman/releases
  # Executable to run if the desired state has no version: a path, or a name in PATH. The
  # default depends on the engine; for Redis it is redis-server or valkey-server. For an
  # NDB data node it is ndbmtd, and ndbd selects that program also in a release.
  #program: /usr/bin/redis-server
  # The database's own configuration file, such as redis.conf or postgresql.conf, read at
  # each database start. Ferryman overrides the settings that it manages; for Redis,
  # `ferryman setup` lists them. NDB: my.cnf or, for the management tier, the config.ini of
  # a cluster that is being adopted.
  #config_file: /etc/redis/redis.conf
  # Database user for the agent and replicas. Defaults to the database's default user.
  #username: ferryman
  # File with the database password on one line, the same on every node. If unset, no
  # password is used. The file is re-read, so a rotation needs no restart.
  #password_file: /etc/ferryman/database-password
  # Redis and PostgreSQL: host:port or Unix socket path for the agent's connection to the
  # local database, if it should not use address. NDB adoption: the socket of an SQL node
  # or, for a data node, the host:port of a management node.
  #connect: /run/redis/redis-server.sock
  # Redis and PostgreSQL: CA certificates of the database servers. Enables TLS for the
  # agent's connections to them. NDB: the same for the management nodes.
  #tls_ca_file: /etc/redis/tls/ca.crt
  # Client certificate for database connections.
  #tls_cert_file: /etc/redis/tls/redis.crt
  # Private key of the client certificate. The database user must be able to read it.
  #tls_key_file: /etc/redis/tls/redis.key
  # Name expected in server certificates. Defaults to the host in each server's address.
  #tls_server_name: redis.example.com
  # How the database is run: process (started by the agent, which it outlives) or systemd.
  supervisor: process
  # With supervisor systemd: the database unit, not an alias. `ferryman setup` configures
  # it.
  #unit: redis-server.service
  # With engine exec: path of the custom engine.
  #exec: /usr/local/lib/ferryman/engine
  # Address for HTTP health checks by load balancers: /primary, /replica?lag=1MiB,
  # /read-only and /health. Disabled if unset.
  #health_listen: :8008
  # Address of the Redis Sentinel-compatible endpoint. Use the same port on every node.
  # Disabled if unset.
  #sentinel_listen: :26379
  # Master name for Sentinel clients. Defaults to the cluster name.
  #sentinel_master: mymaster
  # PostgreSQL: locale of a new database. It cannot be changed later.
  #locale: C.UTF-8
  # PostgreSQL: encoding of a new database.
  #encoding: UTF8
  # PostgreSQL: data checksums of a new database, on or off. Defaults to on.
  #data_checksums: on
  # PostgreSQL: data directory. Defaults to data_directory in config_file, the unit's
  # PGDATA as found by `ferryman setup`, or data in data_dir.
  #pgdata: /srv/pg
  # PostgreSQL: comma-separated tablespace directories. `ferryman setup` creates them and
  # gives the agent write access.
  #tablespace_dirs: /srv/ts, /srv/fast
  # PostgreSQL: shell command that creates a replica by restoring the latest backup into
  # $PGDATA, instead of Ferryman's own backups. If it fails, pg_basebackup is used.
  #clone_command: pgbackrest --stanza=main --pg1-path="$PGDATA" restore
  # PostgreSQL: source for pg_basebackup, primary or replica (if one is suitable). By
  # default, a clone restores a backup if that is faster, and otherwise copies databases of
  # 1 GiB or more from a replica.
  #clone_from: replica
  # PostgreSQL: bytes per second that pg_basebackup may read from the primary, from 32KiB to
  # 1GiB, or unlimited. Defaults to 256MiB.
  #clone_max_rate: 100MiB
  # PostgreSQL: directory in which backups are verified if a copy does not fit beside the data.
  # `ferryman setup` creates it and gives the agent write access.
  #verify_dir: /var/cache/ferryman-verify
  # demodb: number of synchronous replicas, 0 or 1. For PostgreSQL, set durability in the
  # desired state.
  sync_replicas: 1

# Replaces `database` on a node that runs several services. Each entry has the keys of
# `database`; see the example services.yaml.
#services: [{engine: redis, address: "n1.example.com:6379"}]

# Programs to run on database events; see docs/availability/hooks.md. In each entry, `on` lists the
# events, `run` is a path with optional arguments, and `timeout` defaults to 5s.
#hooks: [{on: [on_role_change], run: /etc/ferryman/hooks/address 192.0.2.10/24 eth0, timeout: 5s}]

# How this node, while it is the Raft leader, updates the names in the dns block of the desired
# state; see docs/availability/clients.md#dns-names. Set it on every node, including witnesses.
dns:
  # Name server that accepts dynamic updates (RFC 2136) over TCP.
  #server: ns1.example.com:53
  # Zone that contains the names.
  #zone: db.example.com
  # File with the TSIG key, as printed by `tsig-keygen` or `keymgr -t`, or with a hook's token.
  #key_file: /etc/ferryman/dns.key
  # Program that updates the names instead, with optional arguments.
  #hook: /etc/ferryman/hooks/dns
  # How long one update may take.
  timeout: 10s

# What the backups block of the desired state needs from this host.
backups:
  # Directory with the files encryption-key and, for S3, s3-access-key-id,
  # s3-secret-access-key and optionally s3-ca.pem. The database's user must be able to read
  # them.
  secrets_dir: /etc/ferryman/backup
  # Directory repositories that the agent and the database may write to under systemd. Run
  # `sudo ferryman setup` after a change.
  directories: []

# Monitoring endpoints.
telemetry:
  # Address for /metrics (Prometheus), /livez and /readyz. There is no authentication, so
  # use an address that only your monitoring can reach. Disabled if unset.
  #listen: 127.0.0.1:7442

# Logging to standard error.
log:
  # Minimum level: debug, info, warn or error.
  level: info
  # Format: text or json. Under systemd, text is sent to the journal with structured
  # fields.
  format: text
