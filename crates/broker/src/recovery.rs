//! Rewinds committed offsets that point beyond the end of a recovered partition.
//!
//! A partition that `drave recover` has shortened gives the lost offsets to new records, which a
//! group with a higher committed offset would skip. The command runs offline, so it only lists the
//! partitions in the data directory. This task finds the offset at which each of them continued,
//! and has every coordinator lower the older commits to it. Each step is stored, so a restart
//! resumes the work, and `/health` reports the partitions that are left.
//!
//! The list also has the [`lost_coordinators`].

mod lost_coordinators;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use drave_groups::coordinator::RecoveredEnd;
use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_metadata::state::image::PARTITION_GROUP_MIN;
use drave_primitives::CollectTree;
use drave_raft::{COMMAND_TAG_MIN, GroupId, restoration};
use drave_storage::{DataDirectory, SharedStore};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::broker::Broker;

const TASK: &str = "the reconciliation of committed offsets";
const POLL: Duration = Duration::from_millis(250);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of partitions in one request.
const PARTITIONS_MAX: usize = 10_000;

/// A partition whose committed offsets are not reconciled yet, or a coordinator that has no copy.
/// Persisted as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredPartition {
    group: u64,
    /// The entries of this and later terms were written after the recovery.
    term: u64,
    /// `None` until the partition has had a leader.
    end: Option<RecoveredEnd>,
}

impl RecoveredPartition {
    /// Describes a partition that continues in `term` or later.
    pub fn new(group: u64, term: u64) -> RecoveredPartition {
        RecoveredPartition {
            group,
            term,
            end: None,
        }
    }

    fn is_coordinator(&self) -> bool {
        self.group < PARTITION_GROUP_MIN
    }
}

/// Durably adds partitions to those that the next broker on this directory reconciles. Blocks.
pub fn add(directory: &DataDirectory, added: Vec<RecoveredPartition>) -> anyhow::Result<()> {
    store(directory, &[load(directory)?, added].concat())
}

fn load(directory: &DataDirectory) -> anyhow::Result<Vec<RecoveredPartition>> {
    let Some(bytes) = directory.recovered_partitions()? else {
        return Ok(Vec::new());
    };
    serde_json::from_slice(&bytes).with_context(|| {
        let path = directory.path().display();
        format!("can't read the list of recovered partitions in {path}")
    })
}

fn store(directory: &DataDirectory, partitions: &[RecoveredPartition]) -> anyhow::Result<()> {
    let bytes = serde_json::to_vec(partitions)?;
    Ok(directory.set_recovered_partitions((!partitions.is_empty()).then_some(&bytes))?)
}

/// A request to a coordinator's leader to rewind offsets. Sent between brokers.
#[derive(Serialize, Deserialize)]
struct Rewind {
    coordinator: u64,
    ends: Vec<RecoveredEnd>,
}

// The response is whether all changes are committed.
peer_request!(Rewind, bool, Service::RewindOffsets);

/// Registers the service that other brokers call, and starts the task. The task ends when nothing
/// is left to reconcile.
pub async fn start(
    broker: &Arc<Broker>,
    directory: Arc<DataDirectory>,
) -> anyhow::Result<JoinHandle<()>> {
    let rewind = |broker: Arc<Broker>, _, request: Rewind| async move {
        let Some(coordinator) = broker.groups.with_raft_group(GroupId(request.coordinator)) else {
            return false;
        };
        coordinator.rewind_offsets(&request.ends).await.is_ok()
    };
    peer_calls::serve(&broker.raft, broker, rewind);
    lost_coordinators::serve(broker);
    let read = directory.clone();
    let left = spawn_blocking(move || load(&read)).await??;
    publish(broker, &left);
    Ok(tokio::spawn(run(broker.clone(), directory, left)))
}

fn publish(broker: &Broker, left: &[RecoveredPartition]) {
    let partitions = left.iter().filter(|it| !it.is_coordinator()).count();
    (broker.unreconciled_partitions).store(partitions, Ordering::Relaxed);
}

