# Alerts for Prometheus. Each says what has happened and what to do next, and names the section of the manual
# that says more.
#
#   severity critical   wakes somebody: clients are affected or data is at risk, and no program will repair it
#   severity warning    somebody looks at it on the next working day
#
# The rules expect the job name `emberkeep`, as in docs/metrics.md. If there are several replica sets, give the targets
# of each a label `set` of its own.
groups:
  - name: emberkeep-writes
    interval: 1s
    rules:
      # Fires within 10 s if the nodes are scraped every 2 s, and otherwise 4 s after the second scrape. One sample is not
      # enough (idelta): at a long interval it may have met a failover. A node that is cut off or has just started wakes
      # nobody while another node of its set commits.
      - alert: EmberkeepWritesBlocked
        expr: |
          count by (job, set) (emberkeep_replica_set_writable == 0 and idelta(emberkeep_replica_set_writable[5m]) == 0)
          unless on (job, set) emberkeep_replica_set_writable == 1
        for: 3s
        labels: { severity: critical }
        annotations:
          summary: "A replica set cannot commit writes"
          action: "Run `emberkeep cluster status`. It names the cause: silent nodes, full or stalled disks, or bad links."
          runbook: docs/monitoring.md#emberkeepwritesblocked-a-replica-set-cannot-commit

  - name: emberkeep-service
    rules:
      # One silent node of a replica set wakes nobody while another node of the set knows a primary.
      - alert: EmberkeepDown
        expr: |
          up{job="emberkeep"} == 0
          unless on (job, instance) (
            last_over_time(emberkeep_replica_set_has_primary[1d])
            and on (job, set) emberkeep_replica_set_has_primary == 1
          )
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has not answered for 3 minutes"
          action: Read the end of its log. It says why the server has stopped, or how far a long start has come.
          runbook: docs/monitoring.md#emberkeepdown-a-server-does-not-answer

      - alert: EmberkeepRestarts
        expr: changes(process_start_time_seconds{job="emberkeep"}[30m]) > 3
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} was restarted {{ $value }} times in half an hour"
          action: Read the last lines before a restart in its log. They name the cause and the exit code.
          runbook: docs/monitoring.md#emberkeeprestarts-a-server-restarts-again-and-again

      - alert: EmberkeepNoPrimary
        expr: emberkeep_replica_set_has_primary == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no primary and takes no writes"
          action: "Run `emberkeep cluster status`. Start the nodes that it calls silent."
          runbook: docs/monitoring.md#emberkeepnoprimary-a-replica-set-takes-no-writes

      - alert: EmberkeepNodeMissing
        expr: max without (instance) (emberkeep_replica_set_nodes{state="silent"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A replica set misses {{ $value }} of its nodes"
          action: "Run `emberkeep cluster status`. Start the silent node again, or replace it."
          runbook: docs/monitoring.md#emberkeepnodemissing-a-node-of-a-replica-set-is-silent

      - alert: EmberkeepNodeBroken
        expr: max without (instance) (emberkeep_replica_set_nodes{state="broken"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "In a replica set {{ $value }} of the nodes answer, but cannot do their part"
          action: "Run `emberkeep cluster status`. It names the node and its problem. Repair or replace that node."
          runbook: docs/monitoring.md#emberkeepnodebroken-a-node-of-a-replica-set-cannot-do-its-part

      - alert: EmberkeepErrors
        expr: |
          sum without (method, route, status) (rate(emberkeep_http_requests_total{status="5xx", route!~"/health|/readyz"}[5m]))
          / sum without (method, route, status) (rate(emberkeep_http_requests_total{route!~"/health|/readyz"}[5m]))
          > 0.05
          and sum without (method, route, status) (rate(emberkeep_http_requests_total{status="5xx", route!~"/health|/readyz"}[5m])) > 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value | humanizePercentage }} of the HTTP requests"
          action: Look at the errors by code on the board, or in emberkeep_http_errors_total.
          runbook: docs/monitoring.md#emberkeeperrors-http-requests-fail

      - alert: EmberkeepRedisErrors
        expr: |
          rate(emberkeep_redis_errors_total[5m])
          / on (job, instance) group_left sum by (job, instance) (rate(emberkeep_commands_total[5m]))
          > 0.1
          and rate(emberkeep_redis_errors_total[5m]) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} answers {{ $value | humanizePercentage }} of the Redis commands with an error"
          action: "Run `redis-cli INFO commandstats`: failed_calls counts the errors of each command."
          runbook: docs/monitoring.md#emberkeeprediserrors-redis-commands-fail

      - alert: EmberkeepConnectionsRefused
        expr: increase(emberkeep_redis_rejected_connections_total[5m]) > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses Redis clients because there are too many connections"
          action: "Find the program that opens them: `redis-cli CLIENT LIST`."
          runbook: docs/monitoring.md#emberkeepconnectionsrefused-too-many-connections

      - alert: EmberkeepFileDescriptors
        expr: process_open_fds{job="emberkeep"} / process_max_fds{job="emberkeep"} > 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors"
          action: Raise LimitNOFILE (systemd) or `ulimit -n` to 16384 or more, and restart the server.
          runbook: docs/monitoring.md#emberkeepfiledescriptors-few-file-descriptors-are-left

  - name: emberkeep-data
    rules:
      # The process ends 5 seconds after this, so a scrape may miss it. Then EmberkeepDown or EmberkeepRestarts reports it.
      - alert: EmberkeepLogStopped
        expr: max_over_time(emberkeep_wal_halted[15m]) == 1
        labels: { severity: critical }
        annotations:
          summary: "The log of {{ $labels.instance }} has stopped: a write or sync has failed"
          action: Check the disk with `dmesg`. Move the data to another disk before you trust this one again.
          runbook: docs/monitoring.md#emberkeeplogstopped-the-disk-has-refused-a-write

      - alert: EmberkeepDiskFull
        expr: emberkeep_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses writes because its disk is full"
          action: Free space on the disk of the data directory, or delete keys. Writes resume by themselves.
          runbook: docs/monitoring.md#emberkeepdiskfull-writes-are-refused

      - alert: EmberkeepTierFailing
        expr: emberkeep_tier_failing == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disk of the SSD tier of {{ $labels.instance }} is full, hangs or refuses writes"
          action: Free space on that disk, or restart the node with another --tier-dir. Nothing is lost.
          runbook: docs/monitoring.md#emberkeeptierfailing-the-disk-of-the-tier-has-a-fault

      # A server with `--fsync never` syncs only for snapshots, and a replica set keeps unsynced writes in its ledger:
      # neither is at risk. EmberkeepNodeDiskSlow watches the disks of a replica set.
      - alert: EmberkeepUnsyncedData
        expr: |
          emberkeep_wal_unsynced_bytes > 0
          unless on (job, instance) increase(emberkeep_wal_fsync_duration_seconds_count[2m]) > 0
          unless on (job, instance) emberkeep_wal_fsync_duration_seconds_count <= 10 * (1 + emberkeep_snapshots_total)
          unless on (job, instance) emberkeep_replica_set_has_primary
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B that it could not sync for minutes"
          action: The disk hangs. Check it with `dmesg`, and promote a replica if there is one.
          runbook: docs/monitoring.md#emberkeepunsynceddata-the-disk-hangs

      # The other nodes hide one slow disk from clients, until one of them fails. The median ignores single slow writes.
      - alert: EmberkeepNodeDiskSlow
        expr: quantile_over_time(0.5, emberkeep_replica_set_disk_delay_seconds[3m]) > 0.1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow or has stalled: a write takes {{ $value | humanizeDuration }}"
          action: Check the disk with `dmesg`, and look for other programs that write to it. Replace the node if it stays slow.
          runbook: docs/monitoring.md#emberkeepnodediskslow-one-node-of-a-replica-set-has-a-slow-disk

      - alert: EmberkeepDamagedData
        expr: emberkeep_scrub_damaged_total > emberkeep_scrub_repaired_total
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has damaged files that it could not repair"
          action: "Do not stop the server. Its memory has the data: run `curl -X POST localhost:8080/v1/snapshots?wait=true`."
          runbook: docs/monitoring.md#emberkeepdamageddata-damage-that-is-not-repaired

      - alert: EmberkeepDamageRepaired
        expr: increase(emberkeep_scrub_repaired_total[1d]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found and repaired damaged files"
          action: Nothing is lost. Check the disk and replace it if this happens again.
          runbook: docs/monitoring.md#emberkeepdamagerepaired-the-disk-has-damaged-files

      # A snapshot is due after 2 GiB of log at the latest (--max-replay), and is not much larger than the data in memory.
      - alert: EmberkeepSnapshotOverdue
        expr: emberkeep_recovery_replay_bytes > 1.2 * emberkeep_memory_limit_bytes + 4 * 1024 ^ 3
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "A restart of {{ $labels.instance }} would read {{ $value | humanize1024 }}B: there is no recent snapshot"
          action: "Search its log for `no snapshot`. The line names the cause."
          runbook: docs/monitoring.md#emberkeepsnapshotoverdue-there-is-no-recent-snapshot

      - alert: EmberkeepSnapshotFailing
        expr: emberkeep_snapshot_last_failed == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot take a snapshot, so its log keeps growing"
          action: "Run `emberkeep health` there. The check `snapshot` names the cause."
          runbook: docs/monitoring.md#emberkeepsnapshotfailing-the-last-snapshot-has-failed

      # For a backup every five minutes. A node that was never backed up has no such metric.
      - alert: EmberkeepBackupOld
        expr: time() - emberkeep_backup_last_success_timestamp_seconds > 3600
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The last complete backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          action: "Run the backup command by hand. It names the cause."
          runbook: docs/monitoring.md#emberkeepbackupold-there-is-no-recent-backup

      - alert: EmberkeepCertificateExpiring
        expr: emberkeep_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} has {{ $value | humanizeDuration }} left"
          action: "Replace the files of --tls-cert and --tls-key. No restart is needed."
          runbook: docs/monitoring.md#emberkeepcertificateexpiring-the-tls-certificate-ends-soon

      - alert: EmberkeepReplicaBehind
        expr: emberkeep_replica_staleness_seconds > 60
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The data of the replica {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          action: "Run `curl localhost:8080/health` on the replica. It says why it does not follow."
          runbook: docs/monitoring.md#emberkeepreplicabehind-a-replica-does-not-keep-up

      # What clients feel of the syncs. In a replica set the disks of a majority are in it, which no metric of syncs shows.
      - alert: EmberkeepSlowSyncs
        expr: |
          histogram_quantile(0.99, rate(emberkeep_acknowledgement_duration_seconds_bucket[5m])) > 0.1
          and rate(emberkeep_acknowledgement_duration_seconds_count[5m]) > 0.1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "One reply in a hundred waits {{ $value | humanizeDuration }} for the disk of {{ $labels.instance }}"
          action: "Run `emberkeep doctor --data-dir DIR` there, and look for other programs that write to this disk."
          runbook: docs/monitoring.md#emberkeepslowsyncs-the-disk-is-slow

  - name: emberkeep-cache
    rules:
      - alert: EmberkeepHitRatioDropped
        expr: |
          rate(emberkeep_keyspace_hits_total[30m])
          / (rate(emberkeep_keyspace_hits_total[30m]) + rate(emberkeep_keyspace_misses_total[30m]))
          < 0.8 * rate(emberkeep_keyspace_hits_total[1d])
          / (rate(emberkeep_keyspace_hits_total[1d]) + rate(emberkeep_keyspace_misses_total[1d]))
          and rate(emberkeep_keyspace_hits_total[30m]) + rate(emberkeep_keyspace_misses_total[30m]) > 10
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Only {{ $value | humanizePercentage }} of the reads on {{ $labels.instance }} find their key, a fifth less than in the last day"
          action: Compare evictions, expiries and the memory limit on the board with yesterday.
          runbook: docs/monitoring.md#emberkeephitratiodropped-more-reads-miss

      # Evictions of a start are one event, not a rate.
      - alert: EmberkeepEvictionStorm
        expr: |
          sum without (policy, reason) (increase(emberkeep_evictions_total{reason!="start"}[10m]))
          > 0.5 * emberkeep_items
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} evicts half of its entries every 10 minutes"
          action: Raise --max-memory, or write less that is read only once.
          runbook: docs/monitoring.md#emberkeepevictionstorm-entries-leave-within-minutes

      # A cache of evictable entries is full on purpose.
      - alert: EmberkeepNearlyFull
        expr: |
          emberkeep_memory_unevictable_bytes / emberkeep_memory_limit_bytes > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value | humanizePercentage }} full of entries that it cannot evict: it will refuse writes"
          action: Raise --max-memory, or delete entries.
          runbook: docs/monitoring.md#emberkeepnearlyfull-a-store-without-eviction-fills-up

      - alert: EmberkeepMemoryHigh
        expr: |
          process_resident_memory_bytes{job="emberkeep"}
          > on (job, instance) 1.25 * emberkeep_memory_limit_bytes + 512 * 1024 ^ 2
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanize1024 }}B, much more than --max-memory allows for"
          action: Check that the machine or container has room, and read `curl localhost:8080/v1/stats`.
          runbook: docs/monitoring.md#emberkeepmemoryhigh-the-process-is-larger-than-planned

      - alert: EmberkeepHotKey
        expr: |
          emberkeep_hottest_key_ratio > 0.5
          and rate(emberkeep_keyspace_hits_total[5m]) + rate(emberkeep_keyspace_misses_total[5m]) > 1000
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the reads on {{ $labels.instance }} go to one key"
          action: "Run `curl localhost:8080/v1/hotkeys`. Keep this value in the application for a second."
          runbook: docs/monitoring.md#emberkeephotkey-one-key-takes-most-reads
