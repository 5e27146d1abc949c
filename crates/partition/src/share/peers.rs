//! The inter-broker service with which a group coordinator reads and alters a share group's
//! offsets. The offsets are stored in the partitions, not in the coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drave_metadata::peer_calls::{self, PeerRequest, Service};
use drave_raft::FormatError;
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::ShareError;
use super::sessions::TopicPartition;
use super::stored::ShareChange;
use crate::{Partition, Partitions};

/// Longer than a partition waits for a commit.
const TIMEOUT: Duration = Duration::from_secs(12);
/// Time for a dead-letter queue to take what waits for it.
const DEAD_LETTERS_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two looks at what waits.
const DEAD_LETTERS_PAUSE: Duration = Duration::from_millis(50);

/// What the leaders of partitions have answered.
pub type Outcomes = BTreeMap<TopicPartition, Result<(), ResponseError>>;

/// Sent between brokers: never reorder the variants.
#[derive(Debug, Serialize, Deserialize)]
enum Request {
    /// Where is the group, in all partitions with a replica here?
    Describe { group: String },
    /// Changes the group in partitions that are led here.
    Change {
        group: String,
        changes: Vec<(TopicPartition, ShareChange)>,
    },
    /// Waits until the group has no records for its dead-letter queue in partitions that are led here.
    Clear {
        group: String,
        partitions: Vec<TopicPartition>,
    },
}

/// Sent between brokers: never reorder the variants.
#[derive(Debug, Serialize, Deserialize)]
enum Response {
    Described(Vec<(TopicPartition, SharedOffset)>),
    /// Kafka's error code for each change or partition, 0 for those that are made or clear.
    Changed(Vec<i16>),
}

/// A share group's progress in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SharedOffset {
    /// Epoch of the leader that says so, or -1 from another replica.
    pub leader_epoch: i32,
    /// All records before this offset are settled.
    pub start_offset: i64,
    /// Records that are not settled.
    pub lag: i64,
}

/// A share group's offsets in all partitions.
pub struct SharedOffsets {
    /// The offsets that the brokers reported.
    pub by_partition: BTreeMap<TopicPartition, SharedOffset>,
    /// False if the group may have further offsets that are currently unavailable.
    pub are_complete: bool,
}

impl PeerRequest for Request {
    type Response = Response;
    const SERVICE: Service = Service::Share;

    fn refuse(_: Option<FormatError>) -> Response {
        Response::Changed(Vec::new())
    }
}

/// Registers the service.
pub(crate) fn serve(partitions: &Arc<Partitions>) {
    peer_calls::serve(
        &partitions.raft,
        partitions,
        |partitions, _, request| async move { answer(&partitions, request).await },
    );
}

async fn answer(partitions: &Arc<Partitions>, request: Request) -> Response {
    match request {
        Request::Describe { group } => Response::Described(partitions.describe_shared(&group)),
        Request::Change { group, changes } => {
            let changes = changes.into_iter();
            let made = changes.map(|(at, change)| partitions.change_shared(&group, at, change));
            let outcomes = join_all(made).await.into_iter();
            let codes = outcomes.map(|outcome| outcome.map_or_else(|error| error.code(), |()| 0));
            Response::Changed(codes.collect())
        }
        Request::Clear {
            group,
            partitions: wanted,
        } => {
            let cleared = wanted.into_iter().map(|at| partitions.clear(&group, at));
            let outcomes = join_all(cleared).await.into_iter();
            let codes = outcomes.map(|outcome| outcome.map_or_else(|error| error.code(), |()| 0));
            Response::Changed(codes.collect())
        }
    }
}

