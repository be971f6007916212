# Alerts on a Muster cluster, for `rule_files` of Prometheus. Each member is scraped at /metrics of its HTTP API.
groups:
  - name: muster
    rules:
      - alert: MusterHasNoLeader
        expr: absent(muster_is_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No member leads. Nothing is accepted; what runs goes on.
          description: A majority of members must run and reach each other. See `muster members` on any of them.
      - alert: MusterLeaderChangesOften
        expr: max(increase(muster_leader_changes_total[15m])) > 6
        labels: {severity: warning}
        annotations:
          summary: The leader changes again and again.
          description: Look for slow disks (MusterDiskIsSlow), busy machines and a network that loses packets.
      - alert: MusterDiskIsSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(muster_log_fsync_latency_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes more than 250 ms to make its log durable."
          description: Give the coordinator's data directory a disk that others do not write to.
      - alert: MusterCommitsAreSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(muster_commit_latency_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Changes take more than a second to be committed.
      - alert: MusterMemberLagsBehind
        expr: max(muster_applied_index) - min(muster_applied_index) > 20000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A member is far behind the others. If another one dies, its state has to be sent first.
      - alert: MusterIsOverloaded
        expr: muster_queue_depth > 2000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has more to decide than it can."
      - alert: MusterDiskIsFull
        expr: muster_disk_free_bytes < 256e6
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full."
          description: A member with less than 4 MB takes no changes and should not lead. Free some space there.
      - alert: MusterNodeDiskIsFull
        expr: max(muster_nodes_with_full_disk) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Nodes take no new jobs because their disks are full.
          description: See their taints with `muster nodes`, and free some space there.
      - alert: MusterCertificateIsNotRenewed
        expr: muster_certificate_expiry_timestamp_seconds - time() < 4 * 3600
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in less than four hours and should have been renewed."
          description: The member's log says why; a restart makes a new one.
      - alert: MusterSiteCertificateExpiresSoon
        expr: muster_site_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Site certificate {{ $labels.certificate }} of {{ $labels.instance }} has expired, or will within a week."
          description: Replace its files; the member reloads them.
      - alert: MusterSiteCertificateIsNotReloaded
        expr: muster_site_certificate_reload_failed > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The files of site certificate {{ $labels.certificate }} of {{ $labels.instance }} cannot be used."
          description: The member's log says why. Unless only their dates are wrong, it would not start again with these files.
      - alert: MusterBackupIsOld
        expr: time() - muster_backup_timestamp_seconds > 2 * (muster_backup_interval_seconds > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has missed a scheduled backup."
          description: The member's log says why. It needs a leader, and room in its --backup-dir.
      - alert: MusterDoorIsFull
        expr: rate(muster_door_refused_total{reason="full"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} turns connections away at its {{ $labels.door }} listener."
      - alert: MusterLostAgents
        expr: max(muster_agent_sessions) < 0.9 * max(max_over_time(muster_agent_sessions[1h]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than a tenth of the agents that were connected within the last hour are not.
          description: See `muster nodes`.
      - alert: MusterServiceFails
        expr: sum by (namespace, service) (rate(muster_gateway_requests_total{code=~"5.."}[5m])) > 0.05 * sum by (namespace, service) (rate(muster_gateway_requests_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 5 % of the requests to {{ $labels.namespace }}/{{ $labels.service }} fail."
          description: See `muster describe`. Status 503 means that it is overloaded or has no ready replica.
