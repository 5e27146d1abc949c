//! The inter-broker service with which a group coordinator reads and alters a share group's
//! offsets. The offsets are stored in the partitions, not in the coordinator.
//!
//! Partition leaders also use the service to query partition 0 for where a group has to start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drave_api::share::ShareCounts;
use drave_metadata::peer_calls::{self, PeerRequest, Service};
use drave_raft::FormatError;
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::sessions::TopicPartition;
use crate::replica::Partition;
use crate::replica::share::ShareError;
use crate::replica::share::queue::QueueRules;
use crate::replica::share::tickets::Ticket;
use crate::requests::Partitions;
use crate::state::share::stored::ShareChange;

/// Request timeout. Longer than a partition's commit timeout.
const TIMEOUT: Duration = Duration::from_secs(12);
/// How long a ShareFetch waits for the leader of partition 0.
const IS_ADDED_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for pending records to reach the dead-letter queue.
const DEAD_LETTERS_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks for pending dead letters.
const DEAD_LETTERS_PAUSE: Duration = Duration::from_millis(50);

/// The result of each partition, from its leader.
pub type Outcomes = BTreeMap<TopicPartition, Result<(), ResponseError>>;
/// The ticket of each partition, from its leader.
pub type Prepared = BTreeMap<TopicPartition, Result<Ticket, ResponseError>>;

/// Sent between brokers: never reorder the variants. Reserved variants keep their numbers unused.
#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Reserved0,
    Reserved1,
    Reserved2,
    /// Waits until the group has no pending dead letters in the partitions that the receiver leads,
    /// and returns tickets.
    Prepare {
        group: String,
        partitions: Vec<TopicPartition>,
    },
    /// Changes the group's state in partitions that the receiving broker leads.
    Redeem {
        group: String,
        changes: Vec<(TopicPartition, (ShareChange, Option<Ticket>))>,
    },
    /// Queries the leader of partition 0 to find out whether another partition was added later.
    IsAdded {
        group: String,
        partition: TopicPartition,
    },
    /// Fences a paused group, and checks that it has no acquired records.
    IsDrained {
        metadata_index: u64,
        group: String,
        partitions: Vec<TopicPartition>,
    },
    Reserved7,
    /// Requests the group's offsets in all partitions with a replica on the receiving broker.
    DescribeCounts {
        group: String,
    },
}

/// Sent between brokers: never reorder the variants. Reserved variants keep their numbers unused.
#[derive(Debug, Serialize, Deserialize)]
enum Response {
    Reserved0,
    /// Kafka's error code for each change or partition; 0 on success.
    Changed(Vec<i16>),
    /// A ticket or Kafka's error code for each partition.
    Prepared(Vec<Result<Ticket, i16>>),
    /// `None` if the broker does not lead partition 0.
    IsAdded(Option<bool>),
    Reserved4,
    /// Each offset, followed by its [`SharedOffset::expired`] and [`SharedOffset::counts`].
    WithCounts(Vec<(TopicPartition, SharedOffset, i64, Option<ShareCounts>)>),
}

impl Response {
    fn into_outcomes(self) -> Vec<Result<(), i16>> {
        let Response::Changed(codes) = self else {
            return Vec::new();
        };
        codes
            .into_iter()
            .map(|code| if code == 0 { Ok(()) } else { Err(code) })
            .collect()
    }

    fn into_tickets(self) -> Vec<Result<Ticket, i16>> {
        match self {
            Response::Prepared(tickets) => tickets,
            _ => Vec::new(),
        }
    }
}

/// A share group's progress in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SharedOffset {
    /// The epoch of the reporting leader, or -1 if another replica reported the offset.
    pub leader_epoch: i32,
    /// All records before this offset are settled.
    pub start_offset: i64,
    /// Records that are not settled.
    pub lag: i64,
    /// Records that were deleted before they were settled. Sent separately.
    #[serde(skip)]
    pub expired: i64,
    /// `None` if the partition has no state of the group. Sent separately.
    #[serde(skip)]
    pub counts: Option<ShareCounts>,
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