impl From<ShareError> for ResponseError {
    fn from(error: ShareError) -> ResponseError {
        match error {
            ShareError::NotLeader => ResponseError::NotLeaderOrFollower,
            ShareError::TimedOut => ResponseError::RequestTimedOut,
            ShareError::NotDelivered => ResponseError::InvalidRequest,
            ShareError::NotAcquired => ResponseError::InvalidRecordState,
            ShareError::Outdated => ResponseError::FencedStateEpoch,
            ShareError::TooManyGroups => ResponseError::GroupMaxSizeReached,
        }
    }
}

impl Partitions {
    /// Where a share group is in the partitions with a replica on this broker.
    fn describe_shared(&self, group: &str) -> Vec<(TopicPartition, SharedOffset)> {
        let registry = self.registry();
        let isolation = self.share_settings(group).isolation;
        let slots = registry.topics().flat_map(|topic| {
            let slots = topic.partitions.iter().filter_map(|slot| slot.replica());
            slots.map(|replica| ((topic.topic.id, replica.index), replica))
        });
        let known = slots.filter_map(|(at, replica)| {
            let (start_offset, lag) = replica.shares.position(group, isolation)?;
            let offset = SharedOffset {
                leader_epoch: replica.serving_epoch().unwrap_or(-1),
                start_offset,
                lag,
            };
            Some((at, offset))
        });
        known.collect()
    }

    /// Groups, partitions and start offsets of the share groups in the partitions that this broker leads.
    pub fn led_share_groups(&self) -> Vec<(String, TopicPartition, i64)> {
        let registry = self.registry();
        let mut led = Vec::new();
        for topic in registry.topics() {
            let replicas = topic.partitions.iter().filter_map(|slot| slot.replica());
            for replica in replicas.filter(|replica| replica.serving_epoch().is_some()) {
                let at = (topic.topic.id, replica.index);
                let shared = replica.view.read();
                let groups = shared.shares.iter();
                led.extend(groups.map(|(group, stored)| (group.clone(), at, stored.start_offset)));
            }
        }
        led
    }

    fn replica(&self, (topic, index): TopicPartition) -> Result<Arc<Partition>, ResponseError> {
        let registry = self.registry();
        let slot = registry
            .by_id(&topic)
            .and_then(|topic| topic.partition(index));
        let slot = slot.ok_or(ResponseError::UnknownTopicOrPartition)?;
        slot.replica().ok_or(ResponseError::NotLeaderOrFollower)
    }

    async fn change_shared(
        &self,
        group: &str,
        at: TopicPartition,
        change: ShareChange,
    ) -> Result<(), ResponseError> {
        Ok(self.replica(at)?.shares.change(group, change).await?)
    }

    /// Waits until no record of the group waits for its dead-letter queue.
    async fn clear(&self, group: &str, at: TopicPartition) -> Result<(), ResponseError> {
        let replica = self.replica(at)?;
        replica.shares.settle(group).await?;
        let deadline = Instant::now() + DEAD_LETTERS_TIMEOUT;
        // Without a queue they are dropped in any case.
        while self.share_settings(group).rules.has_dead_letters
            && !replica.shares.dead_letters(group, 1).1.is_empty()
        {
            if Instant::now() >= deadline {
                return Err(ResponseError::NonEmptyGroup);
            }
            sleep(DEAD_LETTERS_PAUSE).await;
        }
        Ok(())
    }

