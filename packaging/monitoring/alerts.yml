# Prometheus alert rules. The first expects the scrape job to be named packhorse.
groups:
  - name: packhorse
    rules:
      - alert: PackhorseDown
        expr: up{job="packhorse"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape the broker.
      - alert: PackhorseAlarm
        # quorum-not-replicated describes the deployment, and would page forever. The other three have rules below.
        expr: packhorse_alarm{code!~"quorum-not-replicated|replica-(damage|degraded|no-majority)"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The alarm {{ $labels.code }} is active. The console says what to do.
      - alert: PackhorseNoConsumer
        expr: >-
          packhorse_queue_detail_ready{role="work"} > 0
          and packhorse_queue_detail_consumers == 0
          and rate(packhorse_queue_detail_moved_total[5m]) == 0
          unless packhorse_queue_detail_paused == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Queue {{ $labels.queue }} has messages and no consumer.
      - alert: PackhorseOldMessages
        expr: >-
          packhorse_queue_detail_oldest_age_seconds{role="work"} > 900
          and packhorse_queue_detail_ready > 0
          unless packhorse_queue_detail_paused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Queue {{ $labels.queue }} has a message that is older than 15 minutes.
      - alert: PackhorseConsumerHangs
        expr: packhorse_queue_detail_oldest_unacknowledged_age_seconds > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A consumer of {{ $labels.queue }} has held a message for over 10 minutes.
      - alert: PackhorseQueueFull
        expr: packhorse_queue_detail_full == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Queue {{ $labels.queue }} is at its limit.
      - alert: PackhorseRedeliveries
        expr: >-
          rate(packhorse_queue_detail_redelivered_total[5m])
          > 0.1 + 0.2 * rate(packhorse_queue_detail_acknowledged_total[5m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Consumers of {{ $labels.queue }} keep returning messages.
      - alert: PackhorseDeadLetters
        expr: packhorse_dead_letters > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Dead letters are waiting to be retried or deleted.
      - alert: PackhorseSlowFlushes
        expr: rate(packhorse_store_flush_seconds_total[5m]) / rate(packhorse_store_flushes_total[5m]) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A flush takes over 250 ms on average, which delays every confirm.
      - alert: PackhorseCertificateExpires
        expr: packhorse_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The TLS certificate expires within 14 days.
      - alert: PackhorseNoStandby
        expr: packhorse_standbys == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The node has no standby to take over.
      - alert: PackhorseNoSynchronousReplica
        expr: >-
          packhorse_database_synchronous_replicas == 0
          unless ignoring (mode) packhorse_database_replication_info{mode="external"}
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The database has no synchronous replica.
      - alert: PackhorseOutboxStalled
        expr: packhorse_outbox_oldest_age_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A message has waited in the SQL outbox for over a minute.
      - alert: PackhorseNoMajority
        expr: packhorse_catalog_has_majority == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The node reaches no majority of its cluster, or no database, so definitions cannot change.
      - alert: PackhorseDiskFilling
        expr: >-
          packhorse_disk_free_bytes < 2 * packhorse_disk_watermark_bytes
          or predict_linear(packhorse_disk_free_bytes[30m], 2 * 3600) < packhorse_disk_watermark_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The data disk is nearly full, or will block producers within two hours.
      - alert: PackhorseMemoryHigh
        expr: packhorse_process_resident_memory_bytes > 0.9 * packhorse_process_memory_limit_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The broker uses over 90 % of its memory limit.
      - alert: PackhorseDescriptorsHigh
        expr: packhorse_process_open_fds > 0.8 * packhorse_process_max_fds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The broker uses over 80 % of its file descriptors.
  # Targets whose labels differ only in instance and pod count as one replica set. The rules use the leader's view of
  # the other members, because a member that is cut off sees all of them as down.
  - name: packhorse-replica-sets
    rules:
      - alert: PackhorseReplicaNoLeader
        expr: max without (instance, pod) (packhorse_replica_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The replica set has no leader, so it serves no clients.
      - alert: PackhorseReplicaNoRedundancy
        expr: min without (instance, pod) (packhorse_replica_tolerated_failures and packhorse_replica_leader == 1) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The replica set stops if one more member fails.
      - alert: PackhorseReplicaMemberDown
        expr: min without (instance, pod) (packhorse_replica_member_up and ignoring (member) packhorse_replica_leader == 1) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The leader cannot reach member {{ $labels.member }}.
      - alert: PackhorseReplicaLag
        # The lag in bytes cannot exceed the size of the log, which is smaller on a small volume.
        expr: >-
          max without (instance, pod) (
            (packhorse_replica_member_lag_bytes > 64 * 1024 * 1024 or packhorse_replica_member_lag_entries > 10000)
            and ignoring (member) packhorse_replica_leader == 1
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.member }} is far behind. Check its disk space, its disk and its network.
      - alert: PackhorseReplicaDamage
        # The alarm ends with the repair, but the disk still needs a check.
        expr: max_over_time(packhorse_alarm{code="replica-damage"}[1h]) == 1
        labels: {severity: warning}
        annotations:
          summary: This member has found signs of damage in its copy within the last hour. Check its disk.