async fn run(
    broker: Arc<Broker>,
    directory: Arc<DataDirectory>,
    mut left: Vec<RecoveredPartition>,
) {
    let mut stored = left.clone();
    while !stored.is_empty() {
        sleep(POLL).await;
        if broker.metadata.has_caught_up() {
            for lost in stored.iter().filter(|it| it.is_coordinator()) {
                if lost_coordinators::restart(&broker, lost.group, lost.term).await {
                    left.retain(|it| it != lost);
                }
            }
            let (broker, mut found) = (broker.clone(), left.clone());
            let find = move || {
                find_ends(&broker, &mut found);
                found
            };
            left = spawn_blocking(find).await.unwrap_or(left);
        }
        // An end is stored before it is used. After a restart, commits that were made since would
        // otherwise count as older than the recovery.
        if left != stored {
            let (directory, written) = (directory.clone(), left.clone());
            let outcome = spawn_blocking(move || store(&directory, &written)).await;
            let outcome = outcome.unwrap_or_else(|error| Err(error.into()));
            broker.raft.retries().report(TASK, None, &outcome);
            if outcome.is_err() {
                continue;
            }
            stored.clone_from(&left);
            publish(&broker, &left);
        }
        let ends: Vec<RecoveredEnd> = left.iter().filter_map(|it| it.end).collect();
        if !ends.is_empty() && rewind_everywhere(&broker, &ends).await {
            left.retain(|it| it.end.is_none());
            let partitions = ends.len();
            info!(
                partitions,
                "reconciled committed offsets with recovered partitions"
            );
        }
    }
}

/// Sets the end of each partition that has had a leader since the recovery. Removes the partitions
/// that this broker no longer hosts, those that a mirror fills again, and those whose log no longer
/// has the point of the recovery. Blocks.
fn find_ends(broker: &Broker, left: &mut Vec<RecoveredPartition>) {
    let is_skipped = |it: &RecoveredPartition| it.end.is_some() || it.is_coordinator();
    if left.iter().all(is_skipped) {
        return;
    }
    let (image, registry) = (broker.metadata.image(), broker.partitions.registry());
    let (here, now_ms) = (broker.config.node_id, broker.raft.clock().now_ms());
    let hosted = image.topics.values().flat_map(|topic| {
        let partitions = (0..).zip(&topic.partitions);
        let hosted = partitions.filter(|(_, placed)| placed.is_on(here));
        hosted.map(|(index, placed)| (placed.group, (topic.id, index)))
    });
    let hosted: BTreeMap<u64, (uuid::Uuid, i32)> = hosted.collect_tree();
    left.retain_mut(|recovered| {
        if is_skipped(recovered) {
            return true;
        }
        let Some(&(topic, partition)) = hosted.get(&recovered.group) else {
            return false;
        };
        let slot = registry
            .by_id(&topic)
            .and_then(|it| it.partition(partition));
        let Some(replica) = slot.and_then(|slot| slot.replica()) else {
            return true;
        };
        let offset = replica.view.read().log.start_of_term(recovered.term);
        let Some(offset) = offset else {
            return true;
        };
        let found_at_ms = match first_write(&broker.store, recovered) {
            Ok(FirstWrite::Purged) => {
                warn!(%topic, partition, "cannot rewind committed offsets, because the log has been purged; \
                     check the lag of the groups");
                return false;
            }
            Ok(FirstWrite::At(stamp)) => stamp,
            Ok(FirstWrite::None) => now_ms,
            Err(_) => return true,
        };
        recovered.end = Some(RecoveredEnd {
            topic,
            partition,
            offset,
            found_at_ms,
        });
        !registry.is_importing(&replica)
    });
}

/// The first command in a partition's log after its recovery.
enum FirstWrite {
    None,
    /// Its time, in ms since 1970.
    At(i64),
    Purged,
}

/// Other brokers may have led the partition long before this one looks at it. Blocks.
fn first_write(store: &SharedStore, recovered: &RecoveredPartition) -> anyhow::Result<FirstWrite> {
    let group = GroupId(recovered.group);
    let Some(stored) = restoration::read(store, group)? else {
        return Ok(FirstWrite::Purged);
    };
    let mut terms = stored.term_history.terms().iter();
    let Some(&(_, start)) = terms.find(|(term, _)| *term >= recovered.term) else {
        return Ok(FirstWrite::None);
    };
    let log = store.log(group)?;
    if start < log.state().first_index() {
        return Ok(FirstWrite::Purged);
    }
    for index in start..stored.term_history.end() {
        let entry = log.read(index, index + 1, 1)?.pop();
        if let Some(command) = entry.filter(|entry| entry.tag >= COMMAND_TAG_MIN) {
            return Ok(FirstWrite::At(command.stamp));
        }
    }
    Ok(FirstWrite::None)
}

/// Returns whether every coordinator has rewound its offsets.
async fn rewind_everywhere(broker: &Broker, ends: &[RecoveredEnd]) -> bool {
    let (raft, image) = (&broker.raft, broker.metadata.image());
    let calls = image.coordinators.iter().map(|placed| async move {
        let leader = raft.need_leader(GroupId(placed.group))?.leader.broker;
        for ends in ends.chunks(PARTITIONS_MAX) {
            let request = Rewind {
                coordinator: placed.group,
                ends: ends.to_vec(),
            };
            let response = peer_calls::call(raft, leader, &request, CALL_TIMEOUT).await;
            response.ok().filter(|is_done| *is_done)?;
        }
        Some(())
    });
    join_all(calls).await.iter().all(Option::is_some)
}