    /// Asks all brokers where a share group is.
    pub async fn shared_offsets(&self, group: &str) -> SharedOffsets {
        let image = self.image();
        let request = Request::Describe {
            group: group.to_owned(),
        };
        let asked = image.brokers.keys().map(|broker| async {
            let called = peer_calls::call(&self.raft, *broker, &request, TIMEOUT);
            (*broker, called.await)
        });
        let (mut by_partition, mut silent) = (BTreeMap::new(), BTreeSet::new());
        for (broker, answer) in join_all(asked).await {
            let Ok(Response::Described(known)) = answer else {
                silent.insert(broker);
                continue;
            };
            for (at, offset) in known {
                let newest = by_partition.entry(at).or_insert(offset);
                *newest = offset.max(*newest);
            }
        }
        // A follower may not know yet that its leader has forgotten the group.
        let registry = self.registry();
        by_partition.retain(
            |(topic, index): &TopicPartition, offset: &mut SharedOffset| {
                let topic = registry.by_id(topic);
                let slot = topic.and_then(|topic| topic.partition(*index));
                let leadership = slot.and_then(|slot| self.leadership(slot.group));
                let leader = leadership.map(|known| known.leader.broker);
                offset.leader_epoch >= 0 || leader.is_none_or(|leader| silent.contains(&leader))
            },
        );
        let mut placements = image.topics.values().flat_map(|topic| &topic.partitions);
        let are_complete = silent.is_empty()
            || placements.all(|placement| {
                let mut replicas = placement.replicas.iter();
                replicas.any(|replica| !silent.contains(&replica.broker))
            });
        SharedOffsets {
            by_partition,
            are_complete,
        }
    }

    /// Has the leaders of partitions change a share group.
    pub async fn change_share_group(
        &self,
        group: &str,
        changes: BTreeMap<TopicPartition, ShareChange>,
    ) -> Outcomes {
        let request = |changes| Request::Change {
            group: group.to_owned(),
            changes,
        };
        self.ask_leaders(changes, request).await
    }

    /// Has the leaders of partitions write what a share group has for its dead-letter queue. Partitions get
    /// [`ResponseError::NonEmptyGroup`] where the queue does not take it in time.
    pub async fn clear_dead_letters(
        &self,
        group: &str,
        partitions: impl Iterator<Item = TopicPartition>,
    ) -> Outcomes {
        let request = |partitions: Vec<(TopicPartition, ())>| Request::Clear {
            group: group.to_owned(),
            partitions: partitions.into_iter().map(|(at, ())| at).collect(),
        };
        self.ask_leaders(partitions.map(|at| (at, ())), request)
            .await
    }

    async fn ask_leaders<T>(
        &self,
        wanted: impl IntoIterator<Item = (TopicPartition, T)>,
        request: impl Fn(Vec<(TopicPartition, T)>) -> Request,
    ) -> Outcomes {
        let registry = self.registry();
        let mut outcomes = Outcomes::new();
        let mut by_leader: BTreeMap<u32, Vec<(TopicPartition, T)>> = BTreeMap::new();
        for (at, wanted) in wanted {
            let topic = registry.by_id(&at.0);
            let slot = topic.and_then(|topic| topic.partition(at.1));
            let leader = slot.map(|slot| self.leadership(slot.group));
            match leader {
                None => drop(outcomes.insert(at, Err(ResponseError::UnknownTopicOrPartition))),
                Some(None) => drop(outcomes.insert(at, Err(ResponseError::NotLeaderOrFollower))),
                Some(Some(known)) => {
                    let of_leader = by_leader.entry(known.leader.broker).or_default();
                    of_leader.push((at, wanted));
                }
            }
        }
        let asked = by_leader.into_iter().map(|(broker, wanted)| {
            let partitions: Vec<TopicPartition> = wanted.iter().map(|(at, _)| *at).collect();
            let request = request(wanted);
            async move {
                (
                    partitions,
                    peer_calls::call(&self.raft, broker, &request, TIMEOUT).await,
                )
            }
        });
        for (partitions, answer) in join_all(asked).await {
            let codes = match answer {
                Ok(Response::Changed(codes)) => codes,
                _ => Vec::new(),
            };
            let timed_out = ResponseError::RequestTimedOut.code();
            let codes = codes.into_iter().chain(std::iter::repeat(timed_out));
            outcomes.extend(partitions.into_iter().zip(codes.map(|code| match code {
                0 => Ok(()),
                _ => {
                    let error = ResponseError::try_from_code(code);
                    Err(error.unwrap_or(ResponseError::UnknownServerError))
                }
            })));
        }
        outcomes
    }
}
