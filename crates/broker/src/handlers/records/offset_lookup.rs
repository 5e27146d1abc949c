//! ListOffsets and OffsetForLeaderEpoch: a partition's offsets by timestamp and by leader epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drave_partition::Partitions;
use drave_partition::isolation::Isolation;
use drave_partition::log::times::TimestampAndOffset;
use drave_partition::registry::Registry;
use drave_partition::tiers::manifest::ChainKind;
use drave_partition::view::Shared;
use drave_raft::GroupId;
use drave_remote::read::{Reader, SEARCH_TIMEOUT};
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
};
use tokio::time::{Instant, timeout_at};

use super::record_reads::code_of_remote;
use crate::handlers::context::Context;
use crate::handlers::duplicates::duplicates;
use crate::handlers::lookup::{self, Readable};
use crate::handlers::round_trips::in_advance;

/// Isolation level of read_committed consumers.
const READ_COMMITTED: i8 = 1;
/// Kafka's debugging replica id, for which the latest offset is the log end offset.
const DEBUGGING_REPLICA: i32 = -2;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// The maximum number of concurrent searches in the partitions of a tiered topic.
const SEARCHES_MAX: usize = 16;

/// The maximum number of partitions whose leadership one request confirms at a time.
const CONFIRMATIONS_MAX: usize = 4_096;
/// A leader that no majority has confirmed in this time sends the client to look for another.
pub(super) const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Response when no record has the timestamp.
const NOT_FOUND: TimestampAndOffset = TimestampAndOffset {
    offset: -1,
    timestamp: -1,
    leader_epoch: -1,
};

pub(crate) fn list_offsets(
    partitions: Arc<Partitions>,
    remote: Arc<Reader>,
    context: Context,
    request: ListOffsetsRequest,
) -> impl Future<Output = ListOffsetsResponse> {
    let requested = request.topics.iter().flat_map(|topic| {
        (topic.partitions.iter()).map(|it| (topic.name.as_str(), it.partition_index))
    });
    let confirmed = confirm_leaders(&partitions.registry(), requested.collect());
    async move {
        let confirmed = confirmed.await;
        // Boxed, so that the requests that wait for their confirmation stay small.
        Box::pin(find_all(partitions, remote, context, request, confirmed)).await
    }
}

async fn find_all(
    partitions: Arc<Partitions>,
    remote: Arc<Reader>,
    context: Context,
    request: ListOffsetsRequest,
    confirmed: BTreeSet<GroupId>,
) -> ListOffsetsResponse {
    let registry = partitions.registry();
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    // As in Kafka, the client's timeout (from version 10 on) applies only to tiered topics.
    let timeout_ms = u64::try_from(request.timeout_ms).ok().filter(|ms| *ms > 0);
    let client_deadline = timeout_ms.map(|ms| Instant::now() + Duration::from_millis(ms));
    let isolation = (*request.replica_id != DEBUGGING_REPLICA)
        .then(|| Isolation::of(request.isolation_level == READ_COMMITTED));
    let duplicates = duplicates(request.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|requested| (topic.name.clone(), requested.partition_index))
    }));
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut outcomes = Vec::with_capacity(topic.partitions.len());
        let mut responses = Vec::with_capacity(topic.partitions.len());
        let is_tiered = registry
            .by_name(&topic.name)
            .is_some_and(|it| it.settings.remote.is_enabled());
        for requested in topic
            .partitions
            .chunks(if is_tiered { SEARCHES_MAX } else { 1 })
        {
            let mut searches = Vec::with_capacity(requested.len());
            for requested in requested {
                let is_duplicate =
                    duplicates.contains(&(topic.name.clone(), requested.partition_index));
                let search = find(
                    (&partitions, &remote, deadline),
                    (&registry, &confirmed),
                    &topic.name,
                    context.version,
                    isolation,
                    requested,
                );
                searches.push(async move {
                    let found = if is_duplicate {
                        Err(ResponseError::InvalidRequest)
                    } else if is_tiered && let Some(deadline) = client_deadline {
                        let found = timeout_at(deadline, search).await;
                        found.unwrap_or(Err(ResponseError::RequestTimedOut))
                    } else {
                        search.await
                    };
                    (requested.partition_index, found)
                });
            }
            outcomes.extend(join_all(searches).await);
        }
        for (index, found) in outcomes {
            let result = ListOffsetsPartitionResponse::default().with_partition_index(index);
            responses.push(match found {
                Ok(found) => result
                    .with_offset(found.offset)
                    .with_timestamp(found.timestamp)
                    .with_leader_epoch(if context.version >= 4 {
                        found.leader_epoch
                    } else {
                        -1
                    }),
                // The offset, the timestamp and the leader epoch default to -1.
                Err(error) => result.with_error_code(error.code()),
            });
        }
        topics.push(
            ListOffsetsTopicResponse::default()
                .with_name(topic.name)
                .with_partitions(responses),
        );
    }
    ListOffsetsResponse::default().with_topics(topics)
}

