//! The record counts of the topic list.
//!
//! A count is the distance from the log start offset to the high watermark, as on a topic's page.
//! ListOffsets would confirm each partition's leadership with a majority, which is too expensive
//! for a page of large topics. Each broker instead reads the offsets of the partitions that it
//! leads from memory, which wakes no parked replica. A leader that was just replaced may therefore
//! report an outdated count.

use std::sync::Arc;
use std::time::Duration;

use drave_broker::broker::Broker;
use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_partition::Partitions;
use drave_partition::isolation::Isolation;
use drave_partition::registry::TopicHandle;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

/// The partitions of a broker that does not respond within this time are unknown.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The index and the record count of some partitions of a topic.
type PartitionCounts = Vec<(usize, i64)>;

/// Requests the counts of the topics with these names.
#[derive(Serialize, Deserialize)]
struct CountsRequest(Vec<String>);

// The response has the partitions that the broker leads, for each topic in request order.
peer_request!(CountsRequest, Vec<PartitionCounts>, Service::RecordCounts);

/// Registers the peer service that counts the records in this broker's partitions.
pub(crate) fn serve(broker: &Broker) {
    peer_calls::serve(&broker.raft, &broker.partitions, |partitions, _, it| {
        count_locally(partitions, it)
    });
}

async fn count_locally(
    partitions: Arc<Partitions>,
    CountsRequest(names): CountsRequest,
) -> Vec<PartitionCounts> {
    let registry = partitions.registry();
    let counted = partitions.run_cpu_bound(move || {
        let topics = names.iter().map(|name| registry.by_name(name));
        Vec::from_iter(topics.map(|topic| topic.map(|it| count_led(it)).unwrap_or_default()))
    });
    counted.await.unwrap_or_default()
}

fn count_led(topic: &TopicHandle) -> PartitionCounts {
    // A topic that is being restored has only a part of its records.
    if topic.is_restoring {
        return Vec::new();
    }
    let slots = topic.partitions.iter().enumerate();
    let counts = slots.filter_map(|(index, slot)| {
        let (replica, _) = slot.leader().ok()?;
        let start = replica.view.read().current_manifest().start_offset;
        let end = replica.view.end_offset(Isolation::ReadUncommitted);
        Some((index, (end - start).max(0)))
    });
    counts.collect()
}

/// Returns the record count of each topic, or `None` if a partition has no leader that responds.
/// The caller must have checked that its user may describe the topics.
pub(crate) async fn of_topics(broker: &Broker, names: Vec<String>) -> Vec<Option<i64>> {
    let (image, request) = (broker.metadata.image(), CountsRequest(names));
    let up = image.advertised_brokers().map(|it| it.replica.broker);
    let calls = up.map(|id| peer_calls::call(&broker.raft, id, &request, TIMEOUT));
    let responses = Vec::from_iter(join_all(calls).await.into_iter().flatten());
    let totals = request.0.iter().enumerate().map(|(at, name)| {
        let reported = responses.iter().filter_map(|it| it.get(at)).flatten();
        total(image.topics.get(name)?.partitions.len(), reported.copied())
    });
    totals.collect()
}

/// Sums one count per partition. During a change of leader, two brokers can report a partition.
fn total(partitions: usize, reported: impl IntoIterator<Item = (usize, i64)>) -> Option<i64> {
    let mut counts = vec![None; partitions];
    for (index, records) in reported {
        let count = counts.get_mut(index)?;
        *count = Some(records).max(*count);
    }
    (counts.into_iter()).try_fold(0, |sum: i64, count| sum.checked_add(count?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_total_counts_each_partition_once_and_is_unknown_without_one() {
        assert_eq!(total(2, [(1, 0), (0, 0)]), Some(0));
        assert_eq!(total(2, [(0, 7), (1, 5), (0, 6)]), Some(12));
        assert_eq!(total(2, [(0, 7), (0, 7)]), None);
        assert_eq!(total(1, [(0, 7), (1, 5)]), None, "a partition was added");
        assert_eq!(total(2, [(0, i64::MAX), (1, 1)]), None);
    }
}
