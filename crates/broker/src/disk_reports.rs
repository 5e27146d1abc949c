//! Reports this broker's disk state to the other brokers, and polls their disk states.
//!
//! Each broker runs one task. The task passes the reports to the placement planner and to the Raft
//! node. The Raft node keeps leadership away from a broker that rejects produce requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_api::upgrade_fields::health::PlacementState;
use drave_metadata::controller::capacity::{DescribeDisk, DiskReport, Disks, describe_disks};
use drave_metadata::peer_calls;
use drave_metadata::placement::Disk;
use drave_metadata::state::image::PARTITION_GROUP_MIN;
use drave_metadata::state::topic_configs::effective_config;
use drave_partition::log::retained::records_size;
use drave_primitives::CollectTree;
use drave_raft::{DiskState, GroupId};
use drave_storage::DiskSpace;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::broker::Broker;
use crate::unreadable_tables;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A broker gets no leadership until it has accepted produce requests for this long, because a disk
/// near its reserve can fill again within seconds.
const RECOVERY: Duration = Duration::from_secs(30);

/// Registers the service that other brokers call.
pub fn serve(broker: &Arc<Broker>) {
    peer_calls::serve(
        &broker.raft,
        broker,
        |broker, _, request: DescribeDisk| async move { report(broker, request).await },
    );
}

async fn report(broker: Arc<Broker>, request: DescribeDisk) -> Option<DiskReport> {
    let mut replica_bytes = BTreeMap::new();
    if request.with_replicas {
        let measured = broker.clone();
        let sizes = move || Ok(replica_sizes(&measured));
        replica_bytes = broker.partitions.run_blocking(sizes).await.ok()?;
    }
    // Measure the disk after the replicas, so that bytes copied in between are never missed.
    let disk = &broker.partitions.disk;
    let space = disk.space();
    let disk = Disk::new(
        space.total.saturating_sub(privileged_bytes(&broker)),
        space.free,
        disk_load_max(&broker),
        disk.refusal().is_some(),
    );
    Some(DiskReport {
        disk,
        replica_bytes,
    })
}

fn disk_load_max(broker: &Broker) -> f64 {
    let config = effective_config(&broker.metadata.image(), &broker.config);
    config.balancer_disk_max_load
}

/// Measures the space that is reserved for privileged users. A broker must call this before it
/// serves requests, or it would report that space as used.
pub async fn measure_privileged_bytes(broker: &Broker) {
    // A store in memory has no file system.
    if broker.store.never_blocks() {
        return;
    }
    let data = broker.config.data.clone();
    let measured = tokio::task::spawn_blocking(move || DiskSpace::privileged_bytes(&data));
    // Errors are ignored here, because the task that measures the free space logs them.
    if let Ok(Ok(bytes)) = measured.await {
        let capacity = &broker.metadata.capacity;
        capacity.privileged_bytes.store(bytes, Ordering::Relaxed);
    }
}

fn privileged_bytes(broker: &Broker) -> u64 {
    let capacity = &broker.metadata.capacity;
    capacity.privileged_bytes.load(Ordering::Relaxed)
}

/// Sizes of all replicas on this broker, by Raft group. Blocks.
fn replica_sizes(broker: &Broker) -> BTreeMap<u64, u64> {
    let (image, here) = (broker.metadata.image(), broker.raft.replica());
    let mut sizes = BTreeMap::new();
    for topic in image.all_topics() {
        for (index, placed) in (0..).zip(&topic.partitions) {
            if placed.replica_on(here).is_some() {
                let size = replica_size(broker, &topic.name, index, GroupId(placed.group));
                sizes.insert(placed.group, size);
            }
        }
    }
    sizes
}

/// Bytes on disk of this broker's replica of a partition. Blocks.
pub(crate) fn replica_size(broker: &Broker, topic: &str, index: i32, group: GroupId) -> u64 {
    match broker.partitions.partition(topic, index) {
        Some(open) if open.group() == group => open.log.size_on_disk(),
        _ => broker.store.log(group).map_or(0, |log| {
            if group.0 < PARTITION_GROUP_MIN {
                log.size_on_disk()
            } else {
                records_size(&log, log.state().first_index())
            }
        }),
    }
}

/// The placement state that DescribeCluster returns.
pub(crate) fn placement_state(broker: &Broker) -> PlacementState {
    let image = broker.metadata.image();
    PlacementState {
        disk_load_max: disk_load_max(broker),
        privileged_bytes: privileged_bytes(broker),
        is_emptied: image.is_emptied(broker.config.node_id),
        shortages: broker.metadata.capacity.shortages.load().to_vec(),
    }
}

/// Polls the disks of live brokers, and checks for unreadable tables, until the task is aborted.
pub fn start(broker: Arc<Broker>) -> JoinHandle<()> {
    tokio::spawn(async move {
        tokio::join!(run(broker.clone()), unreadable_tables::run(broker));
    })
}

/// Polls the disks of live brokers until the task is aborted.
pub(crate) async fn run(broker: Arc<Broker>) {
    let capacity = &broker.metadata.capacity;
    let mut is_unreadable = BTreeMap::new();
    let mut history = History::default();
    loop {
        let (reports, polled) = tokio::join!(
            describe_disks(&broker.raft, false),
            unreadable_tables::poll(&broker.raft)
        );
        is_unreadable.extend(polled);
        let previous = capacity.disks.load_full();
        let disks = reports.into_iter().filter_map(|(id, report)| {
            let disk = report.map(|report| report.disk);
            Some((id, disk.or_else(|| previous.get(&id).copied())?))
        });
        let disks: Disks = disks.collect_tree();
        let mut states = history.states(&disks, Instant::now());
        for (id, state) in &mut states {
            if *state == DiskState::Available && is_unreadable.get(id) == Some(&true) {
                // A recovering broker gets no leadership.
                *state = DiskState::Recovering;
            }
        }
        broker.raft.set_disk_states(states);
        capacity.disks.store(Arc::new(disks));
        sleep(POLL_INTERVAL).await;
        measure_privileged_bytes(&broker).await;
    }
}

/// The last time that each broker rejected produce requests, if within [`RECOVERY`].
#[derive(Default)]
struct History(BTreeMap<u32, Instant>);

impl History {
    fn states(&mut self, disks: &Disks, now: Instant) -> BTreeMap<u32, DiskState> {
        self.0.retain(|_, full_at| now - *full_at < RECOVERY);
        let state = |(id, disk): (&u32, &Disk)| {
            let state = if disk.is_full {
                self.0.insert(*id, now);
                DiskState::Full
            } else if self.0.contains_key(id) {
                DiskState::Recovering
            } else {
                DiskState::Available
            };
            (*id, state)
        };
        disks.iter().map(state).collect_tree()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_becomes_available_after_30_s_with_free_space() {
        let (mut history, start) = (History::default(), Instant::now());
        let mut at = |seconds, is_full| {
            let disks = Disks::from([(1, Disk::new(100, 5, 0.8, is_full))]);
            history.states(&disks, start + Duration::from_secs(seconds))[&1]
        };
        assert_eq!(at(0, false), DiskState::Available);
        assert_eq!(at(1, true), DiskState::Full);
        assert_eq!(at(2, false), DiskState::Recovering);
        assert_eq!(at(20, true), DiskState::Full);
        assert_eq!(at(49, false), DiskState::Recovering);
        assert_eq!(at(50, false), DiskState::Available);
    }
}