pub(crate) fn serve(partitions: &Arc<Partitions>) {
    peer_calls::serve(
        &partitions.raft,
        partitions,
        |partitions, _, request| async move { handle_request(&partitions, request).await },
    );
}

async fn handle_request(partitions: &Arc<Partitions>, request: Request) -> Response {
    match request {
        Request::Reserved0 | Request::Reserved1 | Request::Reserved2 | Request::Reserved7 => {
            Request::refuse(None)
        }
        Request::DescribeCounts { group } => {
            let known = partitions.describe_shared(&group).into_iter();
            let known = known.map(|(at, it)| (at, it, it.expired, it.counts));
            Response::WithCounts(known.collect())
        }
        Request::Redeem { group, changes } => {
            let changes = changes.into_iter();
            let made = changes.map(|(at, change)| partitions.change_shared(&group, at, change));
            codes(join_all(made).await)
        }
        Request::Prepare {
            group,
            partitions: wanted,
        } => {
            let tickets = wanted.into_iter().map(|at| partitions.prepare(&group, at));
            let tickets = join_all(tickets).await.into_iter();
            Response::Prepared(tickets.map(|it| it.map_err(|error| error.code())).collect())
        }
        Request::IsDrained {
            metadata_index,
            group,
            partitions: wanted,
        } => {
            let checks = wanted
                .into_iter()
                .map(|at| partitions.check_drained(&group, at, metadata_index));
            codes(join_all(checks).await)
        }
        Request::IsAdded { group, partition } => {
            Response::IsAdded(partitions.read_is_added(&group, partition).await)
        }
    }
}

