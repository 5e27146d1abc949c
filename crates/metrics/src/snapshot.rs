//! Reads the values of all metrics from the live broker, at each scrape.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use drave_api::holds::Hold;
use drave_api::partitions::CleaningStatus;
use drave_api::remote::Sizes;
use drave_api::share::WaitingRecords;
use drave_auth::quotas::ThrottledUser;
use drave_broker::broker::Broker;
use drave_broker::collectors::{ListenerMetrics, RestMetrics, ScrubMetrics};
use drave_broker::lag::Lag;
use drave_config::memory::Memory;
use drave_groups::rebalances::Count;
use drave_kafka_server::refused_clients::RefusedClient;
use drave_kafka_server::request_metrics::ApiRequestMetrics;
use drave_metadata::broker::catch_up::LaggingFollower;
use drave_metadata::broker::progress;
use drave_metadata::broker::view::PartitionInfo;
use drave_metadata::state::image::{Image, METADATA_GROUP, PARTITION_GROUP_MIN};
use drave_partition::compaction::throttle::{Backlog, CompactionTotals};
use drave_partition::traffic::{self, Totals};
use drave_storage::{DiskSpace, StoreActivity, Unpoisoned};

use crate::mirrors::MirrorMetrics;
use crate::process::Process;

/// Values of all metrics at one scrape.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    pub requests: Vec<ApiRequestMetrics>,
    /// Partitions with a replica on this broker, ordered by topic and index.
    pub partitions: Vec<PartitionMetrics>,
    /// Counters of closed replicas, by topic. Deleted topics have an empty name.
    pub closed: BTreeMap<String, Totals>,
    /// Dead or out-of-sync replicas on any broker, in the partitions that [`UnhealthyPartitions`]
    /// covers.
    pub replicas_behind: usize,
    /// Partition replicas on this broker that are parked.
    pub replicas_parked: usize,
    /// Estimated memory of the Raft instances of the partition replicas that are not parked.
    pub replicas_running_bytes: usize,
    pub unhealthy: UnhealthyPartitions,
    /// Elections that this broker has won, over all Raft groups.
    pub leaderships_won: u64,
    /// The time for which producers were paused, so that followers could catch up.
    pub catch_up_pause_seconds: f64,
    /// Time without a known controller: 0 while one is known, `None` if none was ever known.
    pub metadata_age_ms: Option<u64>,
    /// Client connections.
    pub connections: usize,
    /// The number of ACL denials.
    pub denials: u64,
    /// Numbers of console requests rejected for their Origin header and for their Host header.
    pub forged: (u64, u64),
    /// Audit records written and lost.
    pub audit: (u64, u64),
    /// Non-loopback client listeners without authentication.
    pub open_listeners: usize,
    /// Errors in responses by (API key, error code).
    pub errors: BTreeMap<(i16, i16), u64>,
    /// The clients that have sent an unsupported request version.
    pub refused_clients: Vec<RefusedClient>,
    /// Users that quotas have throttled.
    pub throttled: Vec<ThrottledUser>,
    /// Lag of the groups that this broker coordinates.
    pub lags: Vec<GroupLag>,
    /// The holds on retention in the partitions that this broker leads.
    pub holds: Vec<Hold>,
    pub rebalances: Vec<Count>,
    pub evictions: Vec<Count>,
    /// The paused groups that this broker coordinates.
    pub paused_groups: Vec<String>,
    /// Numbers of records that this broker has written to dead-letter queues, and has dropped.
    pub dead_letters: [(&'static str, u64); 2],
    pub share_waiting_bytes: u64,
    pub mirrors: Vec<MirrorMetrics>,
    pub remote: drave_remote::metrics::Metrics,
    pub registry: drave_registry::Statistics,
    pub registry_listener: ListenerMetrics,
    pub rest: RestMetrics,
    pub process: Process,
    /// Replicas on this broker that are still being rebuilt; `None` until the broker is registered.
    pub replicas_catching_up: Option<u32>,
    pub lagging_followers: Vec<LaggingFollower>,
    /// Raft groups that this broker leads: metadata, coordinator and partition.
    pub groups_led: BTreeMap<&'static str, usize>,
    pub store: StoreActivity,
    pub scrub: ScrubMetrics,
    pub budgets: BTreeMap<&'static str, f64>,
    pub stuck_tasks: usize,
    /// The age of the oldest deletion that is not erased.
    pub erasure_oldest_ms: i64,
    /// The time since the earliest erasure deadline that was missed.
    pub erasure_overdue_ms: i64,
    pub data_directory: String,
    pub is_disk_stalled: bool,
    pub has_unreadable_table: bool,
    /// Totals of log compaction.
    pub cleaned: CompactionTotals,
    pub cleaner_backlog: Backlog,
    pub cleaner_postponements: u64,
    /// Space on the file system of the data directory.
    pub disk: DiskSpace,
    /// Bytes reserved on that file system.
    pub disk_reserve: u64,
    /// Bytes of requests that are being read or handled.
    pub request_bytes_in_use: usize,
    /// Maximum value of `request_bytes_in_use`.
    pub request_bytes_max: usize,
    /// Every broker of the cluster, and 1 if it is up, else 0.
    pub brokers_up: Vec<(u32, usize)>,
    /// The clock skew of each live broker in ms, positive if it is ahead of the majority.
    pub clocks: BTreeMap<u32, i64>,
    /// Bytes queued for each of the other brokers.
    pub peers: Vec<(u32, usize)>,
    /// Unsecured connections to each of the other brokers.
    pub plaintext_peers: Vec<(u32, usize)>,
    /// Days until the certificate in each file expires.
    pub certificates: BTreeMap<String, f64>,
}

/// Counts of unhealthy partitions. A broker counts the partitions that it leads, and the leaderless
/// partitions for which it hosts a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UnhealthyPartitions {
    pub without_leader: usize,
    /// Partitions without a live majority, which cannot elect a leader.
    pub offline: usize,
    /// Partitions with a dead or out-of-sync replica.
    pub under_replicated: usize,
    /// Partitions with fewer in-sync replicas than acks=all needs.
    pub under_min_isr: usize,
}

