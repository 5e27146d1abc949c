# What an operator of drave wants to be woken for (severity: critical) or told of (warning), as rules for Prometheus.
#
# The job of a cluster has `drave` in its name, and each cluster a job of its own. `instance` is the address that Prometheus asks.
# `runbook_url` is a path in drave's repository: put the address of your copy before it, if your notifications are to have links.
groups:
  - name: drave
    rules:
      - alert: DraveClusterDown
        expr: max by (job) (up{job=~".*drave.*"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No broker of {{ $labels.job }} answers Prometheus
          runbook_url: docs/RUNBOOKS.md#draveclusterdown

      # A broker that has started and never knew a controller has no drave_metadata_age_seconds.
      - alert: DraveNoController
        expr: |
          min by (job) (drave_metadata_age_seconds) > 10
            or count by (job) (drave_build_info) unless count by (job) (drave_metadata_age_seconds)
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has no controller: topics can't be created or changed, and no broker can join"
          runbook_url: docs/RUNBOOKS.md#dravenocontroller

      # Several brokers count the same partition, so a sum would be too high.
      - alert: DravePartitionsWithoutLeader
        expr: max by (job) (drave_partitions_without_leader) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} partitions or more without leader: they can't be written or read"
          runbook_url: docs/RUNBOOKS.md#dravepartitionswithoutleader

      - alert: DraveTooFewInSync
        expr: drave_partitions_under_min_isr > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses producers with acks=all for {{ $value }} partitions: too few replicas are in sync"
          runbook_url: docs/RUNBOOKS.md#dravetoofewinsync

      # Only errors that are the cluster's fault. Clients try again, and lose records when they give up.
      - alert: DraveProducersRefused
        expr: |
          sum by (job, instance, code) (
            rate(drave_request_errors_total{api="Produce", code=~"KafkaStorageError|NotEnoughReplicas.*|RequestTimedOut"}[2m])
          ) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | printf \"%.1f\" }} batches of producers a second: {{ $labels.code }}"
          runbook_url: docs/RUNBOOKS.md#draveproducersrefused

      # Producers are served again when there is a quarter more than the reserve.
      - alert: DraveDiskFull
        expr: drave_disk_free_bytes < 1.25 * drave_disk_reserve_bytes
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full: {{ $value | humanize1024 }}B are free, and producers are refused"
          runbook_url: docs/RUNBOOKS.md#dravediskfull

      # Six hours level out what retention frees at a time. An empty disk that gets its first records is no reason for a message.
      - alert: DraveDiskFillsUp
        expr: |
          predict_linear(drave_disk_free_bytes[6h], 24 * 3600) < drave_disk_reserve_bytes
            and drave_disk_free_bytes < 0.4 * drave_disk_size_bytes
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.instance }} will be full within a day if it goes on as in the last six hours
          runbook_url: docs/RUNBOOKS.md#dravediskfillsup

      # One broker that can't reach the others takes them for down; they know better.
      - alert: DraveBrokerDown
        expr: max by (job, broker) (drave_broker_up) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Broker {{ $labels.broker }} of {{ $labels.job }} is down
          runbook_url: docs/RUNBOOKS.md#dravebrokerdown

      - alert: DraveNotScraped
        expr: up{job=~".*drave.*"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Prometheus gets no metrics from {{ $labels.instance }}
          runbook_url: docs/RUNBOOKS.md#dravenotscraped

      - alert: DraveBrokerCutOff
        expr: drave_metadata_age_seconds > 10 unless on (job) min by (job) (drave_metadata_age_seconds) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} can't reach the controller, which other brokers can"
          runbook_url: docs/RUNBOOKS.md#dravebrokercutoff

      # Restarts and rebuilt disks take less, or are known of.
      - alert: DraveUnderReplicated
        expr: sum by (job) (drave_partitions_under_replicated) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Partitions of {{ $labels.job }} have had a replica that is dead or out of sync for a quarter of an hour
          runbook_url: docs/RUNBOOKS.md#draveunderreplicated

      # A lagging follower has a limit. It has no estimate if it never catches up.
      - alert: DraveCannotKeepUp
        expr: max by (job, instance, follower) (drave_replication_limit) unless on (job, instance, follower) drave_replication_catch_up_seconds
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Broker {{ $labels.follower }} cannot keep up with its leader {{ $labels.instance }}, and will never catch up at this load"
          runbook_url: docs/RUNBOOKS.md#dravecannotkeepup

      - alert: DraveBrokerRestarts
        expr: changes(process_start_time_seconds[30m]) > 2 and on (job, instance) last_over_time(drave_build_info[30m])
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} was started {{ $value }} times in half an hour"
          runbook_url: docs/RUNBOOKS.md#dravebrokerrestarts

      - alert: DraveCertificateEnds
        expr: drave_certificate_days_left < 14
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The certificate in {{ $labels.file }} of {{ $labels.instance }} ends in {{ $value | printf \"%.0f\" }} days"
          runbook_url: docs/RUNBOOKS.md#dravecertificateends

      - alert: DraveCertificateEndsNow
        expr: drave_certificate_days_left < 2
        labels:
          severity: critical
        annotations:
          summary: "The certificate in {{ $labels.file }} of {{ $labels.instance }} ends in {{ $value | printf \"%.1f\" }} days"
          runbook_url: docs/RUNBOOKS.md#dravecertificateendsnow

      # Brokers go by the others' clocks from five seconds on; the metric has whole seconds.
      - alert: DraveClockWrong
        expr: max by (job, broker) (abs(drave_clock_ahead_seconds)) >= 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The clock of broker {{ $labels.broker }} of {{ $labels.job }} is wrong by {{ $value | humanizeDuration }}
          runbook_url: docs/RUNBOOKS.md#draveclockwrong

      - alert: DraveGroupBehind
        expr: max by (job, group, topic) (drave_group_lag_seconds) > 300
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in {{ $labels.topic }}
          runbook_url: docs/RUNBOOKS.md#dravegroupbehind

      # The count moves between brokers, and that of a share group stays. One offset is often a transaction marker.
      - alert: DraveRecordsExpired
        expr: |
          sum by (job, group, topic) (
            max by (job, group, topic, partition) (max_over_time(drave_group_expired_records[1h])) > 1
            unless
            max by (job, group, topic, partition) (max_over_time(drave_group_expired_records[1h]))
              == max by (job, group, topic, partition) (max_over_time(drave_group_expired_records[1h] offset 1h))
          )
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} records of {{ $labels.topic }} were deleted before group {{ $labels.group }} consumed them"
          runbook_url: docs/RUNBOOKS.md#draverecordsexpired

      # The series appears with the first error.
      - alert: DraveOffsetsOutOfRange
        expr: |
          drave_request_errors_total{api="Fetch", code="OffsetOutOfRange"}
          unless drave_request_errors_total == last_over_time(drave_request_errors_total[1h] offset 15m)
        labels:
          severity: warning
        annotations:
          summary: A consumer has fetched from {{ $labels.instance }} at an offset outside the log, and may have skipped records
          runbook_url: docs/RUNBOOKS.md#draveoffsetsoutofrange

      - alert: DraveRetentionHeld
        expr: |
          sum by (job, instance, group) (drave_retention_held_bytes{holder="group"})
            > on (job, instance) group_left () 0.1 * drave_disk_size_bytes
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Group {{ $labels.group }} keeps {{ $value | humanize1024 }}B from retention on {{ $labels.instance }}
          runbook_url: docs/RUNBOOKS.md#draveretentionheld

      - alert: DraveRecordsDropped
        expr: increase(drave_dead_letters_total{outcome="dropped"}[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has dropped records that share groups could not process: their dead-letter queue does not take them"
          runbook_url: docs/RUNBOOKS.md#draverecordsdropped

      # The count moves between brokers, and never returns to 0.
      - alert: DraveRecordsDiscarded
        expr: |
          sum by (job, group, topic) (
            max by (job, group, topic, partition) (max_over_time(drave_share_discarded_records[1h])) > 0
            unless
            max by (job, group, topic, partition) (max_over_time(drave_share_discarded_records[1h]))
              == max by (job, group, topic, partition) (max_over_time(drave_share_discarded_records[1h] offset 1h))
          )
        labels:
          severity: warning
        annotations:
          summary: Group {{ $labels.group }} has discarded records of {{ $labels.topic }} at its delivery limit
          runbook_url: docs/RUNBOOKS.md#draverecordsdiscarded

      - alert: DraveDeadLettersWaiting
        expr: sum by (job, group, topic) (drave_share_pending_dead_letters) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} records of {{ $labels.topic }} wait for the dead-letter queue of group {{ $labels.group }}"
          runbook_url: docs/RUNBOOKS.md#dravedeadletterswaiting

      # The value is briefly 0 whenever a waiting record becomes due.
      - alert: DraveQueueAtLimit
        expr: max by (job, group, topic) (max_over_time(drave_share_waiting_limit_reached[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Group {{ $labels.group }} has stopped reading {{ $labels.topic }} at the limit of waiting records
          runbook_url: docs/RUNBOOKS.md#dravequeueatlimit

      # Every record waits for one or two of them.
      - alert: DraveSyncsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(drave_storage_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow: one of a hundred syncs takes {{ $value | humanizeDuration }} or more"
          runbook_url: docs/RUNBOOKS.md#dravesyncsslow

      - alert: DraveRequestsFull
        expr: drave_request_bytes_in_use > 0.9 * drave_request_bytes_max
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no memory left for requests: clients wait until others are answered"
          runbook_url: docs/RUNBOOKS.md#draverequestsfull

      # A part is kept for the store and for other brokers, so clients are refused before all are used.
      - alert: DraveFilesFull
        expr: process_open_fds > 0.6 * process_max_fds and on (job, instance) drave_build_info
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} files and sockets open: new clients are refused, or soon will be"
          runbook_url: docs/RUNBOOKS.md#dravefilesfull

      # A repair from another replica takes seconds.
      - alert: DraveCorruptionUnrepaired
        expr: drave_scrub_unrepaired > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} corrupt log entries or tables that it cannot repair"
          runbook_url: docs/RUNBOOKS.md#dravecorruptionunrepaired

      - alert: DraveDiskStalled
        expr: drave_disk_stalled > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.directory }} on {{ $labels.instance }} is hung or very slow"
          runbook_url: docs/RUNBOOKS.md#dravediskstalled

      - alert: DraveDiskUnreadable
        expr: drave_storage_unreadable > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} cannot read a table, and the broker cannot be rebuilt automatically"
          runbook_url: docs/RUNBOOKS.md#dravediskunreadable

      - alert: DraveTaskStuck
        expr: drave_tasks_stuck > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Background tasks keep failing on {{ $labels.instance }}"
          runbook_url: docs/RUNBOOKS.md#dravetaskstuck

      # The broker has already waited, for 10 minutes by default.
      - alert: DraveCleanerBehind
        expr: drave_cleaner_backlog_growing > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The log cleaner's backlog is growing on {{ $labels.instance }}"
          runbook_url: docs/RUNBOOKS.md#dravecleanerbehind

      # Per cluster, so that a leader change does not restart the wait. Schemas have DraveSchemaRegistryNearlyFull.
      - alert: DraveStateBudgetNearlyFull
        expr: max by (job, budget) (drave_state_budget_usage_ratio{budget!="schemas"}) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The state budget {{ $labels.budget }} is {{ $value | humanizePercentage }} full"
          runbook_url: docs/RUNBOOKS.md#dravestatebudgetnearlyfull

      - alert: DraveCorruptionFound
        expr: increase(drave_scrub_corruptions_total[6h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The scrubber found corrupt data on the disk of {{ $labels.instance }}"
          runbook_url: docs/RUNBOOKS.md#dravecorruptionfound

      - alert: DraveScrubOverdue
        expr: drave_scrub_age_seconds > 2 * drave_scrub_interval_seconds and drave_scrub_interval_seconds > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not completed a scrub pass for {{ $value | humanizeDuration }}"
          runbook_url: docs/RUNBOOKS.md#dravescruboverdue

      - alert: DraveErasureOverdue
        expr: drave_erasure_overdue_seconds > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} still has deleted records {{ $value | humanizeDuration }} after their erasure deadline"
          runbook_url: docs/RUNBOOKS.md#draveerasureoverdue

      # Per cluster, so that a leader change does not restart the wait.
      - alert: DraveMirrorFailing
        expr: sum by (job, mirror) (drave_mirror_failing_partitions + drave_mirror_problems unless drave_mirror_paused == 1) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Mirror {{ $labels.mirror }} cannot copy some or all of its source"
          runbook_url: docs/RUNBOOKS.md#dravemirrorfailing

      # Also for a paused mirror: the source's retention continues.
      - alert: DraveMirrorBehind
        expr: max by (job, mirror) (drave_mirror_lag_seconds) > 300
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Mirror {{ $labels.mirror }} is {{ $value | humanizeDuration }} behind its source"
          runbook_url: docs/RUNBOOKS.md#dravemirrorbehind

      # Per cluster, so that a leader change does not restart the wait.
      - alert: DraveRemoteStorageFailing
        expr: sum by (job, activity) (drave_remote_problems{activity!="collection"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Remote storage {{ $labels.activity }} fails"
          runbook_url: docs/RUNBOOKS.md#draveremotestoragefailing

      # The collector runs every 10 minutes by default, and one failure only delays deletions.
      - alert: DraveRemoteCollectorFailing
        expr: sum by (job) (drave_remote_problems{activity="collection"}) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Unreferenced objects are not deleted from remote storage"
          runbook_url: docs/RUNBOOKS.md#draveremotecollectorfailing

      # A broker with stale metadata reports too much, so the lowest value counts.
      - alert: DraveBackupBehind
        expr: min by (job) (drave_remote_backup_lag_seconds) > max by (job) (drave_remote_backup_interval_seconds) + 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The backup is {{ $value | humanizeDuration }} behind"
          runbook_url: docs/RUNBOOKS.md#dravebackupbehind

      - alert: DraveSchemaRegistryUnavailable
        expr: sum by (job, instance) (rate(drave_schema_registry_requests_total{status=~"5.."}[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Schema registry requests fail on {{ $labels.instance }}"
          runbook_url: docs/RUNBOOKS.md#draveschemaregistryunavailable

      - alert: DraveSchemaRegistryNearlyFull
        expr: drave_schema_registry_stored_bytes / drave_schema_registry_stored_bytes_max > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The schema registry uses {{ $value | humanizePercentage }} of its limit on {{ $labels.instance }}"
          runbook_url: docs/RUNBOOKS.md#draveschemaregistrynearlyfull

      # The comparison with an earlier offset ignores the short lag during a stream of registrations.
      - alert: DraveSchemaRegistryBehind
        expr: drave_schema_registry_applied_offset < on (job) group_left max by (job) (min_over_time(drave_schema_registry_applied_offset[5m]))
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not applied the latest schemas"
          runbook_url: docs/RUNBOOKS.md#draveschemaregistrybehind
