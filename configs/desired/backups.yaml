# PostgreSQL with encrypted backups in S3. See docs/backups/schedules.md for the secrets on the hosts.
generation: 1
nodes: 3
database:
  engine: postgresql
backups:
  repository:
    s3:
      endpoint: https://s3.eu-west-1.amazonaws.com
      region: eu-west-1
      bucket: example-backups
  at: "02:00" # UTC
  every: 1d
  fullEvery: 7d
  verifyEvery: 7d
  retention: 30d
  maxAgeBeforeUpgrade: 1h
