//! Dead-letter queues of share groups (KIP-1191): topics for the records that a group could not
//! process.
//!
//! The source partition's state lists the pending records; see
//! [`drave_partition::share::undeliverable`]. The partition's leader writes them to the
//! dead-letter topic and then archives them. If the leader fails between these steps, the next
//! leader writes them again. Delivery is therefore at least once, and no consumer waits for it.
//!
//! Records stay pending while the configs are wrong. A pending record is counted as dropped if it
//! is deleted from its partition, or if the group no longer names a dead-letter topic.
//!
//! - [`destination`]: finds the partition for a group's dead letters, or the reason why there is
//!   none.
//! - [`records`]: builds the records.
//! - [`writer`]: runs these steps for one group and one source partition.
//!
//! One task polls for pending records. It owns the writer tasks, which stop when it stops.

mod destination;
mod records;
mod writer;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use drave_metadata::state::group_configs::{self, DEAD_LETTER_TOPIC};
use drave_partition::Partition;
use drave_raft::GroupId;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tokio::time::sleep;

use self::records::Source;
use crate::broker::Broker;
use crate::limits::DEAD_LETTER_WRITERS_MAX;

/// The poll interval for dead letters, which bounds the delay before their writer starts.
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);
/// If no group has a dead-letter queue, leftover dead letters are polled once per this many rounds.
const ROUNDS_WITHOUT_QUEUES: usize = 40;

pub(crate) fn start(broker: &Arc<Broker>) -> JoinHandle<()> {
    tokio::spawn(run(Arc::clone(broker)))
}

async fn run(broker: Arc<Broker>) {
    let mut writers = JoinSet::new();
    let mut busy: HashMap<(GroupId, String), AbortHandle> = HashMap::new();
    for round in 0..=usize::MAX {
        sleep(SEARCH_INTERVAL).await;
        let has_queues =
            group_configs::is_set_anywhere(&broker.metadata.image(), DEAD_LETTER_TOPIC);
        if !has_queues && round % ROUNDS_WITHOUT_QUEUES > 0 {
            continue;
        }
        while writers.try_join_next().is_some() {}
        busy.retain(|_, writer| !writer.is_finished());
        let mut found = Vec::new();
        for replica in replicas(&broker) {
            // Read before the counts, which may be from replayed entries until the replica leads.
            let leads = replica.serving_epoch().is_some();
            let discarded = replica.shares.take_discarded_letters();
            if !leads {
                continue;
            }
            for (group, records) in discarded {
                let reason = "the records or the group's offsets were deleted before the write";
                writer::note_loss(&broker, &Source::of(&replica, group), records, reason);
            }
            let groups = replica.shares.with_dead_letters().into_iter();
            found.extend(groups.map(|group| (Arc::clone(&replica), group)));
        }
        found.retain(|(replica, group)| !busy.contains_key(&(replica.group(), group.clone())));
        // Rotate the order, so that writers whose destination has no leader do not starve the rest.
        let first = round % found.len().max(1);
        found.rotate_left(first);
        for (replica, group) in found {
            if busy.len() >= DEAD_LETTER_WRITERS_MAX {
                break;
            }
            let key = (replica.group(), group.clone());
            let writing = writer::write(Arc::clone(&broker), replica, group);
            busy.insert(key, writers.spawn(writing));
        }
    }
}

/// The open replicas of this broker.
fn replicas(broker: &Broker) -> Vec<Arc<Partition>> {
    let registry = broker.partitions.registry();
    let slots = registry.topics().flat_map(|topic| &topic.partitions);
    slots.filter_map(|slot| slot.replica()).collect()
}
