//! The table of all metrics: name, help text, labels and the source of the samples. The table in
//! docs/MONITORING.md is generated from it.

use std::borrow::Cow;

use drave_base::version;
use drave_kafka_server::error_counts;
use prometheus_client::metrics::MetricType;

use super::samples::{
    api_name, counters, dirty_ratio, one, partition_labels, per_api, per_compacted, per_lag,
    per_mirror, per_partition, per_partition_total, per_peer, per_throttled, real, whole,
};
use super::types::{Sample, Series, Value};

/// All metrics, in the order of `/metrics` and docs/MONITORING.md.
pub const SERIES: &[Series] = &[
    Series {
        name: "requests",
        kind: MetricType::Counter,
        labels: &["api"],
        help: "Client requests completed.",
        samples: |now| per_api(now, |api| Value::Counter(api.durations.count())),
    },
    Series {
        name: "request_errors",
        kind: MetricType::Counter,
        labels: &["api", "code"],
        help: "Errors in responses to clients, counted once for each affected topic, partition or \
               group.",
        samples: |now| {
            let sample = |((api, code), count): (&(i16, i16), &u64)| Sample {
                labels: vec![api_name(*api), error_counts::name(*code)],
                value: Value::Counter(*count),
            };
            now.errors.iter().map(sample).collect()
        },
    },
    Series {
        name: "throttled_requests",
        kind: MetricType::Counter,
        labels: &["quota", "user"],
        help: "Requests that a quota throttled, by user. Series without a user count refused \
               connections.",
        samples: |now| per_throttled(now, |user| Value::Counter(user.times)),
    },
    Series {
        name: "throttled_seconds",
        kind: MetricType::Counter,
        labels: &["quota", "user"],
        help: "Total throttle time that quotas imposed on clients.",
        samples: |now| per_throttled(now, |user| Value::Seconds(user.time.as_secs_f64())),
    },
    Series {
        name: "connections",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Open client connections.",
        samples: |now| one(Value::Gauge(now.connections as i64)),
    },
    Series {
        name: "denials",
        kind: MetricType::Counter,
        labels: &[],
        help: "Operations that ACLs denied, or would have denied with authorizer=audit.",
        samples: |now| one(Value::Counter(now.denials)),
    },
    Series {
        name: "console_refusals",
        kind: MetricType::Counter,
        labels: &["header"],
        help: "Console requests that were refused as cross-site (origin), or for a host name that \
               is not allowed (host; see console.hosts).",
        samples: |now| {
            let (origin, host) = now.forged;
            counters([("origin", origin), ("host", host)])
        },
    },
    Series {
        name: "audit_records",
        kind: MetricType::Counter,
        labels: &["outcome"],
        help: "Audit records that this broker generated for the topic __audit, by outcome: \
               written or lost.",
        samples: |now| {
            let (written, lost) = now.audit;
            counters([("written", written), ("lost", lost)])
        },
    },
    Series {
        name: "open_listeners",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Non-loopback listeners without authentication, on which every client has all \
               permissions.",
        samples: |now| one(Value::Gauge(now.open_listeners as i64)),
    },
    Series {
        name: "request_bytes",
        kind: MetricType::Counter,
        labels: &["api"],
        help: "Bytes of completed client requests, including length prefix and header.",
        samples: |now| per_api(now, |api| Value::Counter(api.request_bytes)),
    },
    Series {
        name: "response_bytes",
        kind: MetricType::Counter,
        labels: &["api"],
        help: "Bytes of responses to clients, including length prefix and header.",
        samples: |now| per_api(now, |api| Value::Counter(api.response_bytes)),
    },
    Series {
        name: "request_duration_seconds",
        kind: MetricType::Histogram,
        labels: &["api"],
        help: "Time from reading a request until its response is ready to send, including the \
               wait time of fetches and group requests.",
        samples: |now| per_api(now, |api| Value::Histogram(&api.durations)),
    },
    Series {
        name: "request_bytes_in_use",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Bytes of requests that are being read or processed; limited by \
               request_bytes_in_flight_max.",
        samples: |now| one(Value::Gauge(now.request_bytes_in_use as i64)),
    },
    Series {
        name: "request_bytes_max",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Limit of drave_request_bytes_in_use, above which the broker stops reading from \
               client sockets.",
        samples: |now| one(Value::Gauge(now.request_bytes_max as i64)),
    },
    Series {
        name: "partition_log_end_offset",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Offset after the last record that this replica has applied. Offsets are assigned \
               at commit.",
        samples: |now| per_partition(now, |offsets| offsets.log_end),
    },
    Series {
        name: "partition_high_watermark",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "High watermark of this replica: the offset after the last committed record that \
               clients can read.",
        samples: |now| per_partition(now, |offsets| offsets.high_watermark),
    },
    Series {
        name: "partition_log_start_offset",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Log start offset: the first offset that can be read.",
        samples: |now| per_partition(now, |offsets| offsets.log_start),
    },
    Series {
        name: "partition_compacted_offset",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Offset up to which this replica is compacted; absent if it was never compacted.",
        samples: |now| {
            let compacted = now.partitions.iter().filter_map(|offsets| {
                Some(Sample {
                    value: Value::Gauge(offsets.compacted?),
                    labels: partition_labels(offsets),
                })
            });
            compacted.collect()
        },
    },
    Series {
        name: "partition_dirty_ratio",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Fraction of a compacted log that is not yet compacted, as last measured by its \
               leader.",
        samples: |now| per_compacted(now, |status| Some(dirty_ratio(status))),
    },
    Series {
        name: "partition_cleaned_seconds",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Time since the last compaction round was initiated, reported by the leader; absent \
               before the first round.",
        samples: |now| {
            per_compacted(now, |status| {
                let ms = u64::try_from(status.cleaned_ms_ago).ok()?;
                Some(ms as f64 / 1_000.0)
            })
        },
    },
    Series {
        name: "cleaner_dirty_ratio_max",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Highest drave_partition_dirty_ratio among the partitions that this broker leads.",
        samples: |now| {
            let all = now.partitions.iter().filter_map(|it| it.cleaning.as_ref());
            one(Value::Real(all.map(dirty_ratio).fold(0.0, f64::max)))
        },
    },
    Series {
        name: "cleaner_rounds",
        kind: MetricType::Counter,
        labels: &[],
        help: "Compaction rounds that this broker has completed.",
        samples: |now| one(Value::Counter(now.cleaned.rounds)),
    },
    Series {
        name: "cleaner_read_bytes",
        kind: MetricType::Counter,
        labels: &[],
        help: "Bytes of record batches that compaction has read, including previously compacted \
               batches.",
        samples: |now| one(Value::Counter(now.cleaned.read_bytes)),
    },
    Series {
        name: "cleaner_left_bytes",
        kind: MetricType::Counter,
        labels: &[],
        help: "Bytes that compaction has retained and rewritten. Divide by \
               drave_cleaner_read_bytes for the retained fraction.",
        samples: |now| one(Value::Counter(now.cleaned.left_bytes)),
    },
    Series {
        name: "cleaner_postponed",
        kind: MetricType::Counter,
        labels: &[],
        help: "Attempts to compact a log, or to copy a compacted log, that were postponed for lack of disk space.",
        samples: |now| one(Value::Counter(now.cleaner_postponements)),
    },
    Series {
        name: "partition_pending_entries",
        kind: MetricType::Gauge,
        labels: &["topic", "partition"],
        help: "Log entries of this replica that are stored but not yet committed and applied.",
        samples: |now| per_partition(now, |offsets| offsets.pending_entries as i64),
    },
    Series {
        name: "partition_received_bytes",
        kind: MetricType::Counter,
        labels: &["topic", "partition"],
        help: "Bytes of record batches that producers sent for the partition to this broker.",
        samples: |now| per_partition_total(now, |offsets| offsets.received_bytes),
    },
    Series {
        name: "partition_received_records",
        kind: MetricType::Counter,
        labels: &["topic", "partition"],
        help: "Records that producers sent for the partition to this broker.",
        samples: |now| per_partition_total(now, |offsets| offsets.received_records),
    },
    Series {
        name: "partition_sent_bytes",
        kind: MetricType::Counter,
        labels: &["topic", "partition"],
        help: "Bytes of the partition's record batches that this broker sent to clients.",
        samples: |now| per_partition_total(now, |offsets| offsets.sent_bytes),
    },
    Series {
        name: "partitions_without_leader",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Partitions with a replica on this broker and no leader. They cannot be written or \
               read.",
        samples: |now| one(Value::Gauge(now.unhealthy.without_leader as i64)),
    },
    Series {
        name: "partitions_offline",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Leaderless partitions with a replica on this broker and no live majority of \
               replicas. They stay offline until brokers return.",
        samples: |now| one(Value::Gauge(now.unhealthy.offline as i64)),
    },
    Series {
        name: "partitions_under_replicated",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Partitions with a replica that is down or out of sync, among those that this \
               broker leads or that have no leader.",
        samples: |now| one(Value::Gauge(now.unhealthy.under_replicated as i64)),
    },
    Series {
        name: "partitions_under_min_isr",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Partitions with fewer in-sync replicas than min.insync.replicas, among those that \
               this broker leads or that have no leader.",
        samples: |now| one(Value::Gauge(now.unhealthy.under_min_isr as i64)),
    },
    Series {
        name: "leader_changes",
        kind: MetricType::Counter,
        labels: &[],
        help: "Times that this broker became the leader of a Raft group; the sum over all brokers counts every change.",
        samples: |now| one(Value::Counter(now.leaderships_won)),
    },
    Series {
        name: "metadata_age_seconds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Time since this broker last knew a controller; 0 while it knows one, absent until \
               the first is known.",
        samples: |now| real(now.metadata_age_ms.map(|age| age as f64 / 1_000.0)),
    },
    Series {
        name: "group_committed_offset",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "Committed offset of a consumer group, reported by its coordinator. For a share \
               group, the start offset, reported by the partition leader.",
        samples: |now| per_lag(now, |lag| Some(Value::Gauge(lag.committed))),
    },
    Series {
        name: "group_lag_records",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "Consumer lag in records; absent while no replica of the partition responds.",
        samples: |now| per_lag(now, |lag| lag.records.map(Value::Gauge)),
    },
    Series {
        name: "group_lag_seconds",
        kind: MetricType::Gauge,
        labels: &["group", "topic", "partition"],
        help: "Age of the group's oldest unread record by its timestamp; 0 without lag. Can be \
               absent at first if many timestamps must be read from disk.",
        samples: |now| per_lag(now, |lag| lag.seconds.map(Value::Real)),
    },
    Series {
        name: "dead_letters",
        kind: MetricType::Counter,
        labels: &["outcome"],
        help: "Records that share groups could not process, reported by the partition leader: \
               written to the dead-letter queue, or dropped because the queue cannot accept them.",
        samples: |now| counters(now.dead_letters),
    },
    Series {
        name: "replicas_behind",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Replicas on any broker that are down or out of sync, in partitions that this \
               broker leads or that have no leader.",
        samples: |now| one(Value::Gauge(now.replicas_behind as i64)),
    },
    Series {
        name: "replicas_catching_up",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Replicas assigned to this broker that are being rebuilt or know no leader, \
               including those of internal Raft groups.",
        samples: |now| {
            let known = now.replicas_catching_up.into_iter();
            known
                .flat_map(|count| one(Value::Gauge(i64::from(count))))
                .collect()
        },
    },
    Series {
        name: "groups_led",
        kind: MetricType::Gauge,
        labels: &["kind"],
        help: "Raft groups that this broker leads: metadata, coordinator or partition.",
        samples: |now| {
            let sample = |(kind, count): (&&'static str, &usize)| Sample {
                labels: vec![Cow::Borrowed(*kind)],
                value: Value::Gauge(*count as i64),
            };
            now.groups_led.iter().map(sample).collect()
        },
    },
    Series {
        name: "storage_sync_duration_seconds",
        kind: MetricType::Histogram,
        labels: &[],
        help: "Duration of each fsync of the journal.",
        samples: |now| one(Value::Histogram(&now.store.syncs)),
    },
    Series {
        name: "storage_queue_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Bytes queued for writing to the store.",
        samples: |now| one(Value::Gauge(now.store.queued_bytes as i64)),
    },
    Series {
        name: "storage_unsynced_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Bytes written to the store but not yet fsynced.",
        samples: |now| one(Value::Gauge(now.store.unsynced_bytes as i64)),
    },
    Series {
        name: "scrub_bytes",
        kind: MetricType::Counter,
        labels: &[],
        help: "Bytes that the scrubber has read from the disk and verified.",
        samples: |now| one(Value::Counter(now.scrub.bytes)),
    },
    Series {
        name: "scrub_passes",
        kind: MetricType::Counter,
        labels: &[],
        help: "Complete passes of the scrubber over all stored data.",
        samples: |now| one(Value::Counter(now.scrub.passes)),
    },
    Series {
        name: "scrub_corruptions",
        kind: MetricType::Counter,
        labels: &[],
        help: "Corrupt log entries and tables that the scrubber has found.",
        samples: |now| one(Value::Counter(now.scrub.corruptions)),
    },
    Series {
        name: "scrub_repairs",
        kind: MetricType::Counter,
        labels: &[],
        help: "Corrupt log entries that were repaired or deleted after the scrubber found them.",
        samples: |now| one(Value::Counter(now.scrub.repairs)),
    },
    Series {
        name: "scrub_unrepaired",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Corrupt log entries and tables that the scrubber has found and that are not repaired.",
        samples: |now| one(Value::Gauge(now.scrub.unrepaired as i64)),
    },
    Series {
        name: "scrub_age_seconds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Time since the scrubber completed its last pass, or since it first ran on this data directory.",
        samples: |now| one(Value::Real(now.scrub.age.as_secs_f64())),
    },
    Series {
        name: "scrub_interval_seconds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "The setting scrub.interval.ms; 0 if the scrubber is disabled.",
        samples: |now| one(Value::Real(now.scrub.interval.as_secs_f64())),
    },
    Series {
        name: "storage_journal_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Total size of the journal files.",
        samples: |now| one(Value::Gauge(now.store.journal_bytes as i64)),
    },
    Series {
        name: "storage_gathered_bytes",
        kind: MetricType::Counter,
        labels: &[],
        help: "Bytes that garbage collection has rewritten to reclaim sparsely used journal files.",
        samples: |now| one(Value::Counter(now.store.gathered_bytes)),
    },
    Series {
        name: "storage_packed_bytes",
        kind: MetricType::Counter,
        labels: &[],
        help: "Bytes of small record batches that were rewritten to make their partitions contiguous on disk.",
        samples: |now| one(Value::Counter(now.store.packed_bytes)),
    },
    Series {
        name: "disk_free_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Free space on the disk of the data directory, minus the store's pending writes.",
        samples: |now| one(Value::Gauge(now.disk.free as i64)),
    },
    Series {
        name: "disk_reserve_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Disk reserve: producers are refused while free space is below it.",
        samples: |now| one(Value::Gauge(now.disk_reserve as i64)),
    },
    Series {
        name: "disk_size_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Size of the disk of the data directory.",
        samples: |now| one(Value::Gauge(now.disk.total as i64)),
    },
    Series {
        name: "broker_up",
        kind: MetricType::Gauge,
        labels: &["broker"],
        help: "Whether each broker, including this one, is up (1) or down (0), as this broker \
               last learned from the controller.",
        samples: |now| per_peer(&now.brokers_up),
    },
    Series {
        name: "clock_ahead_seconds",
        kind: MetricType::Gauge,
        labels: &["broker"],
        help: "Clock offset of each live broker from the majority of brokers; negative if the \
               clock is behind.",
        samples: |now| {
            let sample = |(broker, ahead_ms): (&u32, &i64)| Sample {
                labels: vec![Cow::Owned(broker.to_string())],
                value: Value::Gauge(ahead_ms / 1_000),
            };
            now.clocks.iter().map(sample).collect()
        },
    },
    Series {
        name: "peer_queue_bytes",
        kind: MetricType::Gauge,
        labels: &["broker"],
        help: "Bytes queued for sending to another broker.",
        samples: |now| per_peer(&now.peers),
    },
    Series {
        name: "peer_plaintext_connections",
        kind: MetricType::Gauge,
        labels: &["broker"],
        help: "Connections with another broker that do not use TLS. Each pair of brokers has two \
               connections.",
        samples: |now| per_peer(&now.plaintext_peers),
    },
    Series {
        name: "mirror_lag_records",
        kind: MetricType::Gauge,
        labels: &["mirror"],
        help: "Last known number of source offsets that are not copied, over the mirrored \
               partitions that this broker leads. Partitions with unknown lag are left out.",
        samples: |now| per_mirror(now, |it| it.lag_records().map(Value::Gauge)),
    },
    Series {
        name: "mirror_lag_seconds",
        kind: MetricType::Gauge,
        labels: &["mirror"],
        help: "Greatest time lag of the mirrored partitions that this broker leads. It grows \
               while the source is unreachable or the mirror is paused.",
        samples: |now| per_mirror(now, |it| it.lag_seconds().map(Value::Real)),
    },
    Series {
        name: "mirror_failing_partitions",
        kind: MetricType::Gauge,
        labels: &["mirror"],
        help: "Mirrored partitions that this broker leads and cannot copy.",
        samples: |now| per_mirror(now, |it| Some(Value::Gauge(it.failing_partitions() as i64))),
    },
    Series {
        name: "mirror_problems",
        kind: MetricType::Gauge,
        labels: &["mirror"],
        help: "Problems in copying topics, configs, group offsets and ACLs. Only the controller \
               counts them, until all of the mirror's topics are promoted.",
        samples: |now| per_mirror(now, |it| Some(Value::Gauge(it.problems as i64))),
    },
    Series {
        name: "mirror_fetched_bytes",
        kind: MetricType::Counter,
        labels: &["mirror"],
        help: "Bytes of record batches that this broker has fetched from the mirror's source.",
        samples: |now| per_mirror(now, |it| Some(Value::Counter(it.fetched_bytes))),
    },
    Series {
        name: "mirror_paused",
        kind: MetricType::Gauge,
        labels: &["mirror"],
        help: "1 if the mirror is paused, otherwise 0.",
        samples: |now| per_mirror(now, |it| Some(Value::Gauge(it.is_paused.into()))),
    },
    Series {
        name: "certificate_days_left",
        kind: MetricType::Gauge,
        labels: &["file"],
        help: "Days until the certificate in the file expires.",
        samples: |now| {
            let each = now.certificates.iter();
            each.map(|(file, days)| Sample {
                labels: vec![Cow::Borrowed(file.as_str())],
                value: Value::Real(*days),
            })
            .collect()
        },
    },
    Series {
        name: "build_info",
        kind: MetricType::Gauge,
        labels: &["version", "commit"],
        help: "Always 1. The labels give the running version and the commit that it was built \
               from.",
        samples: |_| {
            let commit = version::commit().map_or("unknown", |commit| commit.hash);
            let version = env!("CARGO_PKG_VERSION");
            let labels = vec![Cow::Borrowed(version), Cow::Borrowed(commit)];
            let value = Value::Gauge(1);
            vec![Sample { labels, value }]
        },
    },
    Series {
        name: "process_cpu_seconds",
        kind: MetricType::Counter,
        labels: &[],
        help: "Total user and system CPU time.",
        samples: |now| {
            now.process
                .cpu_seconds
                .into_iter()
                .flat_map(|seconds| one(Value::Seconds(seconds)))
                .collect()
        },
    },
    Series {
        name: "process_resident_memory_bytes",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Resident memory of the process.",
        samples: |now| whole(now.process.resident_bytes),
    },
    Series {
        name: "process_start_time_seconds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Start time of the process, in seconds since the Unix epoch.",
        samples: |now| real(now.process.started_at),
    },
    Series {
        name: "process_open_fds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Open file descriptors.",
        samples: |now| whole(now.process.open_files),
    },
    Series {
        name: "process_max_fds",
        kind: MetricType::Gauge,
        labels: &[],
        help: "Maximum number of open file descriptors.",
        samples: |now| whole(now.process.open_files_max),
    },
];
