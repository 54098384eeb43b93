# For `promtool test rules`. Each broker is healthy for ten minutes and then develops one fault.
rule_files: [../../packaging/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="packhorse"}', values: '1x9 0x50'}
    alert_rule_test:
      - {alertname: PackhorseDown, eval_time: 7m, exp_alerts: []}
      - alertname: PackhorseDown
        eval_time: 45m
        exp_alerts:
          - exp_labels: {job: packhorse, severity: critical}
            exp_annotations: {summary: "Prometheus cannot scrape the broker."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_alarm{code="disk-full"}', values: '_x10 1x50'}
      - {series: 'packhorse_alarm{code="quorum-not-replicated"}', values: '1x60'}
      - {series: 'packhorse_alarm{code="replica-damage"}', values: '1x60'}
      - {series: 'packhorse_alarm{code="replica-degraded"}', values: '1x60'}
      - {series: 'packhorse_alarm{code="replica-no-majority"}', values: '1x60'}
    alert_rule_test:
      - {alertname: PackhorseAlarm, eval_time: 7m, exp_alerts: []}
      - alertname: PackhorseAlarm
        eval_time: 45m
        exp_alerts:
          - exp_labels: {code: disk-full, severity: critical}
            exp_annotations: {summary: "The alarm disk-full is active. The console says what to do."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_queue_detail_ready{queue="orders",role="work"}', values: '5x60'}
      - {series: 'packhorse_queue_detail_consumers{queue="orders",role="work"}', values: '1x9 0x50'}
      - {series: 'packhorse_queue_detail_moved_total{queue="orders",role="work"}', values: '0x60'}
      - {series: 'packhorse_queue_detail_ready{queue="bridged",role="work"}', values: '5x60'}
      - {series: 'packhorse_queue_detail_consumers{queue="bridged",role="work"}', values: '0x60'}
      - {series: 'packhorse_queue_detail_moved_total{queue="bridged",role="work"}', values: '0+9x60'}
    alert_rule_test:
      - {alertname: PackhorseNoConsumer, eval_time: 15m, exp_alerts: []}
      - alertname: PackhorseNoConsumer
        eval_time: 45m
        exp_alerts:
          - exp_labels: {queue: orders, role: work, severity: warning}
            exp_annotations: {summary: "Queue orders has messages and no consumer."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_queue_detail_oldest_age_seconds{queue="orders",role="work"}', values: '0+60x60'}
      - {series: 'packhorse_queue_detail_ready{queue="orders",role="work"}', values: '5x60'}
      - {series: 'packhorse_queue_detail_oldest_age_seconds{queue="DLQ",role="dead-letter"}', values: '0+60x60'}
      - {series: 'packhorse_queue_detail_ready{queue="DLQ",role="dead-letter"}', values: '5x60'}
    alert_rule_test:
      - {alertname: PackhorseOldMessages, eval_time: 10m, exp_alerts: []}
      - alertname: PackhorseOldMessages
        eval_time: 45m
        exp_alerts:
          - exp_labels: {queue: orders, role: work, severity: warning}
            exp_annotations: {summary: "Queue orders has a message that is older than 15 minutes."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_queue_detail_oldest_unacknowledged_age_seconds{queue="orders",role="work"}', values: '0+60x60'}
    alert_rule_test:
      - {alertname: PackhorseConsumerHangs, eval_time: 10m, exp_alerts: []}
      - alertname: PackhorseConsumerHangs
        eval_time: 45m
        exp_alerts:
          - exp_labels: {queue: orders, role: work, severity: warning}
            exp_annotations: {summary: "A consumer of orders has held a message for over 10 minutes."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_queue_detail_full{queue="orders",role="work"}', values: '0x9 1x50'}
    alert_rule_test:
      - {alertname: PackhorseQueueFull, eval_time: 10m, exp_alerts: []}
      - alertname: PackhorseQueueFull
        eval_time: 45m
        exp_alerts:
          - exp_labels: {queue: orders, role: work, severity: warning}
            exp_annotations: {summary: "Queue orders is at its limit."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_queue_detail_redelivered_total{queue="orders",role="work"}', values: '0x9 0+600x50'}
      - {series: 'packhorse_queue_detail_acknowledged_total{queue="orders",role="work"}', values: '0+600x60'}
    alert_rule_test:
      - {alertname: PackhorseRedeliveries, eval_time: 15m, exp_alerts: []}
      - alertname: PackhorseRedeliveries
        eval_time: 45m
        exp_alerts:
          - exp_labels: {queue: orders, role: work, severity: warning}
            exp_annotations: {summary: "Consumers of orders keep returning messages."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_dead_letters', values: '0x9 3x50'}
    alert_rule_test:
      - {alertname: PackhorseDeadLetters, eval_time: 20m, exp_alerts: []}
      - alertname: PackhorseDeadLetters
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "Dead letters are waiting to be retried or deleted."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_store_flush_seconds_total', values: '0+1x9 10+50x50'}
      - {series: 'packhorse_store_flushes_total', values: '0+100x60'}
    alert_rule_test:
      - {alertname: PackhorseSlowFlushes, eval_time: 15m, exp_alerts: []}
      - alertname: PackhorseSlowFlushes
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "A flush takes over 250 ms on average, which delays every confirm."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_tls_certificate_expiry_timestamp_seconds', values: '1210200x60'}
    alert_rule_test:
      - {alertname: PackhorseCertificateExpires, eval_time: 20m, exp_alerts: []}
      - alertname: PackhorseCertificateExpires
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "The TLS certificate expires within 14 days."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_standbys', values: '1x9 0x50'}
    alert_rule_test:
      - {alertname: PackhorseNoStandby, eval_time: 7m, exp_alerts: []}
      - alertname: PackhorseNoStandby
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "The node has no standby to take over."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_database_synchronous_replicas', values: '1x9 0x50'}
      - {series: 'packhorse_database_replication_info{mode="sync"}', values: '1x60'}
      - {series: 'packhorse_database_synchronous_replicas{instance="b"}', values: '0x60'}
      - {series: 'packhorse_database_replication_info{instance="b",mode="external"}', values: '1x60'}
    alert_rule_test:
      - {alertname: PackhorseNoSynchronousReplica, eval_time: 7m, exp_alerts: []}
      - alertname: PackhorseNoSynchronousReplica
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "The database has no synchronous replica."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_outbox_oldest_age_seconds', values: '0x9 60+60x50'}
    alert_rule_test:
      - {alertname: PackhorseOutboxStalled, eval_time: 7m, exp_alerts: []}
      - alertname: PackhorseOutboxStalled
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "A message has waited in the SQL outbox for over a minute."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_catalog_has_majority', values: '1x9 0x50'}
    alert_rule_test:
      - {alertname: PackhorseNoMajority, eval_time: 7m, exp_alerts: []}
      - alertname: PackhorseNoMajority
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "The node reaches no majority of its cluster, or no database, so definitions cannot change."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_disk_free_bytes', values: '10000x9 10000-100x50'}
      - {series: 'packhorse_disk_watermark_bytes', values: '1000x60'}
    alert_rule_test:
      - {alertname: PackhorseDiskFilling, eval_time: 7m, exp_alerts: []}
      - alertname: PackhorseDiskFilling
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "The data disk is nearly full, or will block producers within two hours."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_process_resident_memory_bytes', values: '50x9 95x50'}
      - {series: 'packhorse_process_memory_limit_bytes', values: '100x60'}
    alert_rule_test:
      - {alertname: PackhorseMemoryHigh, eval_time: 7m, exp_alerts: []}
      - alertname: PackhorseMemoryHigh
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "The broker uses over 90 % of its memory limit."}
  - interval: 1m
    input_series:
      - {series: 'packhorse_process_open_fds', values: '50x9 85x50'}
      - {series: 'packhorse_process_max_fds', values: '100x60'}
    alert_rule_test:
      - {alertname: PackhorseDescriptorsHigh, eval_time: 7m, exp_alerts: []}
      - alertname: PackhorseDescriptorsHigh
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "The broker uses over 80 % of its file descriptors."}
  # The leader of shop changes, and is then lost. The set depot keeps its leader.
  - interval: 1m
    input_series:
      - {series: 'packhorse_replica_leader{service="shop",instance="a",pod="a"}', values: '1x4 0x55'}
      - {series: 'packhorse_replica_leader{service="shop",instance="b",pod="b"}', values: '0x5 1x3 stale'}
      - {series: 'packhorse_replica_leader{service="depot",instance="c",pod="c"}', values: '1x60'}
      - {series: 'packhorse_replica_leader{service="depot",instance="d",pod="d"}', values: '0x60'}
    alert_rule_test:
      - {alertname: PackhorseReplicaNoLeader, eval_time: 5m, exp_alerts: []}
      - {alertname: PackhorseReplicaNoLeader, eval_time: 9m, exp_alerts: []}
      - alertname: PackhorseReplicaNoLeader
        eval_time: 12m
        exp_alerts:
          - exp_labels: {service: shop, severity: critical}
            exp_annotations: {summary: "The replica set has no leader, so it serves no clients."}
  # Follower b has a wrong view from the start. Then the leader loses c.
  - interval: 1m
    input_series:
      - {series: 'packhorse_replica_leader{instance="a"}', values: '1x60'}
      - {series: 'packhorse_replica_tolerated_failures{instance="a"}', values: '1x9 0x50'}
      - {series: 'packhorse_replica_member_up{instance="a",member="b"}', values: '1x60'}
      - {series: 'packhorse_replica_member_up{instance="a",member="c"}', values: '1x9 0x50'}
      - {series: 'packhorse_replica_leader{instance="b"}', values: '0x60'}
      - {series: 'packhorse_replica_tolerated_failures{instance="b"}', values: '0x60'}
      - {series: 'packhorse_replica_member_up{instance="b",member="c"}', values: '0x60'}
    alert_rule_test:
      - {alertname: PackhorseReplicaNoRedundancy, eval_time: 12m, exp_alerts: []}
      - {alertname: PackhorseReplicaMemberDown, eval_time: 12m, exp_alerts: []}
      - alertname: PackhorseReplicaNoRedundancy
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "The replica set stops if one more member fails."}
      - alertname: PackhorseReplicaMemberDown
        eval_time: 45m
        exp_alerts:
          - exp_labels: {member: c, severity: warning}
            exp_annotations: {summary: "The leader cannot reach member c."}
  # Member b falls behind by large changes, c by small ones, and d keeps up under load.
  - interval: 1m
    input_series:
      - {series: 'packhorse_replica_leader{instance="a"}', values: '1x60'}
      - {series: 'packhorse_replica_member_lag_bytes{instance="a",member="b"}', values: '0x9 100000000x50'}
      - {series: 'packhorse_replica_member_lag_entries{instance="a",member="b"}', values: '0x9 800x50'}
      - {series: 'packhorse_replica_member_lag_bytes{instance="a",member="c"}', values: '0x9 4000000x50'}
      - {series: 'packhorse_replica_member_lag_entries{instance="a",member="c"}', values: '0x9 20000x50'}
      - {series: 'packhorse_replica_member_lag_bytes{instance="a",member="d"}', values: '20000000x60'}
      - {series: 'packhorse_replica_member_lag_entries{instance="a",member="d"}', values: '1000x60'}
      - {series: 'packhorse_replica_leader{instance="b"}', values: '0x60'}
      - {series: 'packhorse_replica_member_lag_entries{instance="b",member="d"}', values: '20000x60'}
    alert_rule_test:
      - {alertname: PackhorseReplicaLag, eval_time: 15m, exp_alerts: []}
      - alertname: PackhorseReplicaLag
        eval_time: 45m
        exp_alerts:
          - exp_labels: {member: b, severity: warning}
            exp_annotations: {summary: "Member b is far behind. Check its disk space, its disk and its network."}
          - exp_labels: {member: c, severity: warning}
            exp_annotations: {summary: "Member c is far behind. Check its disk space, its disk and its network."}
  # The repair takes a minute.
  - interval: 1m
    input_series:
      - {series: 'packhorse_alarm{instance="b",code="replica-damage"}', values: '_x10 1 stale'}
    alert_rule_test:
      - {alertname: PackhorseReplicaDamage, eval_time: 7m, exp_alerts: []}
      - alertname: PackhorseReplicaDamage
        eval_time: 45m
        exp_alerts:
          - exp_labels: {instance: b, code: replica-damage, severity: warning}
            exp_annotations: {summary: "This member has found signs of damage in its copy within the last hour. Check its disk."}
      - {alertname: PackhorseReplicaDamage, eval_time: 75m, exp_alerts: []}
