# Agent configuration for a node that runs three services of one database, here with a
# custom engine. For the built-in NDB engine, see docs/ndb/getting-started.md. agent.yaml describes every
# key. Remove the services that this host does not run.
node:
  name: n1
  address: n1.example.com:7440
source:
  url: https://control.example.com

# Each entry has the keys of `database`. Slot, address, data directory and unit must be
# unique. All entries must have the same supervisor and home.
services:
  # The management server. The tier must be one that the engine lists in `traits`, in
  # rollout order. The engine receives it as FERRYMAN_EXTRA_TIER.
  - tier: management
    engine: exec
    exec: /usr/local/lib/ferryman/ndb
    address: n1.example.com:1186
    supervisor: systemd
    unit: ndb_mgmd.service

  # A data node. The slot is the service name in `ferryman status` and in paths. It
  # defaults to the tier, so set it if two services share a tier.
  - tier: data
    slot: data1
    engine: exec
    exec: /usr/local/lib/ferryman/ndb
    address: n1.example.com:2202
    data_dir: /srv/ndb/data1
    supervisor: systemd
    unit: ndbmtd@data1.service

  # An SQL node. Load balancers check it at health_listen. At most one service per node
  # may have health_listen or an engine with a primary.
  - tier: sql
    engine: exec
    exec: /usr/local/lib/ferryman/ndb
    program: /usr/sbin/mysqld
    address: n1.example.com:3306
    password_file: /etc/ferryman/database-password
    health_listen: :8008
    supervisor: systemd
    unit: mysql.service
