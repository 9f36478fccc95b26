# Three nodes with Debian's Redis package. Change database.version to upgrade. Each
# release gives an exact package version, as shown by `apt-cache madison redis-server` or
# `dnf repoquery`. Start with the installed version, so that a rollback is possible.
cluster: sessions
generation: 2
nodes: 3
database:
  engine: redis
  version: 7.0.15-u10
releases:
  redis/7.0.15-u7:
    package: {name: redis-server, version: "5:7.0.15-1~deb12u7"}
  redis/7.0.15-u10:
    package: {name: redis-server, version: "5:7.0.15-1~deb12u10"}