impl UnhealthyPartitions {
    /// `needed` is the number of in-sync replicas that acks=all requires.
    fn count(&mut self, partition: &PartitionInfo, needed: usize) {
        let alive = partition.replicas.len() - partition.offline.len();
        self.without_leader += usize::from(partition.leader.is_none());
        self.offline += usize::from(alive <= partition.replicas.len() / 2);
        self.under_replicated +=
            usize::from(partition.in_sync.len() < partition.replication_factor);
        self.under_min_isr += usize::from(partition.in_sync.len() < needed);
    }

    /// Counts a partition without a replica on this broker, if no broker with a replica can.
    fn count_elsewhere(&mut self, partition: &PartitionInfo) {
        let is_unhosted = usize::from(partition.offline.len() == partition.replicas.len());
        self.without_leader += is_unhosted;
        self.offline += is_unhosted;
    }
}

/// Lag of a consumer group or a share group in one partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupLag {
    pub group: String,
    pub topic: String,
    /// `None` for an aggregate over partitions.
    pub partition: Option<usize>,
    /// The committed offset, which is the next offset that the group reads.
    pub committed: i64,
    /// Unread records; `None` if no replica of the partition reports them.
    pub records: Option<i64>,
    /// Age of the oldest unread record; 0 if there is no lag, `None` if it is not known yet.
    pub seconds: Option<f64>,
    /// Records that were deleted before the group consumed them.
    pub expired: Option<i64>,
    /// The waiting records of a share group whose configs make records wait.
    pub waiting: Option<WaitingRecords>,
    pub discarded: Option<i64>,
    pub pending_dead_letters: Option<i64>,
}

/// Values of one replica on this broker.
#[derive(Clone, Debug, Default)]
pub(crate) struct PartitionMetrics {
    pub topic: String,
    /// `None` for an aggregate over partitions.
    pub partition: Option<usize>,
    /// Offset after the last applied record.
    pub log_end: i64,
    /// Offset after the last record that clients may read.
    pub high_watermark: i64,
    pub log_start: i64,
    /// Set if the cluster has a bucket.
    pub local_log_start: Option<i64>,
    /// Set if the cluster has a bucket and this broker is the leader.
    pub remote: Option<Sizes>,
    /// Offset up to which the log is compacted, or `None` if it was never compacted.
    pub compacted: Option<i64>,
    /// State of a compacted log that this broker leads.
    pub cleaning: Option<CleaningStatus>,
    /// Raft entries in the log that are not applied yet.
    pub pending_entries: u64,
    /// Bytes that this broker has received from producers.
    pub received_bytes: u64,
    /// Records that this broker has received from producers.
    pub received_records: u64,
    /// Bytes that this broker has sent to consumers.
    pub sent_bytes: u64,
}

