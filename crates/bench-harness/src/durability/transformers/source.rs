//! Polls a member's assigned partitions, starting at the group's committed offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use drave_primitives::CollectTree;
use tokio::time::{Instant, sleep, timeout_at};

use super::group;
use crate::durability::consumers;
use crate::durability::producers::{PAUSE, ProducerTask};
use crate::history::{Client, Poll};
use drave_client::{ClientError, Cluster, Consumer, stable_offsets};

/// How long records are polled for one transaction.
const POLL: Duration = Duration::from_millis(100);

/// The assigned partitions, read from the group's committed offsets.
pub(super) struct Source {
    consumer: Consumer,
    positions: BTreeMap<i32, i64>,
    /// Whether the consumer has stopped after an error.
    pub(super) failed: bool,
}

impl Source {
    pub(super) async fn start(
        task: &ProducerTask,
        partitions: &[i32],
    ) -> Result<Source, ClientError> {
        let group = group(&task.topic);
        let (consumer, positions) =
            consumers::resume(&task.cluster, &group, &task.topic, partitions).await?;
        Ok(Source {
            consumer,
            positions,
            failed: false,
        })
    }

    /// Polls for [`POLL`]. The caller adds member, generation and transaction.
    pub(super) async fn poll(&mut self, task: &ProducerTask, member: u32) -> Vec<Poll> {
        let mut polls: BTreeMap<i32, Poll> = BTreeMap::new();
        let until = Instant::now() + POLL;
        while let Ok(next) = timeout_at(until, self.consumer.next()).await {
            let Some(Ok(fetched)) = next else {
                self.failed = true;
                sleep(PAUSE).await;
                break;
            };
            let position = self.positions.entry(fetched.partition).or_default();
            let poll = polls.entry(fetched.partition).or_insert_with(|| Poll {
                member: 0,
                generation: 0,
                transaction: 0,
                partition: fetched.partition as u32,
                from_offset: *position,
                next_offset: *position,
                polled_us: 0,
                seen: Vec::new(),
            });
            consumers::collect(&fetched, position, |seen| poll.seen.push(seen));
            poll.next_offset = *position;
            poll.polled_us = task.clock.now_us();
            let client = Client::Member(member);
            task.counters
                .responded(client, poll.partition, fetched.broker, poll.polled_us);
        }
        polls.into_values().collect()
    }
}

/// Returns the group's committed offsets, by partition.
pub(in crate::durability) async fn committed(
    cluster: &Cluster,
    topic: &str,
    partitions: u32,
) -> Result<BTreeMap<u32, i64>, ClientError> {
    let all: Vec<i32> = (0..partitions as i32).collect();
    let found = stable_offsets(cluster, &group(topic), topic, &all).await?;
    Ok(found
        .into_iter()
        .map(|(partition, offset)| (partition as u32, offset))
        .collect_tree())
}
