# promtool test rules alerts_test.yml
#
# Each test has a series that fires the alert, and others that are close to it and do not. The names of the instances say
# what they are. Each test lists all alerts that have fired at any time, so one too many fails it as well.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: servers that only restart, idle or stand alone wake nobody
    interval: 1m
    input_series:
      # Restarted after 3 hours: down for 2 minutes, and all counters begin at zero.
      - { series: 'up{job="emberkeep", instance="restarted"}', values: '1x180 0 0 1x180' }
      - { series: 'process_start_time_seconds{job="emberkeep", instance="restarted"}', values: '1000x180 _ _ 30000x180' }
      - { series: 'emberkeep_keyspace_hits_total{job="emberkeep", instance="restarted"}', values: '900000+6000x180 _ _ 0+6000x180' }
      - { series: 'emberkeep_keyspace_misses_total{job="emberkeep", instance="restarted"}', values: '100000+600x180 _ _ 0+600x180' }
      - { series: 'emberkeep_evictions_total{job="emberkeep", instance="restarted", policy="s3fifo", reason="bytes"}', values: '9000000+10x180 _ _ 0+10x180' }
      - { series: 'emberkeep_evictions_total{job="emberkeep", instance="restarted", policy="s3fifo", reason="start"}', values: '0x180 _ _ 900000x180' }
      - { series: 'emberkeep_items{job="emberkeep", instance="restarted"}', values: '1000000x180 _ _ 100000x180' }
      - { series: 'emberkeep_http_requests_total{job="emberkeep", instance="restarted", method="GET", route="/v1/keys/{key}", status="2xx"}', values: '5000+600x180 _ _ 0+600x180' }
      - { series: 'emberkeep_http_requests_total{job="emberkeep", instance="restarted", method="GET", route="/v1/keys/{key}", status="5xx"}', values: '5000x180 _ _ 20x180' }
      - { series: 'emberkeep_redis_errors_total{job="emberkeep", instance="restarted"}', values: '90000x180 _ _ 50x180' }
      - { series: 'emberkeep_commands_total{job="emberkeep", instance="restarted", cmd="get"}', values: '900000+60x180 _ _ 0+60x180' }
      - { series: 'emberkeep_redis_rejected_connections_total{job="emberkeep", instance="restarted"}', values: '70x180 _ _ 0x180' }
      - { series: 'emberkeep_scrub_damaged_total{job="emberkeep", instance="restarted"}', values: '0x180 _ _ 0x180' }
      - { series: 'emberkeep_scrub_repaired_total{job="emberkeep", instance="restarted"}', values: '0x180 _ _ 0x180' }
      # Nobody uses it, except a health check that asks for one key that is not there.
      - { series: 'up{job="emberkeep", instance="idle"}', values: '1x360' }
      - { series: 'emberkeep_keyspace_hits_total{job="emberkeep", instance="idle"}', values: '5000x360' }
      - { series: 'emberkeep_keyspace_misses_total{job="emberkeep", instance="idle"}', values: '0+4x360' }
      - { series: 'emberkeep_hottest_key_ratio{job="emberkeep", instance="idle"}', values: '1x360' }
      - { series: 'emberkeep_wal_halted{job="emberkeep", instance="idle"}', values: '0x360' }
      - { series: 'emberkeep_disk_full{job="emberkeep", instance="idle"}', values: '0x360' }
      - { series: 'emberkeep_wal_unsynced_bytes{job="emberkeep", instance="idle"}', values: '0x360' }
      - { series: 'emberkeep_wal_fsync_duration_seconds_count{job="emberkeep", instance="idle"}', values: '500x360' }
      - { series: 'emberkeep_snapshots_total{job="emberkeep", instance="idle"}', values: '0x360' }
      - { series: 'emberkeep_snapshot_last_success_timestamp_seconds{job="emberkeep", instance="idle"}', values: '0x360' }
      - { series: 'emberkeep_recovery_replay_bytes{job="emberkeep", instance="idle"}', values: '60000x360' }
      - { series: 'emberkeep_memory_limit_bytes{job="emberkeep", instance="idle"}', values: '1073741824x360' }
      - { series: 'emberkeep_memory_bytes{job="emberkeep", instance="idle", kind="entries"}', values: '5000x360' }
      - { series: 'emberkeep_evictions_total{job="emberkeep", instance="idle", policy="s3fifo", reason="bytes"}', values: '0x360' }
      - { series: 'emberkeep_items{job="emberkeep", instance="idle"}', values: '0x360' }
      - { series: 'process_resident_memory_bytes{job="emberkeep", instance="idle"}', values: '9000000x360' }
      # A program of another job.
      - { series: 'up{job="shop", instance="shop"}', values: '0x360' }
      - { series: 'process_open_fds{job="shop", instance="shop"}', values: '99x360' }
      - { series: 'process_max_fds{job="shop", instance="shop"}', values: '100x360' }
    promql_expr_test:
      - { expr: 'last_over_time(ALERTS{alertstate="firing"}[8h])', eval_time: 6h, exp_samples: [] }

  - name: EmberkeepDown
    interval: 1m
    input_series:
      - { series: 'up{job="emberkeep", instance="dead"}', values: '1x10 0x20' }
      # A set of which one node is dead, and one of which all are.
      - { series: 'up{job="emberkeep", set="1", instance="one of a set"}', values: '1x10 0x20' }
      - { series: 'emberkeep_replica_set_has_primary{job="emberkeep", set="1", instance="one of a set"}', values: '1x10' }
      - { series: 'emberkeep_replica_set_has_primary{job="emberkeep", set="1", instance="its primary"}', values: '1x30' }
      - { series: 'up{job="emberkeep", set="2", instance="all of a set"}', values: '1x10 0x20' }
      - { series: 'emberkeep_replica_set_has_primary{job="emberkeep", set="2", instance="all of a set"}', values: '1x10' }
    promql_expr_test:
      - &firing
        expr: count by (alertname, instance) (last_over_time(ALERTS{alertstate="firing"}[8h]))
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="EmberkeepDown", instance="dead"}', value: 1 }
          - { labels: '{alertname="EmberkeepDown", instance="all of a set"}', value: 1 }
    # The texts as a person gets them.
    alert_rule_test:
      - alertname: EmberkeepDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: emberkeep, instance: dead }
            exp_annotations:
              summary: dead has not answered for 3 minutes
              action: Read the end of its log. It says why the server has stopped, or how far a long start has come.
              runbook: docs/monitoring.md#emberkeepdown-a-server-does-not-answer
          - exp_labels: { severity: critical, job: emberkeep, instance: all of a set, set: "2" }
            exp_annotations:
              summary: all of a set has not answered for 3 minutes
              action: Read the end of its log. It says why the server has stopped, or how far a long start has come.
              runbook: docs/monitoring.md#emberkeepdown-a-server-does-not-answer

  - name: EmberkeepRestarts
    interval: 1m
    input_series:
      - { series: 'process_start_time_seconds{job="emberkeep", instance="every 2 minutes"}', values: '100x10 200 200 300 300 400 400 500 500 500 500' }
      - { series: 'process_start_time_seconds{job="emberkeep", instance="three times"}', values: '100x10 200 200 300 300 400 400 400 400 400 400' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepRestarts", instance="every 2 minutes"}', value: 1 }]

  - name: EmberkeepNoPrimary
    interval: 1m
    input_series:
      - { series: 'emberkeep_replica_set_has_primary{job="emberkeep", instance="left alone"}', values: '1x10 0x20' }
      - { series: 'emberkeep_replica_set_has_primary{job="emberkeep", instance="after an election"}', values: '1x18 0 1x20' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepNoPrimary", instance="left alone"}', value: 1 }]

  - name: EmberkeepNodeMissing
    interval: 1m
    input_series:
      # Both living nodes report the third one: one alert.
      - { series: 'emberkeep_replica_set_nodes{job="emberkeep", set="1", instance="a", state="silent"}', values: '0 1x30' }
      - { series: 'emberkeep_replica_set_nodes{job="emberkeep", set="1", instance="b", state="silent"}', values: '0 1x30' }
      - { series: 'emberkeep_replica_set_nodes{job="emberkeep", set="1", instance="a", state="answering"}', values: '3 2x30' }
      # One node after the other was restarted.
      - { series: 'emberkeep_replica_set_nodes{job="emberkeep", set="2", instance="c", state="silent"}', values: '0x10 1 1 0 1 1 0 1 1 0x20' }
    promql_expr_test:
      - <<: *firing
        expr: count by (alertname, set) (last_over_time(ALERTS{alertstate="firing"}[8h]))
        exp_samples: [{ labels: '{alertname="EmberkeepNodeMissing", set="1"}', value: 1 }]

  # alerts_timing_test.yml has its seconds.
  - name: EmberkeepWritesBlocked
    interval: 1m
    input_series:
      - { series: 'emberkeep_replica_set_writable{job="emberkeep", set="stalled", instance="a"}', values: '1x10 0x20' }
      - { series: 'emberkeep_replica_set_writable{job="emberkeep", set="stalled", instance="b"}', values: '1x10 0x20' }
      - { series: 'emberkeep_replica_set_writable{job="emberkeep", set="one is cut off", instance="c"}', values: '1x10 0x20' }
      - { series: 'emberkeep_replica_set_writable{job="emberkeep", set="one is cut off", instance="d"}', values: '1x30' }
      - { series: 'emberkeep_replica_set_writable{job="emberkeep", set="failover", instance="e"}', values: '1x10 0 1x20' }
    promql_expr_test:
      - <<: *firing
        expr: count by (alertname, set) (last_over_time(ALERTS{alertstate="firing"}[8h]))
        exp_samples: [{ labels: '{alertname="EmberkeepWritesBlocked", set="stalled"}', value: 1 }]

  - name: EmberkeepNodeBroken
    interval: 1m
    input_series:
      - { series: 'emberkeep_replica_set_nodes{job="emberkeep", set="1", instance="a", state="broken"}', values: '0 1x30' }
      - { series: 'emberkeep_replica_set_nodes{job="emberkeep", set="1", instance="b", state="broken"}', values: '0 1x30' }
      - { series: 'emberkeep_replica_set_nodes{job="emberkeep", set="2", instance="c", state="broken"}', values: '0x10 1 0x20' }
    promql_expr_test:
      - <<: *firing
        expr: count by (alertname, set) (last_over_time(ALERTS{alertstate="firing"}[8h]))
        exp_samples: [{ labels: '{alertname="EmberkeepNodeBroken", set="1"}', value: 1 }]

  - name: EmberkeepNodeDiskSlow
    interval: 15s
    input_series:
      - { series: 'emberkeep_replica_set_disk_delay_seconds{job="emberkeep", instance="stalled"}', values: '0x40 5+15x80' }
      - { series: 'emberkeep_replica_set_disk_delay_seconds{job="emberkeep", instance="slow"}', values: '0x40 0.3x80' }
      - { series: 'emberkeep_replica_set_disk_delay_seconds{job="emberkeep", instance="one hiccup"}', values: '0x40 9 24 0x80' }
      - { series: 'emberkeep_replica_set_disk_delay_seconds{job="emberkeep", instance="hard disk"}', values: '0.02x120' }
    promql_expr_test:
      - <<: *firing
        exp_samples:
          - { labels: '{alertname="EmberkeepNodeDiskSlow", instance="stalled"}', value: 1 }
          - { labels: '{alertname="EmberkeepNodeDiskSlow", instance="slow"}', value: 1 }

  - name: EmberkeepErrors
    interval: 1m
    input_series:
      - { series: 'emberkeep_http_requests_total{job="emberkeep", instance="fails", method="PUT", route="/v1/keys/{key}", status="5xx"}', values: '0+60x30' }
      - { series: 'emberkeep_http_requests_total{job="emberkeep", instance="fails", method="GET", route="/v1/keys/{key}", status="2xx"}', values: '0+600x30' }
      - { series: 'emberkeep_http_requests_total{job="emberkeep", instance="during an election", method="PUT", route="/v1/keys/{key}", status="5xx"}', values: '0x20 100x20' }
      - { series: 'emberkeep_http_requests_total{job="emberkeep", instance="during an election", method="PUT", route="/v1/keys/{key}", status="2xx"}', values: '0+60x40' }
      - { series: 'emberkeep_http_requests_total{job="emberkeep", instance="asked for what is not there", method="GET", route="/v1/keys/{key}", status="4xx"}', values: '0+600x30' }
      - { series: 'emberkeep_http_requests_total{job="emberkeep", instance="one in a hundred", method="PUT", route="/v1/keys/{key}", status="5xx"}', values: '0+60x30' }
      - { series: 'emberkeep_http_requests_total{job="emberkeep", instance="one in a hundred", method="GET", route="/v1/keys/{key}", status="2xx"}', values: '0+6000x30' }
      # A load balancer asks a replica that is still copying whether it is ready.
      - { series: 'emberkeep_http_requests_total{job="emberkeep", instance="not ready", method="GET", route="/readyz", status="5xx"}', values: '0+60x30' }
      - { series: 'emberkeep_http_requests_total{job="emberkeep", instance="one request a minute", method="PUT", route="/v1/keys/{key}", status="5xx"}', values: '0+1x30' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepErrors", instance="fails"}', value: 1 }]

  - name: EmberkeepRedisErrors
    interval: 1m
    input_series:
      - { series: 'emberkeep_redis_errors_total{job="emberkeep", instance="wrong commands"}', values: '0+300x30' }
      - { series: 'emberkeep_commands_total{job="emberkeep", instance="wrong commands", cmd="get"}', values: '0+600x30' }
      - { series: 'emberkeep_redis_errors_total{job="emberkeep", instance="a few"}', values: '0+300x30' }
      - { series: 'emberkeep_commands_total{job="emberkeep", instance="a few", cmd="get"}', values: '0+6000x30' }
      - { series: 'emberkeep_redis_errors_total{job="emberkeep", instance="somebody who types"}', values: '0+6x30' }
      - { series: 'emberkeep_commands_total{job="emberkeep", instance="somebody who types", cmd="get"}', values: '0+12x30' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepRedisErrors", instance="wrong commands"}', value: 1 }]

  - name: EmberkeepConnectionsRefused
    interval: 1m
    input_series:
      - { series: 'emberkeep_redis_rejected_connections_total{job="emberkeep", instance="too many clients"}', values: '0+5x30' }
      - { series: 'emberkeep_redis_rejected_connections_total{job="emberkeep", instance="a burst"}', values: '0x10 500x20' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepConnectionsRefused", instance="too many clients"}', value: 1 }]

  - name: EmberkeepFileDescriptors
    interval: 1m
    input_series:
      - { series: 'process_open_fds{job="emberkeep", instance="ulimit 1024"}', values: '900x30' }
      - { series: 'process_max_fds{job="emberkeep", instance="ulimit 1024"}', values: '1024x30' }
      - { series: 'process_open_fds{job="emberkeep", instance="all connections"}', values: '14400x30' }
      - { series: 'process_max_fds{job="emberkeep", instance="all connections"}', values: '65536x30' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepFileDescriptors", instance="ulimit 1024"}', value: 1 }]

  - name: EmberkeepLogStopped
    interval: 1m
    input_series:
      # Seen once before the process ended.
      - { series: 'emberkeep_wal_halted{job="emberkeep", instance="disk failed"}', values: '0x15 1 _ _ 0x20' }
      - { series: 'emberkeep_wal_halted{job="emberkeep", instance="works"}', values: '0x40' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepLogStopped", instance="disk failed"}', value: 1 }]

  - name: EmberkeepDiskFull
    interval: 1m
    input_series:
      - { series: 'emberkeep_disk_full{job="emberkeep", instance="full"}', values: '0x10 1x20' }
      - { series: 'emberkeep_disk_full{job="emberkeep", instance="made room at once"}', values: '0x19 1 0x10' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepDiskFull", instance="full"}', value: 1 }]

  - name: EmberkeepTierFailing
    interval: 1m
    input_series:
      - { series: 'emberkeep_tier_failing{job="emberkeep", instance="full"}', values: '0x10 1x20' }
      - { series: 'emberkeep_tier_failing{job="emberkeep", instance="stalled once"}', values: '0x19 1 0x10' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepTierFailing", instance="full"}', value: 1 }]

  - name: EmberkeepUnsyncedData
    interval: 1m
    input_series:
      - { series: 'emberkeep_wal_unsynced_bytes{job="emberkeep", instance="hangs"}', values: '0x10 5000x20' }
      - { series: 'emberkeep_wal_fsync_duration_seconds_count{job="emberkeep", instance="hangs"}', values: '5000+60x10 5600x20' }
      - { series: 'emberkeep_snapshots_total{job="emberkeep", instance="hangs"}', values: '3x30' }
      - { series: 'emberkeep_wal_unsynced_bytes{job="emberkeep", instance="for a moment"}', values: '0x10 5000 0x20' }
      - { series: 'emberkeep_wal_fsync_duration_seconds_count{job="emberkeep", instance="for a moment"}', values: '5000x30' }
      - { series: 'emberkeep_snapshots_total{job="emberkeep", instance="for a moment"}', values: '3x30' }
      # Each scrape meets a write that is not synced yet.
      - { series: 'emberkeep_wal_unsynced_bytes{job="emberkeep", instance="busy"}', values: '5000x30' }
      - { series: 'emberkeep_wal_fsync_duration_seconds_count{job="emberkeep", instance="busy"}', values: '5000+60x30' }
      - { series: 'emberkeep_snapshots_total{job="emberkeep", instance="busy"}', values: '3x30' }
      - { series: 'emberkeep_wal_unsynced_bytes{job="emberkeep", instance="--fsync never"}', values: '5000+5000x30' }
      - { series: 'emberkeep_wal_fsync_duration_seconds_count{job="emberkeep", instance="--fsync never"}', values: '3x30' }
      - { series: 'emberkeep_snapshots_total{job="emberkeep", instance="--fsync never"}', values: '3x30' }
      - { series: 'emberkeep_wal_unsynced_bytes{job="emberkeep", instance="in a set"}', values: '5000+5000x30' }
      - { series: 'emberkeep_wal_fsync_duration_seconds_count{job="emberkeep", instance="in a set"}', values: '5000x30' }
      - { series: 'emberkeep_snapshots_total{job="emberkeep", instance="in a set"}', values: '3x30' }
      - { series: 'emberkeep_replica_set_has_primary{job="emberkeep", instance="in a set"}', values: '1x30' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepUnsyncedData", instance="hangs"}', value: 1 }]

  - name: EmberkeepDamagedData and EmberkeepDamageRepaired
    interval: 1m
    input_series:
      - { series: 'emberkeep_scrub_damaged_total{job="emberkeep", instance="damaged"}', values: '0x10 1x100' }
      - { series: 'emberkeep_scrub_repaired_total{job="emberkeep", instance="damaged"}', values: '0x110' }
      - { series: 'emberkeep_scrub_damaged_total{job="emberkeep", instance="repaired"}', values: '0x10 1x100' }
      - { series: 'emberkeep_scrub_repaired_total{job="emberkeep", instance="repaired"}', values: '0x20 1x90' }
    promql_expr_test:
      - <<: *firing
        eval_time: 90m
        exp_samples:
          - { labels: '{alertname="EmberkeepDamagedData", instance="damaged"}', value: 1 }
          - { labels: '{alertname="EmberkeepDamageRepaired", instance="repaired"}', value: 1 }

  - name: EmberkeepSnapshotOverdue
    interval: 1m
    input_series:
      # The limit is 10 GiB, so 16 GiB are too much.
      - { series: 'emberkeep_recovery_replay_bytes{job="emberkeep", instance="no snapshots"}', values: '18000000000x90' }
      - { series: 'emberkeep_memory_limit_bytes{job="emberkeep", instance="no snapshots"}', values: '10737418240x90' }
      - { series: 'emberkeep_recovery_replay_bytes{job="emberkeep", instance="while one is taken"}', values: '18000000000x30 10000000000x60' }
      - { series: 'emberkeep_memory_limit_bytes{job="emberkeep", instance="while one is taken"}', values: '10737418240x90' }
      - { series: 'emberkeep_recovery_replay_bytes{job="emberkeep", instance="full cache, and the most log"}', values: '14000000000x90' }
      - { series: 'emberkeep_memory_limit_bytes{job="emberkeep", instance="full cache, and the most log"}', values: '10737418240x90' }
    promql_expr_test:
      - <<: *firing
        eval_time: 80m
        exp_samples: [{ labels: '{alertname="EmberkeepSnapshotOverdue", instance="no snapshots"}', value: 1 }]

  - name: EmberkeepSnapshotFailing, EmberkeepBackupOld and EmberkeepCertificateExpiring
    interval: 1m
    input_series:
      - { series: 'emberkeep_snapshot_last_failed{job="emberkeep", instance="no room"}', values: '0x10 1x80' }
      - { series: 'emberkeep_snapshot_last_failed{job="emberkeep", instance="failed once"}', values: '0x10 1 1 0x80' }
      - { series: 'emberkeep_backup_last_success_timestamp_seconds{job="emberkeep", instance="cron is off"}', values: '0x90' }
      - { series: 'emberkeep_backup_last_success_timestamp_seconds{job="emberkeep", instance="hourly"}', values: '0x62 3600x30' }
      - { series: 'emberkeep_tls_certificate_expiry_timestamp_seconds{job="emberkeep", instance="a week left"}', values: '604800x90' }
      - { series: 'emberkeep_tls_certificate_expiry_timestamp_seconds{job="emberkeep", instance="a month left"}', values: '2592000x90' }
    promql_expr_test:
      - <<: *firing
        eval_time: 85m
        exp_samples:
          - { labels: '{alertname="EmberkeepSnapshotFailing", instance="no room"}', value: 1 }
          - { labels: '{alertname="EmberkeepBackupOld", instance="cron is off"}', value: 1 }
          - { labels: '{alertname="EmberkeepCertificateExpiring", instance="a week left"}', value: 1 }

  - name: EmberkeepReplicaBehind
    interval: 1m
    input_series:
      - { series: 'emberkeep_replica_staleness_seconds{job="emberkeep", instance="cut off"}', values: '0x5 0+60x30' }
      - { series: 'emberkeep_replica_staleness_seconds{job="emberkeep", instance="a moment late"}', values: '0.2x10 90 0.2x30' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepReplicaBehind", instance="cut off"}', value: 1 }]

  - name: EmberkeepSlowSyncs
    interval: 1m
    input_series:
      # One in ten takes longer than 0.2 s.
      - { series: 'emberkeep_acknowledgement_duration_seconds_bucket{job="emberkeep", instance="slow", le="0.1024"}', values: '0+90x30' }
      - { series: 'emberkeep_acknowledgement_duration_seconds_bucket{job="emberkeep", instance="slow", le="0.2048"}', values: '0+90x30' }
      - { series: 'emberkeep_acknowledgement_duration_seconds_bucket{job="emberkeep", instance="slow", le="+Inf"}', values: '0+100x30' }
      - { series: 'emberkeep_acknowledgement_duration_seconds_count{job="emberkeep", instance="slow"}', values: '0+100x30' }
      - { series: 'emberkeep_acknowledgement_duration_seconds_bucket{job="emberkeep", instance="fast", le="0.0512"}', values: '0+100x30' }
      - { series: 'emberkeep_acknowledgement_duration_seconds_bucket{job="emberkeep", instance="fast", le="+Inf"}', values: '0+100x30' }
      - { series: 'emberkeep_acknowledgement_duration_seconds_count{job="emberkeep", instance="fast"}', values: '0+100x30' }
      - { series: 'emberkeep_acknowledgement_duration_seconds_bucket{job="emberkeep", instance="two writes a minute", le="0.1024"}', values: '0x30' }
      - { series: 'emberkeep_acknowledgement_duration_seconds_bucket{job="emberkeep", instance="two writes a minute", le="+Inf"}', values: '0+2x30' }
      - { series: 'emberkeep_acknowledgement_duration_seconds_count{job="emberkeep", instance="two writes a minute"}', values: '0+2x30' }
    promql_expr_test:
      - <<: *firing
        eval_time: 25m
        exp_samples: [{ labels: '{alertname="EmberkeepSlowSyncs", instance="slow"}', value: 1 }]

  - name: EmberkeepHitRatioDropped
    interval: 1m
    input_series:
      # From 90 % to 45 %, and from 90 % to 85 %.
      - { series: 'emberkeep_keyspace_hits_total{job="emberkeep", instance="halved"}', values: '0+9000x300 2700000+4500x120' }
      - { series: 'emberkeep_keyspace_misses_total{job="emberkeep", instance="halved"}', values: '0+1000x300 300000+5500x120' }
      - { series: 'emberkeep_keyspace_hits_total{job="emberkeep", instance="a little less"}', values: '0+9000x300 2700000+8500x120' }
      - { series: 'emberkeep_keyspace_misses_total{job="emberkeep", instance="a little less"}', values: '0+1000x300 300000+1500x120' }
      - { series: 'emberkeep_keyspace_hits_total{job="emberkeep", instance="at night"}', values: '0+9000x300 2700000x120' }
      - { series: 'emberkeep_keyspace_misses_total{job="emberkeep", instance="at night"}', values: '0+1000x300 300000+4x120' }
    promql_expr_test:
      - <<: *firing
        eval_time: 390m
        exp_samples: [{ labels: '{alertname="EmberkeepHitRatioDropped", instance="halved"}', value: 1 }]

  - name: EmberkeepEvictionStorm
    interval: 1m
    input_series:
      - { series: 'emberkeep_evictions_total{job="emberkeep", instance="too small", policy="s3fifo", reason="bytes"}', values: '0+10000x60' }
      - { series: 'emberkeep_items{job="emberkeep", instance="too small"}', values: '100000x60' }
      - { series: 'emberkeep_evictions_total{job="emberkeep", instance="a bulk load", policy="s3fifo", reason="bytes"}', values: '0x10 100000x50' }
      - { series: 'emberkeep_items{job="emberkeep", instance="a bulk load"}', values: '100000x60' }
      - { series: 'emberkeep_evictions_total{job="emberkeep", instance="full", policy="s3fifo", reason="bytes"}', values: '0+1000x60' }
      - { series: 'emberkeep_items{job="emberkeep", instance="full"}', values: '100000x60' }
    promql_expr_test:
      - <<: *firing
        eval_time: 40m
        exp_samples: [{ labels: '{alertname="EmberkeepEvictionStorm", instance="too small"}', value: 1 }]

  - name: EmberkeepNearlyFull
    interval: 1m
    input_series:
      - { series: 'emberkeep_memory_unevictable_bytes{job="emberkeep", instance="a store"}', values: '95x30' }
      - { series: 'emberkeep_memory_limit_bytes{job="emberkeep", instance="a store"}', values: '100x30' }
      - { series: 'emberkeep_memory_unevictable_bytes{job="emberkeep", instance="a cache"}', values: '50x30' }
      - { series: 'emberkeep_memory_limit_bytes{job="emberkeep", instance="a cache"}', values: '100x30' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepNearlyFull", instance="a store"}', value: 1 }]

  - name: EmberkeepMemoryHigh
    interval: 1m
    input_series:
      - { series: 'process_resident_memory_bytes{job="emberkeep", instance="twice the limit"}', values: '2147483648x30' }
      - { series: 'emberkeep_memory_limit_bytes{job="emberkeep", instance="twice the limit"}', values: '1073741824x30' }
      - { series: 'process_resident_memory_bytes{job="emberkeep", instance="full"}', values: '1200000000x30' }
      - { series: 'emberkeep_memory_limit_bytes{job="emberkeep", instance="full"}', values: '1073741824x30' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepMemoryHigh", instance="twice the limit"}', value: 1 }]

  - name: EmberkeepHotKey
    interval: 1m
    input_series:
      - { series: 'emberkeep_hottest_key_ratio{job="emberkeep", instance="one key"}', values: '0.7x30' }
      - { series: 'emberkeep_keyspace_hits_total{job="emberkeep", instance="one key"}', values: '0+600000x30' }
      - { series: 'emberkeep_keyspace_misses_total{job="emberkeep", instance="one key"}', values: '0x30' }
      - { series: 'emberkeep_hottest_key_ratio{job="emberkeep", instance="for 5 minutes"}', values: '0.01x10 0.7x5 0.01x15' }
      - { series: 'emberkeep_keyspace_hits_total{job="emberkeep", instance="for 5 minutes"}', values: '0+600000x30' }
      - { series: 'emberkeep_keyspace_misses_total{job="emberkeep", instance="for 5 minutes"}', values: '0x30' }
      - { series: 'emberkeep_hottest_key_ratio{job="emberkeep", instance="little load"}', values: '0.7x30' }
      - { series: 'emberkeep_keyspace_hits_total{job="emberkeep", instance="little load"}', values: '0+6000x30' }
      - { series: 'emberkeep_keyspace_misses_total{job="emberkeep", instance="little load"}', values: '0x30' }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="EmberkeepHotKey", instance="one key"}', value: 1 }]
