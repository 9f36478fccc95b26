# A cautious rollout: two canaries are observed for an hour, nodes are updated only on
# weekend nights, a failure halts the rollout instead of rolling it back, and an operator
# finalizes it with `ferryman rollout continue`.
generation: 12
nodes: 5
database:
  engine: redis
  version: 7.0.15-10
releases:
  redis/7.0.15-10:
    archive:
      url: file:///srv/artefacts/redis-7.0.15-10.tar.gz
      sha256: 60303ae22b998861bce3b28f33eec1be758a213c86c93c076dbe9f558c11c752
      size: 1847296
rollout:
  canary: 2
  bake: 1h
  minHealthy: 2m
  onFailure: halt
  finalize: manual
  windows: ["Sat,Sun 01:00-05:00 UTC"]