/// Returns the requested partitions that this broker still leads. A leader that was replaced
/// unnoticed would report offsets below those that producers have already received.
fn confirm_leaders(
    registry: &Registry,
    requested: Vec<(&str, i32)>,
) -> impl Future<Output = BTreeSet<GroupId>> + use<> {
    let slot = |(topic, index)| lookup::readable_partition(registry, topic, index).ok();
    let slots = requested.into_iter().filter_map(slot);
    let led = slots.filter_map(|slot| Some((slot.group, slot.leader().ok()?.0)));
    let led = BTreeMap::from_iter(led);
    let checks = led.into_iter().map(|(group, replica)| async move {
        (replica.is_still_leader(CONFIRMATION_TIMEOUT).await).then_some(group)
    });
    let checks = stream::iter(Vec::from_iter(checks)).buffer_unordered(CONFIRMATIONS_MAX);
    in_advance(checks.filter_map(std::future::ready).collect()).map(Option::unwrap_or_default)
}

/// Finds a partition for reading, among those that [`confirm_leaders`] has returned.
fn confirmed_leader(
    partitions: &Partitions,
    (registry, confirmed): (&Registry, &BTreeSet<GroupId>),
    (topic, index): (&str, i32),
    current_leader_epoch: i32,
) -> Result<Readable, ResponseError> {
    let slot = lookup::readable_partition(registry, topic, index)?;
    let found = lookup::readable(partitions, slot, current_leader_epoch)?;
    // A coordinator has no records, so its offsets cannot be stale.
    let is_confirmed = found.replica.is_none() || confirmed.contains(&slot.group);
    (is_confirmed.then_some(found)).ok_or(ResponseError::NotLeaderOrFollower)
}

/// Without an `isolation`, the records above the high watermark are visible.
async fn find(
    (partitions, remote, deadline): (&Partitions, &Arc<Reader>, Instant),
    (registry, confirmed): (&Registry, &BTreeSet<GroupId>),
    topic: &str,
    version: i16,
    isolation: Option<Isolation>,
    requested: &ListOffsetsPartition,
) -> Result<TimestampAndOffset, ResponseError> {
    if !is_supported(version, requested.timestamp) {
        return Err(ResponseError::UnsupportedVersion);
    }
    let place = (topic, requested.partition_index);
    let Readable {
        view,
        replica,
        epoch,
    } = confirmed_leader(
        partitions,
        (registry, confirmed),
        place,
        requested.current_leader_epoch,
    )?;
    let at = |offset, leader_epoch| TimestampAndOffset {
        offset,
        timestamp: -1,
        leader_epoch,
    };
    let end_offset = || isolation.map_or_else(|| view.log_end(), |it| view.end_offset(it));
    let timestamp = match requested.timestamp {
        LATEST => return Ok(at(end_offset(), epoch)),
        EARLIEST | EARLIEST_LOCAL | LATEST_TIERED | EARLIEST_PENDING_UPLOAD => {
            let is_tiered = registry
                .by_name(topic)
                .is_some_and(|it| it.settings.remote.is_enabled());
            let shared = view.read();
            let offset = boundary(&shared, requested.timestamp, is_tiered);
            let attached_end = shared.manifest.as_ref().map_or(0, |it| it.attached_end);
            let epoch_at = |offset| {
                if offset < attached_end {
                    -1
                } else {
                    shared.log.epoch_at(offset)
                }
            };
            return Ok(offset.map_or(NOT_FOUND, |offset| at(offset, epoch_at(offset))));
        }
        MAX_TIMESTAMP => None,
        timestamp => Some(timestamp),
    };
    let Some(replica) = replica else {
        return Ok(NOT_FOUND);
    };
    let found = remote
        .find_by_timestamp(partitions, &replica, timestamp, deadline)
        .await;
    let found = found.map_err(|error| code_of_remote(&replica, &error))?;
    let readable = found.filter(|found| found.offset < end_offset());
    Ok(readable.unwrap_or(NOT_FOUND))
}

