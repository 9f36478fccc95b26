# Three Redis nodes. Changing database.version upgrades the replicas, switches over, and
# upgrades the old primary.
cluster: sessions
generation: 2
nodes: 3
database:
  engine: redis
  version: 7.0.15-10
  # Settings as for CONFIG SET. They apply in addition to each host's redis.conf
  # (database.config_file in agent.yaml).
  parameters:
    maxmemory: 2gb
    maxmemory-policy: noeviction
releases:
  redis/7.0.15-7:
    archive:
      url: https://artefacts.example.com/redis-7.0.15-7.tar.gz
      sha256: 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08
      size: 1843200
  redis/7.0.15-10:
    archive:
      url: https://artefacts.example.com/redis-7.0.15-10.tar.gz
      sha256: 60303ae22b998861bce3b28f33eec1be758a213c86c93c076dbe9f558c11c752
      size: 1847296
