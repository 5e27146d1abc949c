# What each rule of monitoring/alerts.yml fires for, and what it does not: `promtool test rules`.
rule_files: [../../monitoring/alerts.yml]
evaluation_interval: 30s

tests:
  - name: a cluster that is well, with other programs beside it
    interval: 1m
    input_series:
      - { series: 'up{job="drave", instance="a"}', values: 1x400 }
      - { series: 'up{job="other", instance="x"}', values: 0x400 }
      - { series: 'drave_build_info{job="drave", instance="a"}', values: 1x400 }
      - { series: 'drave_metadata_age_seconds{job="drave", instance="a"}', values: 0x400 }
      - { series: 'drave_partitions_without_leader{job="drave", instance="a"}', values: 0x400 }
      - { series: 'drave_partitions_under_min_isr{job="drave", instance="a"}', values: 0x400 }
      - { series: 'drave_partitions_under_replicated{job="drave", instance="a"}', values: 0x400 }
      - { series: 'drave_request_errors_total{job="drave", instance="a", api="Produce", code="NotLeaderOrFollower"}', values: 0+5x400 }
      - { series: 'drave_broker_up{job="drave", instance="a", broker="1"}', values: 1x400 }
      - { series: 'drave_certificate_days_left{job="drave", instance="a", file="b.pem"}', values: 20x400 }
      - { series: 'drave_clock_ahead_seconds{job="drave", instance="a", broker="1"}', values: -4x400 }
      - { series: 'drave_group_lag_seconds{job="drave", instance="a", group="g", topic="t", partition="0"}', values: 250x400 }
      - { series: 'drave_dead_letters_total{job="drave", instance="a", outcome="dropped"}', values: 3x400 }
      - { series: 'drave_storage_sync_duration_seconds_bucket{job="drave", instance="a", le="0.01"}', values: 0+1000x400 }
      - { series: 'drave_storage_sync_duration_seconds_bucket{job="drave", instance="a", le="+Inf"}', values: 0+1001x400 }
      - { series: 'drave_request_bytes_in_use{job="drave", instance="a"}', values: 80x400 }
      - { series: 'drave_request_bytes_max{job="drave", instance="a"}', values: 100x400 }
      - { series: 'process_open_fds{job="drave", instance="a"}', values: 100x400 }
      - { series: 'process_max_fds{job="drave", instance="a"}', values: 1000x400 }
      - { series: 'process_open_fds{job="other", instance="x"}', values: 1000x400 }
      - { series: 'process_max_fds{job="other", instance="x"}', values: 1000x400 }
      # It was upgraded once.
      - { series: 'process_start_time_seconds{job="drave", instance="a"}', values: 5x200 9x200 }
      - { series: 'process_start_time_seconds{job="other", instance="x"}', values: 0+60x400 }
      # Retention takes away in half an hour what was written in the one before.
      - { series: 'drave_disk_free_bytes{job="drave", instance="a"}', values: 390-1x30 360+1x30 390-1x30 360+1x30 390-1x30 360+1x30 390-1x30 360+1x30 390-1x30 360+1x30 390-1x30 360+1x30 }
      - { series: 'drave_disk_size_bytes{job="drave", instance="a"}', values: 1000x400 }
      - { series: 'drave_disk_reserve_bytes{job="drave", instance="a"}', values: 50x400 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 30m, exp_samples: [] }
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 3h, exp_samples: [] }
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 360m, exp_samples: [] }

  - name: no broker answers
    interval: 30s
    input_series:
      - { series: 'up{job="prod-drave", instance="a"}', values: 1x4 0x20 }
      - { series: 'up{job="prod-drave", instance="b"}', values: 0x24 }
    promql_expr_test:
      - { expr: 'sum by (alertname) (ALERTS{alertstate="firing"})', eval_time: 3m, exp_samples: [] }
      - expr: sum by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{ labels: '{alertname="DraveClusterDown"}', value: 1 }]
      - expr: sum by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: [{ labels: '{alertname="DraveClusterDown"}', value: 1 }, { labels: '{alertname="DraveNotScraped"}', value: 2 }]

  - name: a controller that one broker can't reach, then nobody
    interval: 30s
    input_series:
      - { series: 'drave_metadata_age_seconds{job="drave", instance="a"}', values: 0x10 30+30x10 }
      - { series: 'drave_metadata_age_seconds{job="drave", instance="b"}', values: 0+30x20 }
    alert_rule_test:
      - { alertname: DraveNoController, eval_time: 5m, exp_alerts: [] }
      - alertname: DraveBrokerCutOff
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: drave, instance: b }
            exp_annotations:
              summary: b can't reach the controller, which other brokers can
              runbook_url: docs/RUNBOOKS.md#dravebrokercutoff
      - { alertname: DraveBrokerCutOff, eval_time: 8m, exp_alerts: [] }
    promql_expr_test:
      - expr: ALERTS{alertname="DraveNoController", alertstate="firing"}
        eval_time: 8m
        exp_samples: [{ labels: 'ALERTS{alertname="DraveNoController", alertstate="firing", job="drave", severity="critical"}', value: 1 }]

  - name: brokers that have started and never found a controller
    interval: 30s
    input_series:
      - { series: 'drave_build_info{job="drave", instance="a"}', values: 1x20 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DraveNoController", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{}', value: 1 }]

  - name: partitions that can't be written
    interval: 30s
    input_series:
      - { series: 'drave_partitions_without_leader{job="drave", instance="a"}', values: 3x20 }
      - { series: 'drave_partitions_without_leader{job="drave", instance="b"}', values: 4x20 }
      - { series: 'drave_partitions_under_min_isr{job="drave", instance="a"}', values: 2x20 }
      - { series: 'drave_request_errors_total{job="drave", instance="a", api="Produce", code="KafkaStorageError"}', values: 0+60x20 }
      - { series: 'drave_request_errors_total{job="drave", instance="a", api="Fetch", code="KafkaStorageError"}', values: 0+60x20 }
    alert_rule_test:
      - alertname: DravePartitionsWithoutLeader
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: critical, job: drave }
            exp_annotations:
              summary: "drave has 4 partitions or more without leader: they can't be written or read"
              runbook_url: docs/RUNBOOKS.md#dravepartitionswithoutleader
      - alertname: DraveTooFewInSync
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: critical, job: drave, instance: a }
            exp_annotations:
              summary: "a refuses producers with acks=all for 2 partitions: too few replicas are in sync"
              runbook_url: docs/RUNBOOKS.md#dravetoofewinsync
      - alertname: DraveProducersRefused
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: critical, job: drave, instance: a, code: KafkaStorageError }
            exp_annotations:
              summary: "a refuses 2.0 batches of producers a second: KafkaStorageError"
              runbook_url: docs/RUNBOOKS.md#draveproducersrefused

  - name: a broker that is down, and one that only takes the others for down
    interval: 30s
    input_series:
      - { series: 'drave_broker_up{job="drave", instance="a", broker="1"}', values: 1x60 }
      - { series: 'drave_broker_up{job="drave", instance="a", broker="2"}', values: 1x60 }
      - { series: 'drave_broker_up{job="drave", instance="a", broker="3"}', values: 0x60 }
      - { series: 'drave_broker_up{job="drave", instance="b", broker="1"}', values: 0x60 }
      - { series: 'drave_broker_up{job="drave", instance="b", broker="2"}', values: 1x60 }
      - { series: 'drave_broker_up{job="drave", instance="b", broker="3"}', values: 0x60 }
      - { series: 'drave_partitions_under_replicated{job="drave", instance="a"}', values: 5x60 }
    alert_rule_test:
      - alertname: DraveBrokerDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, job: drave, broker: 3 }
            exp_annotations: { summary: Broker 3 of drave is down, runbook_url: docs/RUNBOOKS.md#dravebrokerdown }
      - { alertname: DraveUnderReplicated, eval_time: 14m, exp_alerts: [] }
      - alertname: DraveUnderReplicated
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, job: drave }
            exp_annotations:
              summary: Partitions of drave have had a replica that is dead or out of sync for a quarter of an hour
              runbook_url: docs/RUNBOOKS.md#draveunderreplicated

  - name: a follower never catches up with one leader while its limit changes, and all others catch up
    interval: 1m
    input_series:
      - { series: 'drave_replication_limit{job="drave", instance="a", follower="3", limit="disk"}', values: 1x2 stale }
      - { series: 'drave_replication_limit{job="drave", instance="a", follower="3", limit="link"}', values: _x3 1x7 }
      - { series: 'drave_replication_limit{job="drave", instance="a", follower="2", limit="disk"}', values: 1x10 }
      - { series: 'drave_replication_catch_up_seconds{job="drave", instance="a", follower="2"}', values: 900-60x10 }
      - { series: 'drave_replication_limit{job="drave", instance="b", follower="3", limit="link"}', values: 1x10 }
      - { series: 'drave_replication_catch_up_seconds{job="drave", instance="b", follower="3"}', values: 900-60x10 }
    alert_rule_test:
      - { alertname: DraveCannotKeepUp, eval_time: 4m, exp_alerts: [] }
      - alertname: DraveCannotKeepUp
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: drave, instance: a, follower: "3" }
            exp_annotations:
              summary: Broker 3 cannot keep up with its leader a, and will never catch up at this load
              runbook_url: docs/RUNBOOKS.md#dravecannotkeepup

  - name: a disk that fills up, 100 bytes an hour of 1000
    interval: 1m
    input_series:
      - { series: 'drave_disk_free_bytes{job="drave", instance="a"}', values: 600-1.6667x350 }
      - { series: 'drave_disk_size_bytes{job="drave", instance="a"}', values: 1000x350 }
      - { series: 'drave_disk_reserve_bytes{job="drave", instance="a"}', values: 50x350 }
    alert_rule_test:
      - { alertname: DraveDiskFillsUp, eval_time: 100m, exp_alerts: [] }
      - { alertname: DraveDiskFull, eval_time: 300m, exp_alerts: [] }
      - alertname: DraveDiskFillsUp
        eval_time: 200m
        exp_alerts:
          - exp_labels: { severity: warning, job: drave, instance: a }
            exp_annotations:
              summary: The disk of a will be full within a day if it goes on as in the last six hours
              runbook_url: docs/RUNBOOKS.md#dravediskfillsup
      - alertname: DraveDiskFull
        eval_time: 330m
        exp_alerts:
          - exp_labels: { severity: critical, job: drave, instance: a }
            exp_annotations:
              summary: "The disk of a is full: 49.99B are free, and producers are refused"
              runbook_url: docs/RUNBOOKS.md#dravediskfull

  - name: everything else that can be wrong with a broker
    interval: 1m
    input_series:
      - { series: 'drave_build_info{job="drave", instance="a", version="1"}', values: 1x40 }
      - { series: 'process_start_time_seconds{job="drave", instance="a"}', values: 0+100x40 }
      - { series: 'process_open_fds{job="drave", instance="a"}', values: 950x40 }
      - { series: 'process_max_fds{job="drave", instance="a"}', values: 1000x40 }
      - { series: 'drave_certificate_days_left{job="drave", instance="a", file="b.pem"}', values: 1.5x40 }
      - { series: 'drave_clock_ahead_seconds{job="drave", instance="a", broker="2"}', values: -90x40 }
      - { series: 'drave_clock_ahead_seconds{job="drave", instance="b", broker="2"}', values: -90x40 }
      - { series: 'drave_group_lag_seconds{job="drave", instance="a", group="g", topic="t", partition="0"}', values: 0x40 }
      - { series: 'drave_group_lag_seconds{job="drave", instance="a", group="g", topic="t", partition="1"}', values: 3600x40 }
      - { series: 'drave_dead_letters_total{job="drave", instance="a", outcome="dropped"}', values: 0x20 1x20 }
      - { series: 'drave_storage_sync_duration_seconds_bucket{job="drave", instance="a", le="0.1"}', values: 0+97x40 }
      - { series: 'drave_storage_sync_duration_seconds_bucket{job="drave", instance="a", le="0.3"}', values: 0+100x40 }
      - { series: 'drave_storage_sync_duration_seconds_bucket{job="drave", instance="a", le="+Inf"}', values: 0+100x40 }
      - { series: 'drave_request_bytes_in_use{job="drave", instance="a"}', values: 95x40 }
      - { series: 'drave_request_bytes_max{job="drave", instance="a"}', values: 100x40 }
    promql_expr_test:
      - expr: count by (alertname, instance, broker, group, topic, file) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="DraveBrokerRestarts", instance="a"}', value: 1 }
          - { labels: '{alertname="DraveFilesFull", instance="a"}', value: 1 }
          - { labels: '{alertname="DraveCertificateEnds", instance="a", file="b.pem"}', value: 1 }
          - { labels: '{alertname="DraveCertificateEndsNow", instance="a", file="b.pem"}', value: 1 }
          - { labels: '{alertname="DraveClockWrong", broker="2"}', value: 1 }
          - { labels: '{alertname="DraveGroupBehind", group="g", topic="t"}', value: 1 }
          - { labels: '{alertname="DraveRecordsDropped", instance="a"}', value: 1 }
          - { labels: '{alertname="DraveSyncsSlow", instance="a"}', value: 1 }
          - { labels: '{alertname="DraveRequestsFull", instance="a"}', value: 1 }
          # None of the brokers has known a controller.
          - { labels: '{alertname="DraveNoController"}', value: 1 }
    alert_rule_test:
      - alertname: DraveClockWrong
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: drave, broker: 2 }
            exp_annotations:
              summary: The clock of broker 2 of drave is wrong by 1m 30s
              runbook_url: docs/RUNBOOKS.md#draveclockwrong
      - alertname: DraveGroupBehind
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: drave, group: g, topic: t }
            exp_annotations:
              summary: Group g is 1h 0m 0s behind in t
              runbook_url: docs/RUNBOOKS.md#dravegroupbehind
      # A counter that was not 0 before is no new loss a quarter of an hour later.
      - { alertname: DraveRecordsDropped, eval_time: 40m, exp_alerts: [] }

  - name: records expire unread, and a misspelled group holds retention
    interval: 1m
    input_series:
      - { series: 'drave_group_expired_records{job="drave", instance="a", group="g", topic="t", partition="0"}', values: 0x10 990x90 }
      - { series: 'drave_group_expired_records{job="drave", instance="b", group="g", topic="t", partition="0"}', values: _x100 990x90 }
      - { series: 'drave_group_expired_records{job="drave", instance="a", group="marker", topic="t", partition="0"}', values: 0x10 1x190 }
      - { series: 'drave_request_errors_total{job="drave", instance="a", api="Fetch", code="OffsetOutOfRange"}', values: _x10 1x190 }
      - { series: 'drave_retention_held_bytes{job="drave", instance="a", topic="t", holder="group", group="typo"}', values: 101x60 0x140 }
      - { series: 'drave_retention_held_bytes{job="drave", instance="a", topic="t", holder="group", group="g"}', values: 100x200 }
      - { series: 'drave_disk_size_bytes{job="drave", instance="a"}', values: 1000x200 }
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing", alertname=~"Drave(Records|Offsets|Retention).*"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="DraveRecordsExpired", group="g"}', value: 1 }
          - { labels: '{alertname="DraveOffsetsOutOfRange"}', value: 1 }
          - { labels: '{alertname="DraveRetentionHeld", group="typo"}', value: 1 }
      # A failover is no new loss.
      - expr: ALERTS{alertname=~"Drave(Records|Offsets|Retention).*"}
        eval_time: 110m
        exp_samples: []

  - name: a queue discards records, waits for its dead-letter queue, and stops at its limit
    interval: 1m
    input_series:
      - { series: 'drave_share_discarded_records{job="drave", instance="a", group="g", topic="t", partition="0"}', values: 0x10 1x90 }
      - { series: 'drave_share_discarded_records{job="drave", instance="b", group="g", topic="t", partition="0"}', values: _x100 1x90 }
      - { series: 'drave_share_discarded_records{job="drave", instance="a", group="well", topic="t", partition="0"}', values: 0x190 }
      - { series: 'drave_share_pending_dead_letters{job="drave", instance="a", group="g", topic="t", partition="0"}', values: 50x60 0x130 }
      - { series: 'drave_share_pending_dead_letters{job="drave", instance="a", group="well", topic="t", partition="0"}', values: 0x17 3x3 0x170 }
      - { series: 'drave_share_waiting_limit_reached{job="drave", instance="a", group="g", topic="t", partition="0"}', values: 1x17 0 1x40 0x130 }
      - { series: 'drave_share_waiting_limit_reached{job="drave", instance="a", group="well", topic="t", partition="0"}', values: 0x17 1 0x170 }
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing", group!=""})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="DraveRecordsDiscarded", group="g"}', value: 1 }
          - { labels: '{alertname="DraveDeadLettersWaiting", group="g"}', value: 1 }
          - { labels: '{alertname="DraveQueueAtLimit", group="g"}', value: 1 }
      # A failover is no new loss.
      - { expr: 'ALERTS{group!=""}', eval_time: 110m, exp_samples: [] }

  - name: corruption that is repaired on a and not on b, an overdue pass on b, no scrubber on c
    interval: 1m
    input_series:
      - { series: 'drave_scrub_corruptions_total{job="drave", instance="a"}', values: 0x10 1x500 }
      - { series: 'drave_scrub_unrepaired{job="drave", instance="a"}', values: 0x10 1 0x500 }
      - { series: 'drave_scrub_age_seconds{job="drave", instance="a"}', values: 1000000x500 }
      - { series: 'drave_scrub_interval_seconds{job="drave", instance="a"}', values: 604800x500 }
      - { series: 'drave_scrub_unrepaired{job="drave", instance="b"}', values: 2x500 }
      - { series: 'drave_scrub_age_seconds{job="drave", instance="b"}', values: 1300000x500 }
      - { series: 'drave_scrub_interval_seconds{job="drave", instance="b"}', values: 604800x500 }
      - { series: 'drave_scrub_age_seconds{job="drave", instance="c"}', values: 5x500 }
      - { series: 'drave_scrub_interval_seconds{job="drave", instance="c"}', values: 0x500 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="DraveCorruptionFound", instance="a"}', value: 1 }
          - { labels: '{alertname="DraveCorruptionUnrepaired", instance="b"}', value: 1 }
          - { labels: '{alertname="DraveScrubOverdue", instance="b"}', value: 1 }
    alert_rule_test:
      - { alertname: DraveCorruptionFound, eval_time: 7h, exp_alerts: [] }

  - name: an erasure that is briefly late on a and stays overdue on b
    interval: 1m
    input_series:
      - { series: 'drave_erasure_overdue_seconds{job="drave", instance="a"}', values: 0x18 5 65 }
      - { series: 'drave_erasure_overdue_seconds{job="drave", instance="b"}', values: 0+60x20 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="DraveErasureOverdue", instance="b"}', value: 1 }

  - name: disk faults and stuck tasks that are brief on a and last on b
    interval: 1m
    input_series:
      - { series: 'drave_storage_unreadable{job="drave", instance="a"}', values: 0x19 1 }
      - { series: 'drave_tasks_stuck{job="drave", instance="a"}', values: 0x15 1x5 }
      - { series: 'drave_storage_unreadable{job="drave", instance="b"}', values: 1x20 }
      - { series: 'drave_disk_stalled{job="drave", instance="a", directory="/data"}', values: 0x19 1 }
      - { series: 'drave_disk_stalled{job="drave", instance="b", directory="/data"}', values: 1x20 }
      - { series: 'drave_tasks_stuck{job="drave", instance="b"}', values: 2x20 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="DraveDiskStalled", instance="b"}', value: 1 }
          - { labels: '{alertname="DraveDiskUnreadable", instance="b"}', value: 1 }
          - { labels: '{alertname="DraveTaskStuck", instance="b"}', value: 1 }

  - name: mirrors with a brief fault, a stopped partition, a conflict and a pause
    interval: 1m
    input_series:
      - { series: 'drave_mirror_failing_partitions{job="drave", instance="a", mirror="brief"}', values: 0x27 3x3 }
      - { series: 'drave_mirror_problems{job="drave", instance="a", mirror="brief"}', values: 0x30 }
      - { series: 'drave_mirror_paused{job="drave", instance="a", mirror="brief"}', values: 0x30 }
      - { series: 'drave_mirror_lag_seconds{job="drave", instance="a", mirror="brief"}', values: 0x27 400x3 }
      - { series: 'drave_mirror_failing_partitions{job="drave", instance="a", mirror="stopped"}', values: 1x30 }
      - { series: 'drave_mirror_problems{job="drave", instance="a", mirror="stopped"}', values: 0x30 }
      - { series: 'drave_mirror_paused{job="drave", instance="a", mirror="stopped"}', values: 0x30 }
      - { series: 'drave_mirror_lag_seconds{job="drave", instance="a", mirror="stopped"}', values: 0+60x30 }
      - { series: 'drave_mirror_failing_partitions{job="drave", instance="a", mirror="conflict"}', values: 0x30 }
      - { series: 'drave_mirror_problems{job="drave", instance="a", mirror="conflict"}', values: 1x30 }
      - { series: 'drave_mirror_paused{job="drave", instance="a", mirror="conflict"}', values: 0x30 }
      - { series: 'drave_mirror_lag_seconds{job="drave", instance="a", mirror="conflict"}', values: 0x30 }
      - { series: 'drave_mirror_failing_partitions{job="drave", instance="a", mirror="paused"}', values: 1x30 }
      - { series: 'drave_mirror_problems{job="drave", instance="a", mirror="paused"}', values: 1x30 }
      - { series: 'drave_mirror_paused{job="drave", instance="a", mirror="paused"}', values: 1x30 }
      - { series: 'drave_mirror_lag_seconds{job="drave", instance="a", mirror="paused"}', values: 0+60x30 }
    promql_expr_test:
      - expr: count by (alertname, mirror) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="DraveMirrorFailing", mirror="stopped"}', value: 1 }
          - { labels: '{alertname="DraveMirrorFailing", mirror="conflict"}', value: 1 }
          - { labels: '{alertname="DraveMirrorBehind", mirror="stopped"}', value: 1 }
          - { labels: '{alertname="DraveMirrorBehind", mirror="paused"}', value: 1 }

  - name: remote storage with an outage, brief faults, a broker with stale metadata and an hourly backup
    interval: 1m
    input_series:
      - { series: 'drave_remote_problems{job="outage", instance="a", activity="upload"}', values: 1x67 0x2 }
      - { series: 'drave_remote_problems{job="outage", instance="b", activity="upload"}', values: 0x67 1x2 }
      - { series: 'drave_remote_problems{job="outage", instance="a", activity="collection"}', values: 1x70 }
      - { series: 'drave_remote_backup_lag_seconds{job="outage", instance="a"}', values: 0+60x70 }
      - { series: 'drave_remote_backup_interval_seconds{job="outage", instance="a"}', values: 60x70 }
      - { series: 'drave_remote_problems{job="brief", instance="a", activity="read"}', values: 0x67 1x2 }
      - { series: 'drave_remote_problems{job="brief", instance="a", activity="collection"}', values: 0x60 1x9 }
      - { series: 'drave_remote_backup_lag_seconds{job="brief", instance="a"}', values: 30x67 200x2 }
      - { series: 'drave_remote_backup_interval_seconds{job="brief", instance="a"}', values: 60x70 }
      - { series: 'drave_remote_backup_lag_seconds{job="stale", instance="a"}', values: 30x70 }
      - { series: 'drave_remote_backup_lag_seconds{job="stale", instance="b"}', values: 0+60x70 }
      - { series: 'drave_remote_backup_interval_seconds{job="stale", instance="a"}', values: 60x70 }
      - { series: 'drave_remote_backup_lag_seconds{job="hourly", instance="a"}', values: 1800x70 }
      - { series: 'drave_remote_backup_interval_seconds{job="hourly", instance="a"}', values: 3600x70 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="DraveRemoteStorageFailing", job="outage"}', value: 1 }
          - { labels: '{alertname="DraveRemoteCollectorFailing", job="outage"}', value: 1 }
          - { labels: '{alertname="DraveBackupBehind", job="outage"}', value: 1 }

  - name: schema registry that is nearly full on the broker with the lower limit
    interval: 1m
    input_series:
      - { series: 'drave_schema_registry_stored_bytes{job="drave", instance="small"}', values: 81x10 }
      - { series: 'drave_schema_registry_stored_bytes_max{job="drave", instance="small"}', values: 100x10 }
      - { series: 'drave_schema_registry_stored_bytes{job="drave", instance="large"}', values: 81x10 }
      - { series: 'drave_schema_registry_stored_bytes_max{job="drave", instance="large"}', values: 102x10 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="DraveSchemaRegistryNearlyFull", instance="small"}', value: 1 }

  - name: schema registry with a stalled broker, a brief outage and a stream of registrations
    interval: 1m
    input_series:
      - { series: 'drave_schema_registry_applied_offset{job="drave", instance="current"}', values: 0+10x30 }
      - { series: 'drave_schema_registry_applied_offset{job="drave", instance="following"}', values: 0 0+10x29 }
      - { series: 'drave_schema_registry_applied_offset{job="drave", instance="stalled"}', values: 10x30 }
      - { series: 'drave_schema_registry_requests_total{job="drave", instance="stalled", status="503"}', values: 0+5x30 }
      - { series: 'drave_schema_registry_requests_total{job="drave", instance="current", status="503"}', values: 0x26 9x3 }
      - { series: 'drave_schema_registry_requests_total{job="drave", instance="current", status="404"}', values: 0+5x30 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="DraveSchemaRegistryUnavailable", instance="stalled"}', value: 1 }
          - { labels: '{alertname="DraveSchemaRegistryBehind", instance="stalled"}', value: 1 }

  - name: state budgets across a leader change, and a lasting and a brief cleaner backlog
    interval: 1m
    input_series:
      - { series: 'drave_state_budget_usage_ratio{job="drave", instance="a", budget="transactional_ids"}', values: 0.81x7 0x2 }
      - { series: 'drave_state_budget_usage_ratio{job="drave", instance="b", budget="transactional_ids"}', values: 0x7 0.81x2 }
      - { series: 'drave_state_budget_usage_ratio{job="drave", instance="a", budget="groups"}', values: 0.8x10 }
      - { series: 'drave_state_budget_usage_ratio{job="drave", instance="a", budget="schemas"}', values: 0.9x10 }
      - { series: 'drave_cleaner_backlog_growing{job="drave", instance="a"}', values: 1x10 }
      - { series: 'drave_cleaner_backlog_growing{job="drave", instance="b"}', values: 0x7 1x2 }
    promql_expr_test:
      - expr: count by (alertname, instance, budget) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="DraveStateBudgetNearlyFull", budget="transactional_ids"}', value: 1 }
          - { labels: '{alertname="DraveCleanerBehind", instance="a"}', value: 1 }
