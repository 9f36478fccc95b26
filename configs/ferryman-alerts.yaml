# What wakes people: alert rules for Prometheus, made of what the agents tell on
# telemetry.listen. Scrape every agent, name this file in rule_files, and route
# severity critical to whoever is on call, warning to the next working day.
#
# Check it with: promtool check rules ferryman-alerts.yaml
# Its tests are in ferryman-alerts.test.yaml.
groups:
  - name: ferryman
    rules:
      - alert: FerrymanNotSeen
        expr: absent(ferryman_build_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No agent answers Prometheus, so that nothing else here can fire.
          runbook: docs/monitoring.md#health

      - alert: FerrymanNoLeader
        expr: max by (cluster) (ferryman_raft_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }} has no leader: nothing is decided, and a lost primary is not replaced."
          runbook: docs/trouble.md#messages

      - alert: FerrymanNoWritablePrimary
        expr: max by (cluster) (ferryman_database_writable) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No database of {{ $labels.cluster }} accepts writes.
          runbook: docs/trouble.md#a-host-is-lost

      - alert: FerrymanCommitsBlocked
        expr: max by (cluster) (ferryman_writes_unavailable_timestamp_seconds{code=~"rejected|sync-replicas"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The primary of {{ $labels.cluster }} is running but cannot commit.
          runbook: docs/status.md#write-availability

      - alert: FerrymanPrimaryLost
        expr: max by (cluster, code) (ferryman_waits{code=~"primary-lost|primary-empty|primary-down|no-primary|failover-candidate|flapping", rule="primary"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The primary of {{ $labels.cluster }} is lost and was not replaced ({{ $labels.code }}); `ferryman status` says what it waits for."
          runbook: docs/trouble.md#a-host-is-lost

      - alert: FerrymanFailoverNotInForce
        expr: max by (cluster) (ferryman_failover_automatic) > max by (cluster) (ferryman_failover_in_force)
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Automatic failover of {{ $labels.cluster }} is wanted and not in force, so that a lost primary is not replaced.
          runbook: docs/failover.md#messages

      - alert: FerrymanGuardMissing
        expr: min by (cluster, node) (ferryman_guard_up) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The guard of {{ $labels.node }} in {{ $labels.cluster }} does not answer, so that no lease is renewed there.
          runbook: docs/failover.md#messages

      - alert: FerrymanRolloutHalted
        expr: max by (cluster, part) (ferryman_rollout_status{status="halted"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "The rollout of {{ $labels.cluster }} ({{ $labels.part }}) stands still until a person decides."
          runbook: docs/upgrades.md#messages

      - alert: FerrymanRolloutFailed
        expr: max by (cluster, part) (ferryman_rollout_status{status=~"reverting|reverted"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "The rollout of {{ $labels.cluster }} ({{ $labels.part }}) was carried back; the cluster runs what it ran before."
          runbook: docs/upgrades.md#messages

      - alert: FerrymanRolloutStuck
        expr: |
          time() - max by (cluster, part) (ferryman_rollout_progress_timestamp_seconds) > 3600
            and max by (cluster, part) (ferryman_rollout_status{status=~"open|reverting"}) == 1
            unless on (cluster) max by (cluster) (ferryman_waits{code=~"paused|frozen|window|bake|finalize"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The rollout of {{ $labels.cluster }} ({{ $labels.part }}) has carried no node for an hour, and waits for nobody.
          runbook: docs/upgrades.md#messages

      - alert: FerrymanDocumentRefused
        expr: max by (cluster) (ferryman_desired_refused) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The newest desired state of {{ $labels.cluster }} was refused; the one before stays in force.
          runbook: docs/desired-state.md#what-is-refused

      - alert: FerrymanDocumentNotFetched
        expr: time() - max by (cluster) (ferryman_desired_fetch_timestamp_seconds) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The desired state of {{ $labels.cluster }} has not been fetched for {{ $value | humanizeDuration }}; the accepted one stays in force.
          runbook: docs/api-server.md#messages

      # How early depends on how long the certificate lasts: the agent knows.
      - alert: FerrymanCertificateExpires
        expr: min by (cluster, node) (ferryman_certificate_expiry_timestamp_seconds) - time() > 0 and on (cluster, node) max by (cluster, node) (ferryman_certificate_overdue) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.node }} in {{ $labels.cluster }} ends in {{ $value | humanizeDuration }}, and was not renewed in time; `ferryman status` says why.
          runbook: docs/trouble.md#certificates

      - alert: FerrymanCertificateExpired
        expr: time() - min by (cluster, node) (ferryman_certificate_expiry_timestamp_seconds) >= 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The certificate of {{ $labels.node }} in {{ $labels.cluster }} ran out {{ $value | humanizeDuration }} ago; `ferryman status` says who still listens to that node, and what to do.
          runbook: docs/trouble.md#certificates

      - alert: FerrymanNodeNotReady
        expr: min by (cluster, node, check) (ferryman_ready) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} in {{ $labels.cluster }} is not ready: {{ $labels.check }}."
          runbook: docs/monitoring.md#health

      - alert: FerrymanNodeDown
        expr: max by (cluster, node) (ferryman_node_up) == 0 unless on (cluster, node) max by (cluster, node) (ferryman_node_maintenance) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} does not answer the leader of {{ $labels.cluster }}, and is not away on purpose."
          runbook: docs/trouble.md#a-host-is-lost