fn codes<T>(outcomes: Vec<Result<T, ResponseError>>) -> Response {
    let errors = outcomes.into_iter().map(Result::err);
    Response::Changed(
        errors
            .map(|it| it.map_or(0, |error| error.code()))
            .collect(),
    )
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
    /// A share group's offsets in the partitions with a replica on this broker.
    fn describe_shared(&self, group: &str) -> Vec<(TopicPartition, SharedOffset)> {
        let registry = self.registry();
        let isolation = self.share_settings(group).isolation;
        let slots = registry.topics().flat_map(|topic| {
            let slots = topic.partitions.iter().filter_map(|slot| slot.replica());
            slots.map(|replica| ((topic.topic.id, replica.index), replica))
        });
        let known = slots.filter_map(|(at, replica)| {
            let (start_offset, lag) = replica.shares.position(group, isolation)?;
            let expired = replica.view.read().shares.expired(group);
            let offset = SharedOffset {
                leader_epoch: replica.serving_epoch().unwrap_or(-1),
                start_offset,
                lag,
                expired,
                counts: self.share_counts(group, at),
            };
            Some((at, offset))
        });
        known.collect()
    }

    /// The group, partition, start offset and lag of each share-partition that this broker leads.
    pub fn led_share_groups(&self) -> Vec<(String, TopicPartition, i64, i64)> {
        let registry = self.registry();
        let mut led = Vec::new();
        for topic in registry.topics() {
            let replicas = topic.partitions.iter().filter_map(|slot| slot.replica());
            for replica in replicas.filter(|replica| replica.serving_epoch().is_some()) {
                let at = (topic.topic.id, replica.index);
                let groups: Vec<String> = {
                    let shared = replica.view.read();
                    shared
                        .shares
                        .iter()
                        .map(|(group, _)| group.clone())
                        .collect()
                };
                led.extend(groups.into_iter().filter_map(|group| {
                    let isolation = self.share_settings(&group).isolation;
                    let (start_offset, lag) = replica.shares.position(&group, isolation)?;
                    Some((group, at, start_offset, lag))
                }));
            }
        }
        led
    }

    /// A share group's [`SharedOffset::expired`], according to the local replica.
    pub fn expired_of_share_group(&self, group: &str, at: TopicPartition) -> Option<i64> {
        Some(self.replica(at).ok()?.view.read().shares.expired(group))
    }

    /// A share group's [`SharedOffset::counts`], according to the local replica.
    pub fn share_counts(&self, group: &str, at: TopicPartition) -> Option<ShareCounts> {
        self.replica(at).ok()?.view.read().shares.counts(group)
    }

    pub(super) fn replica(
        &self,
        (topic, index): TopicPartition,
    ) -> Result<Arc<Partition>, ResponseError> {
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
        (mut change, ticket): (ShareChange, Option<Ticket>),
    ) -> Result<(), ResponseError> {
        let replica = self.replica(at)?;
        // The state machine can't decide this: a repeated proposal would no longer move forward.
        if let ShareChange::Reset { start_offset } = change
            && QueueRules::of(&self.image(), group).is_some()
            && (replica.view.read().shares.get(group))
                .is_some_and(|it| it.start_offset < start_offset)
        {
            change = ShareChange::Advance { start_offset };
        }
        Ok(replica.shares.change_with(group, change, ticket).await?)
    }

    /// Issues a ticket once no record of the group waits for its dead-letter queue.
    async fn prepare(&self, group: &str, at: TopicPartition) -> Result<Ticket, ResponseError> {
        let replica = self.replica(at)?;
        let deadline = Instant::now() + DEAD_LETTERS_TIMEOUT;
        // Without a dead-letter queue, the pending records are dropped anyway.
        let has_dead_letters = || {
            self.share_settings(group).rules.has_dead_letters
                && !replica.shares.dead_letters(group, 1).1.is_empty()
        };
        loop {
            let epoch = replica.serving_epoch().ok_or(ShareError::NotLeader)?;
            if !has_dead_letters() {
                let ticket = replica.shares.ticket(group, epoch).await?;
                if !has_dead_letters() {
                    return Ok(ticket);
                }
            }
            if Instant::now() >= deadline {
                return Err(ResponseError::NonEmptyGroup);
            }
            sleep(DEAD_LETTERS_PAUSE).await;
        }
    }

    /// Returns a partition whose leader does not confirm that the paused group is drained. The
    /// error is [`ResponseError::NonEmptyGroup`] if members may hold records.
    pub async fn first_undrained(
        &self,
        group: &str,
        partitions: BTreeSet<TopicPartition>,
        metadata_index: u64,
    ) -> Option<(TopicPartition, ResponseError)> {
        let request = |partitions: Vec<(TopicPartition, ())>| Request::IsDrained {
            metadata_index,
            group: group.to_owned(),
            partitions: partitions.into_iter().map(|(at, ())| at).collect(),
        };
        let wanted = Vec::from_iter(partitions.into_iter().map(|at| (at, ())));
        let mut outcomes = self
            .call_leaders(wanted, request, Response::into_outcomes)
            .await
            .into_iter();
        outcomes.find_map(|(at, outcome)| Some((at, outcome.err()?)))
    }

    async fn read_is_added(&self, group: &str, (topic, index): TopicPartition) -> Option<bool> {
        let first = self.replica((topic, 0)).ok()?;
        first.confirm_leadership(IS_ADDED_TIMEOUT).await.ok()?;
        Some(first.view.read().shares.is_added(group, index))
    }

    /// Whether a partition was added after a share group began to read its topic. `None` while
    /// partition 0 is unavailable.
    pub async fn is_added_for(&self, group: &str, partition: TopicPartition) -> Option<bool> {
        let first = self.registry().by_id(&partition.0)?.partition(0)?.group;
        let leader = self.need_leader(first)?.leader.broker;
        let request = Request::IsAdded {
            group: group.to_owned(),
            partition,
        };
        match peer_calls::call(&self.raft, leader, &request, IS_ADDED_TIMEOUT).await {
            Ok(Response::IsAdded(is_added)) => is_added,
            _ => None,
        }
    }

    /// Requests a share group's offsets from all brokers.
    pub async fn shared_offsets(&self, group: &str) -> SharedOffsets {
        let image = self.image();
        let request = Request::DescribeCounts {
            group: group.to_owned(),
        };
        let requested = image.brokers.keys().map(|broker| async {
            let called = peer_calls::call(&self.raft, *broker, &request, TIMEOUT);
            (*broker, called.await)
        });
        let (mut by_partition, mut silent) = (BTreeMap::new(), BTreeSet::new());
        for (broker, response) in join_all(requested).await {
            let Ok(Response::WithCounts(known)) = response else {
                silent.insert(broker);
                continue;
            };
            for (at, offset, expired, counts) in known {
                let offset = SharedOffset {
                    expired,
                    counts,
                    ..offset
                };
                let newest = by_partition.entry(at).or_insert(offset);
                *newest = offset.max(*newest);
            }
        }
        // A follower may not know yet that its leader has deleted the group.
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

    /// The first step of a change to a share group's offsets. A partition gets
    /// [`ResponseError::NonEmptyGroup`] if its records do not reach the dead-letter queue in time.
    pub async fn prepare_share_change(
        &self,
        group: &str,
        partitions: Vec<TopicPartition>,
    ) -> Prepared {
        let request = |partitions: Vec<(TopicPartition, ())>| Request::Prepare {
            group: group.to_owned(),
            partitions: partitions.into_iter().map(|(at, ())| at).collect(),
        };
        let wanted = partitions.into_iter().map(|at| (at, ()));
        self.call_leaders(wanted, request, Response::into_tickets)
            .await
    }

    /// The second step of an offset change. A partition gets [`ResponseError::FencedStateEpoch`] if
    /// its ticket is no longer valid.
    pub async fn change_share_group(
        &self,
        group: &str,
        changes: BTreeMap<TopicPartition, (ShareChange, Ticket)>,
    ) -> Outcomes {
        let request = |changes| Request::Redeem {
            group: group.to_owned(),
            changes,
        };
        let wanted = changes
            .into_iter()
            .map(|(at, (change, ticket))| (at, (change, Some(ticket))));
        self.call_leaders(wanted, request, Response::into_outcomes)
            .await
    }

    async fn call_leaders<T, R>(
        &self,
        wanted: impl IntoIterator<Item = (TopicPartition, T)>,
        request: impl Fn(Vec<(TopicPartition, T)>) -> Request,
        results: fn(Response) -> Vec<Result<R, i16>>,
    ) -> BTreeMap<TopicPartition, Result<R, ResponseError>> {
        let registry = self.registry();
        let mut outcomes = BTreeMap::new();
        let mut by_leader: BTreeMap<u32, Vec<(TopicPartition, T)>> = BTreeMap::new();
        for (at, wanted) in wanted {
            let topic = registry.by_id(&at.0);
            let slot = topic.and_then(|topic| topic.partition(at.1));
            let leader = slot.map(|slot| self.need_leader(slot.group));
            match leader {
                None => drop(outcomes.insert(at, Err(ResponseError::UnknownTopicOrPartition))),
                Some(None) => drop(outcomes.insert(at, Err(ResponseError::NotLeaderOrFollower))),
                Some(Some(known)) => {
                    let of_leader = by_leader.entry(known.leader.broker).or_default();
                    of_leader.push((at, wanted));
                }
            }
        }
        let requested = by_leader.into_iter().map(|(broker, wanted)| {
            let partitions: Vec<TopicPartition> = wanted.iter().map(|(at, _)| *at).collect();
            let request = request(wanted);
            async move {
                (
                    partitions,
                    peer_calls::call(&self.raft, broker, &request, TIMEOUT).await,
                )
            }
        });
        for (partitions, response) in join_all(requested).await {
            let results = response.map(results).unwrap_or_default();
            let error = |code| {
                ResponseError::try_from_code(code).unwrap_or(ResponseError::UnknownServerError)
            };
            let results = results.into_iter().map(|it| it.map_err(error));
            let timed_out = std::iter::repeat_with(|| Err(ResponseError::RequestTimedOut));
            outcomes.extend(partitions.into_iter().zip(results.chain(timed_out)));
        }
        outcomes
    }
}
