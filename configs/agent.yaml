# The configuration of one agent: ferryman agent --config /etc/ferryman/agent.yaml
#
# A line "#key: value" shows a setting that has no default, or one that follows
# from others; every other line shows the default. Drop-ins in agent.d/*.yaml
# beside this file are read after it, in order of their names; a variable such
# as FERRYMAN_NODE_NAME overrides both. What the cluster shall be is not said
# here but in the desired state.
#
# Check a file with: ferryman config validate --config FILE

# Who this node is.
node:
  # Its name, unique in the cluster; it stands in the node's certificate.
  # Without it, the host's name.
  #name: n1
  # Where other agents reach this one. Without it, the name and the port of listen.
  #address: n1.example.com:7440
  # The address that the agents' port is bound to.
  listen: ":7440"
  # The failure zone (rack, room, region); votes are spread over zones.
  #zone: rack-1
  # A witness runs no database; it only votes.
  witness: false

# What the agent must not lose: its id, Raft's log, the journal of its steps.
data_dir: /var/lib/ferryman

# The unix socket on which `ferryman status` and the other verbs reach this agent.
control_socket: /run/ferryman/agent.sock

# Agents that a new node asks for the cluster, beside the api-server's list.
join: []

# The join token of a node that has no certificate yet. `ferryman certs token` on a
# member makes it; `sudo ferryman join` here takes it and puts it there.
#join_token_file: /etc/ferryman/join-token

tls:
  # ca.crt, node.crt and node.key; changed files are used without a restart.
  # Without it, tls in data_dir.
  #dir: /var/lib/ferryman/tls

# Where the desired state comes from: url or file, one of them.
source:
  # The api-server; /desired_state and the other paths are below it.
  #url: https://control.example.com
  # A file on every node, for clusters without an api-server.
  #file: /etc/ferryman/desired.yaml
  # The bearer token for url.
  #token_file: /etc/ferryman/api-token
  # The authorities that url's certificate must lead to. Without it, those that the host trusts.
  #ca_file: /etc/ferryman/api-ca.crt
  # The keys that the desired state must be signed by: files, and directories of *.pub.
  # Without any, it is not signed. They are read at the agent's start; give every node the same.
  trusted_keys: []
  # By how many of these keys.
  signatures: 1
  # How often it is asked where it does not hold an answer until something changes.
  poll_interval: 30s

# How this node judges the others while it leads.
cluster:
  # At most so many nodes have a vote; odd. The others follow, and step in.
  max_voters: 5
  # A node that did not answer for so long, and is not away on purpose, is replaced.
  dead_after: 1m0s
  # How long the api-server may take to make a host before it is asked again.
  provision_timeout: 5m0s

# What a stop of the agent (SIGTERM) means: false, the node comes back;
# true, it leaves the cluster for good.
leave_on_terminate: false

# How long a stopped node may be away before it counts as dead.
maintenance: 15m0s

# The database beside this agent.
database:
  # redis, postgresql, exec or demodb. A witness has none.
  #engine: redis
  # Its kind, where the engine has several.
  #tier: data
  # The name of the service on this node.
  slot: db
  # Where clients and the other databases reach it.
  #address: n1.example.com:6379
  # The address that it binds. Without it, address.
  #listen: 0.0.0.0:6379
  # Its data. Without it, a directory named as the slot in data_dir.
  #data_dir: /var/lib/ferryman/db
  # Where its versions are installed. Without it, releases in data_dir.
  #home: /var/lib/ferryman/releases
  # What runs while the desired state names no version: a path, or a name in PATH.
  # Without it, what the engine looks for: redis-server or valkey-server.
  #program: /usr/bin/redis-server
  # The database's own configuration on this host, with engine redis: what it says holds, but for
  # what has to be the cluster's, which `ferryman setup` lists. It is read at each start of the
  # database. Without it, only the desired state configures it.
  #config_file: /etc/redis/redis.conf
  # Who the agent and the replicas log in as. Without it, the database's default user.
  #username: ferryman
  # The database's password, one line, the same on every node. Without it, it asks for none.
  # The file is re-read, so a rotation needs no restart.
  #password_file: /etc/ferryman/database-password
  # How the agent reaches the database of this node where that is not by address, with engine
  # redis: host:port, or the path of a unix socket.
  #connect: /run/redis/redis-server.sock
  # The authorities of the databases' certificates, with engine redis. With it the agent speaks
  # to them by TLS; without it, it does not.
  #tls_ca_file: /etc/redis/tls/ca.crt
  # The certificate that this node shows to them.
  #tls_cert_file: /etc/redis/tls/redis.crt
  # Its key, readable by the database's user.
  #tls_key_file: /etc/redis/tls/redis.key
  # The name in their certificates. Without it, the host of each one's address.
  #tls_server_name: redis.example.com
  # Who runs the process: process, the agent itself (it outlives the agent), or systemd.
  supervisor: process
  # The unit, with supervisor systemd, by its own name. `ferryman setup` makes it the cluster's.
  #unit: redis-server.service
  # The user's program, with engine exec.
  #exec: /usr/local/lib/ferryman/engine
  # Where load balancers ask over HTTP whether this is the primary (/primary), a replica
  # that is near enough (/replica?lag=1MiB), either (/read-only), or well (/health).
  # Without it, nothing answers them.
  #health_listen: :8008
  # Where applications ask who the primary is, as they ask a Redis Sentinel. Give every
  # node the same port. Without it, nothing answers them.
  #sentinel_listen: :26379
  # What they call the primary: the master's name. Without it, the cluster's name.
  #sentinel_master: mymaster
  # With engine postgresql: how a database that is made anew sorts text. It stays so.
  #locale: C.UTF-8
  # How it stores text.
  #encoding: UTF8
  # Whether its pages have checksums: on or off.
  #data_checksums: on
  # PostgreSQL's data directory. Without it, data_directory of config_file, or the unit's PGDATA
  # as `ferryman setup` finds it, or data in data_dir.
  #pgdata: /srv/pg
  # Where its tablespaces are, or will be: `ferryman setup` makes these, and lets the agent write.
  #tablespace_dirs: /srv/ts, /srv/fast
  # A shell command that restores the newest backup into $PGDATA, to make a replica of. Without
  # it, or where it fails, pg_basebackup does: docs/postgresql-data.md.
  #clone_command: pgbackrest --stanza=main --pg1-path="$PGDATA" restore
  # Whom pg_basebackup copies: primary, or replica where one is fit. Without it, a replica
  # from 1 GiB on.
  #clone_from: replica
  # With demodb: how many replicas must hold a write before it counts as written, 0 or 1. For
  # PostgreSQL the desired state says it (durability).
  sync_replicas: 1

# The databases of a node that runs several: a list, in the place of `database`. Each entry has the
# same keys; services.yaml, among the examples, shows three.
#services: [{engine: redis, address: "n1.example.com:6379"}]

# Programs of yours that are told what happens to the databases of this node: docs/hooks.md. Each is
# a path, with arguments if it has any, and may take as long as timeout says; 5s without it.
#hooks: [{on: [on_role_change], run: /etc/ferryman/hooks/address 192.0.2.10/24 eth0, timeout: 5s}]

# What the agent says of itself to machines.
telemetry:
  # Where monitoring asks over HTTP: /metrics for Prometheus, /livez and /readyz. It has
  # no password: bind it to an address that only monitoring reaches. Without it, nothing
  # answers.
  #listen: 127.0.0.1:7442

# What the agent writes to stderr.
log:
  # debug, info, warn or error.
  level: info
  # text or json. Where stderr is systemd's journal, text goes there with its fields.
  format: text
