# Three nodes with Debian's PostgreSQL, carried from 15.18 to 15.20 by raising
# database.version: the replicas first, the primary last, after one switchover.
# docs/postgresql-upgrades.md has the commands.
cluster: orders
generation: 3
nodes: 3
database:
  engine: postgresql
  version: "15.20" # in quotes: as a number it would be 15.2
  failover: {mode: automatic}
  # Every acknowledged write is on two hosts.
  durability: required
  # The names of postgresql.conf; each value is text.
  parameters:
    max_connections: "200"
    shared_buffers: 1GB
# Exact versions, as `apt-cache madison postgresql-15` shows them. Have
# database.version name the installed one first: it is the way back.
releases:
  postgresql/15.18:
    package: {name: postgresql-15, version: 15.18-0+deb12u1}
  postgresql/15.20:
    package: {name: postgresql-15, version: 15.20-0+deb12u1}