impl Snapshot {
    /// Takes a snapshot, in time proportional to the number of replicas on this broker.
    pub(crate) fn of(broker: &Broker, lags: Vec<Lag>, store: StoreActivity) -> Snapshot {
        let collected = broker.collectors.collect();
        let erasure = broker.partitions.erasure_status(|_| false);
        let since = |ms: i64| broker.partitions.now_ms().saturating_sub(ms).max(0);
        let mut snapshot = Snapshot {
            request_bytes_in_use: collected.request_bytes_in_use,
            connections: collected.connections,
            open_listeners: collected.open_listeners,
            certificates: collected.certificates,
            scrub: collected.scrub,
            data_directory: broker.config.data.display().to_string(),
            is_disk_stalled: broker.raft.disk_health(broker.config.node_id).is_stalled(),
            erasure_oldest_ms: erasure.oldest.map_or(0, |it| since(it.deleted_at_ms)),
            erasure_overdue_ms: erasure.most_urgent.map_or(0, |it| since(it.deadline_ms)),
            budgets: drave_broker::budgets::usage(broker),
            stuck_tasks: broker.raft.retries().stuck().len(),
            has_unreadable_table: broker.unreadable_table.lock().unpoisoned().is_some(),
            forged: collected.forged,
            requests: broker.request_metrics.by_api(),
            denials: broker.authorizer.denied(),
            audit: broker.audit.counts(),
            groups_led: groups_led(broker),
            lagging_followers: broker.metadata.lagging_followers(),
            replicas_running_bytes: broker.raft.running_replica_bytes(),
            store,
            cleaned: broker.partitions.cleaning.cleaned(),
            cleaner_backlog: broker.partitions.cleaning.backlog(),
            cleaner_postponements: broker.partitions.cleaning.postponements(),
            disk: broker.partitions.disk.space(),
            disk_reserve: broker.partitions.disk.reserve(),
            request_bytes_max: Memory::of(&broker.config).requests,
            clocks: broker.raft.clock().skews(),
            peers: broker.raft.queued_bytes(),
            plaintext_peers: broker.raft.plaintext_connections(),
            leaderships_won: broker.raft.leaderships_won(),
            catch_up_pause_seconds: broker.raft.catch_up_pause_time().as_secs_f64(),
            metadata_age_ms: broker.metadata.age_ms(),
            errors: broker.request_metrics.errors.by_api_and_code(),
            refused_clients: broker.request_metrics.refused_clients.all(),
            throttled: broker.quotas.throttled.by_user(),
            lags: named(&broker.metadata.image(), lags),
            rebalances: broker.groups.rebalance_counts().rebalances(),
            evictions: broker.groups.rebalance_counts().evictions(),
            paused_groups: broker.groups.paused().into_keys().collect(),
            dead_letters: {
                let counts = &broker.partitions.dead_letters;
                [("written", &counts.written), ("dropped", &counts.dropped)]
                    .map(|(outcome, count)| (outcome, count.load(Ordering::Relaxed)))
            },
            share_waiting_bytes: broker.partitions.share_queues.backlog_bytes() as u64,
            mirrors: MirrorMetrics::all(broker),
            remote: broker.remote.metrics(),
            registry: broker.registry.statistics(),
            registry_listener: collected.registry_listener,
            rest: collected.rest,
            process: Process::this(),
            ..Snapshot::default()
        };
        snapshot.peers.sort_unstable();
        let cluster = broker.metadata.view();
        snapshot.closed = traffic::of_closed(|topic| cluster.image.topic(topic).is_some());
        let progress = progress::of_this_broker(&cluster.image, &broker.raft);
        snapshot.replicas_catching_up = progress.map(|progress| progress.catching_up);
        let brokers = cluster.image.brokers.values();
        let brokers = brokers.map(|it| (it.replica.broker, usize::from(cluster.is_up(it))));
        snapshot.brokers_up = brokers.collect();
        let registry = broker.partitions.registry();
        let mut topics: Vec<_> = registry.topics().collect();
        topics.sort_unstable_by_key(|topic| &topic.topic.name);
        let has_bucket = broker.remote.is_used();
        for topic in topics {
            let placements = topic.topic.partitions.iter();
            for (number, (slot, placement)) in topic.partitions.iter().zip(placements).enumerate() {
                let Some(replica) = slot.replica() else {
                    if cluster.leader(placement).is_none() {
                        (snapshot.unhealthy).count_elsewhere(&cluster.partition(placement));
                    }
                    continue;
                };
                snapshot.replicas_parked += usize::from(replica.is_parked());
                if replica.serving_epoch().is_some() || cluster.leader(placement).is_none() {
                    let shown = cluster.partition(placement);
                    let in_sync = shown.in_sync.len();
                    snapshot.replicas_behind += shown.replication_factor.saturating_sub(in_sync);
                    let needed = topic.settings.replicas_needed(shown.replication_factor);
                    snapshot.unhealthy.count(&shown, needed);
                }
                snapshot.partitions.push(PartitionMetrics {
                    topic: topic.topic.name.clone(),
                    partition: Some(number),
                    log_end: replica.view.read().log.next_offset(),
                    high_watermark: replica.view.high_watermark(),
                    log_start: replica.view.log_start_offset(),
                    local_log_start: has_bucket.then(|| replica.view.local_start_offset()),
                    remote: (has_bucket && replica.serving_epoch().is_some())
                        .then(|| broker.remote.tiers(topic.settings.remote, &replica).sizes),
                    compacted: replica.log.compacted_offset(),
                    cleaning: (topic.settings.compaction).and_then(|_| replica.cleaning_status()),
                    pending_entries: replica.pending_entries(),
                    received_bytes: replica.traffic.received_bytes(),
                    received_records: replica.traffic.received_records(),
                    sent_bytes: replica.traffic.sent_bytes(),
                });
            }
        }
        snapshot
    }
}

