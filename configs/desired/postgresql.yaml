# Three nodes with Debian's PostgreSQL. Changing database.version from 15.18 to 15.20
# upgrades the replicas, switches over, and upgrades the old primary. See
# docs/postgresql/minor-upgrades.md.
cluster: orders
generation: 3
nodes: 3
database:
  engine: postgresql
  version: "15.20" # in quotes: as a number it would be 15.2
  failover: {mode: automatic}
  # Every acknowledged write is on two hosts.
  durability: required
  # Settings as in postgresql.conf. All values are treated as text.
  parameters:
    max_connections: "200"
    shared_buffers: 1GB
# Exact versions, as shown by `apt-cache madison postgresql-15`. Set database.version to
# the installed version first, so that a rollback is possible.
releases:
  postgresql/15.18:
    package: {name: postgresql-15, version: 15.18-0+deb12u1}
  postgresql/15.20:
    package: {name: postgresql-15, version: 15.20-0+deb12u1}