/// Whether `version` of ListOffsets supports this timestamp, which may be a special value.
fn is_supported(version: i16, timestamp: i64) -> bool {
    match timestamp {
        MAX_TIMESTAMP => version >= 7,
        EARLIEST_LOCAL => version >= 8,
        LATEST_TIERED => version >= 9,
        EARLIEST_PENDING_UPLOAD => version >= 11,
        timestamp => timestamp >= EARLIEST,
    }
}

/// Returns the tier boundary that `timestamp` selects. Backup-only uploads are not a tier.
fn boundary(shared: &Shared, timestamp: i64, is_tiered: bool) -> Option<i64> {
    let manifest = shared.current_manifest();
    let uploaded_end = is_tiered.then(|| manifest.end(ChainKind::Stable));
    match timestamp {
        EARLIEST => Some(manifest.start_offset),
        EARLIEST_LOCAL => Some(shared.log.start_offset()),
        LATEST_TIERED => uploaded_end
            .filter(|end| *end > manifest.start_offset)
            .map(|end| end - 1),
        _ => uploaded_end,
    }
}

pub(crate) fn offset_for_leader_epoch(
    partitions: Arc<Partitions>,
    _context: Context,
    request: OffsetForLeaderEpochRequest,
) -> impl Future<Output = OffsetForLeaderEpochResponse> {
    let requested = request
        .topics
        .iter()
        .flat_map(|topic| (topic.partitions.iter()).map(|it| (topic.topic.as_str(), it.partition)));
    let confirmed = confirm_leaders(&partitions.registry(), requested.collect());
    confirmed.map(move |confirmed| ends_of_epochs(&partitions, request, &confirmed))
}

fn ends_of_epochs(
    partitions: &Partitions,
    request: OffsetForLeaderEpochRequest,
    confirmed: &BTreeSet<GroupId>,
) -> OffsetForLeaderEpochResponse {
    let registry = partitions.registry();
    let topics = request.topics.iter().map(|topic| {
        let ends = topic.partitions.iter().map(|requested| {
            let result = EpochEndOffset::default().with_partition(requested.partition);
            match end_of(partitions, (&registry, confirmed), &topic.topic, requested) {
                Ok((epoch, offset)) => result.with_leader_epoch(epoch).with_end_offset(offset),
                // The leader epoch and the end offset default to -1.
                Err(error) => result.with_error_code(error.code()),
            }
        });
        OffsetForLeaderTopicResult::default()
            .with_topic(topic.topic.clone())
            .with_partitions(ends.collect())
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}

fn end_of(
    partitions: &Partitions,
    confirmed: (&Registry, &BTreeSet<GroupId>),
    topic: &str,
    requested: &OffsetForLeaderPartition,
) -> Result<(i32, i64), ResponseError> {
    let place = (topic, requested.partition);
    let found = confirmed_leader(partitions, confirmed, place, requested.current_leader_epoch)?;
    let log = &found.view.read().log;
    Ok(log.end_of_epoch(requested.leader_epoch))
}