/// Resolves topic names, and drops the lag in deleted topics.
fn named(image: &Image, lags: Vec<Lag>) -> Vec<GroupLag> {
    let named = lags.into_iter().filter_map(|lag| {
        Some(GroupLag {
            topic: image.topic_names.get(&lag.position.topic)?.clone(),
            group: lag.group.to_string(),
            partition: usize::try_from(lag.position.partition).ok(),
            committed: lag.position.offset,
            expired: lag.expired,
            waiting: lag.waiting,
            discarded: lag.counts.map(|it| it.discarded),
            pending_dead_letters: lag.counts.map(|it| it.pending_dead_letters),
            records: lag.unread.map(|it| it.records),
            seconds: lag.unread.and_then(|it| it.seconds),
        })
    });
    named.collect()
}

fn groups_led(broker: &Broker) -> BTreeMap<&'static str, usize> {
    let mut led = BTreeMap::from([("coordinator", 0), ("metadata", 0), ("partition", 0)]);
    for group in broker.raft.groups_led() {
        let kind = match group {
            METADATA_GROUP => "metadata",
            group if group.0 < PARTITION_GROUP_MIN => "coordinator",
            _ => "partition",
        };
        *led.entry(kind).or_default() += 1;
    }
    led
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unhealthy_partition_is_counted_in_every_matching_metric() {
        let mut unhealthy = UnhealthyPartitions::default();
        let view = |leader: Option<u32>, in_sync: &[i32], offline: &[i32]| PartitionInfo {
            leader: leader.map(|leader| (leader, 1)),
            replicas: vec![1, 2, 3],
            replication_factor: 3,
            in_sync: in_sync.to_vec(),
            offline: offline.to_vec(),
        };
        unhealthy.count(&view(Some(1), &[1, 2, 3], &[]), 2);
        assert_eq!(unhealthy, UnhealthyPartitions::default());
        unhealthy.count(&view(Some(1), &[1, 2], &[3]), 2);
        unhealthy.count(&view(None, &[1], &[2, 3]), 2);
        let expected = UnhealthyPartitions {
            without_leader: 1,
            offline: 1,
            under_replicated: 2,
            under_min_isr: 1,
        };
        assert_eq!(unhealthy, expected);
    }
}
