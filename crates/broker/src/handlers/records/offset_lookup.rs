//! ListOffsets and OffsetForLeaderEpoch: a partition's offsets by timestamp and by leader epoch.

use std::sync::Arc;

use drave_partition::isolation::Isolation;
use drave_partition::log::ReadError;
use drave_partition::log::times::TimestampAndOffset;
use drave_partition::registry::Registry;
use drave_partition::{Partition, Partitions};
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
use tracing::error;

use crate::handlers::context::Context;
use crate::handlers::duplicates::duplicates;
use crate::handlers::lookup::{self, Readable};

/// Isolation level of read_committed consumers.
const READ_COMMITTED: i8 = 1;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// Response when no record has the timestamp.
const NOT_FOUND: TimestampAndOffset = TimestampAndOffset {
    offset: -1,
    timestamp: -1,
    leader_epoch: -1,
};

pub(crate) async fn list_offsets(
    partitions: Arc<Partitions>,
    context: Context,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let registry = partitions.registry();
    let isolation = Isolation::of(request.isolation_level == READ_COMMITTED);
    let duplicates = duplicates(request.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|asked| (topic.name.clone(), asked.partition_index))
    }));
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut answers = Vec::with_capacity(topic.partitions.len());
        for asked in &topic.partitions {
            let index = asked.partition_index;
            let found = if duplicates.contains(&(topic.name.clone(), index)) {
                Err(ResponseError::InvalidRequest)
            } else {
                let version = context.version;
                find(
                    &partitions,
                    &registry,
                    &topic.name,
                    version,
                    isolation,
                    asked,
                )
                .await
            };
            let answer = ListOffsetsPartitionResponse::default().with_partition_index(index);
            answers.push(match found {
                Ok(found) => answer
                    .with_offset(found.offset)
                    .with_timestamp(found.timestamp)
                    .with_leader_epoch(if context.version >= 4 {
                        found.leader_epoch
                    } else {
                        -1
                    }),
                Err(error) => answer
                    .with_error_code(error.code())
                    .with_offset(-1)
                    .with_timestamp(-1)
                    .with_leader_epoch(-1),
            });
        }
        topics.push(
            ListOffsetsTopicResponse::default()
                .with_name(topic.name)
                .with_partitions(answers),
        );
    }
    ListOffsetsResponse::default().with_topics(topics)
}

async fn find(
    partitions: &Arc<Partitions>,
    registry: &Registry,
    topic: &str,
    version: i16,
    isolation: Isolation,
    asked: &ListOffsetsPartition,
) -> Result<TimestampAndOffset, ResponseError> {
    if !is_supported(version, asked.timestamp) {
        return Err(ResponseError::UnsupportedVersion);
    }
    let slot = lookup::readable_partition(registry, topic, asked.partition_index)?;
    let Readable {
        view,
        replica,
        epoch,
    } = lookup::readable(partitions, slot, asked.current_leader_epoch)?;
    let at = |offset, leader_epoch| TimestampAndOffset {
        offset,
        timestamp: -1,
        leader_epoch,
    };
    match asked.timestamp {
        LATEST => return Ok(at(view.end_offset(isolation), epoch)),
        EARLIEST | EARLIEST_LOCAL => {
            let log = &view.read().log;
            return Ok(at(log.start_offset(), log.start_epoch()));
        }
        _ => {}
    }
    let Some(replica) = replica else {
        return Ok(NOT_FOUND);
    };
    let found = match asked.timestamp {
        // There is no remote storage.
        LATEST_TIERED | EARLIEST_PENDING_UPLOAD => Ok(None),
        MAX_TIMESTAMP => {
            let log = Arc::clone(&replica.log);
            partitions.run_blocking(move || log.latest()).await
        }
        timestamp => {
            let log = Arc::clone(&replica.log);
            partitions
                .run_blocking(move || log.find_by_timestamp(timestamp))
                .await
        }
    };
    let found = found.map_err(|error| code_of(&replica, &error))?;
    let readable = found.filter(|found| found.offset < view.end_offset(isolation));
    Ok(readable.unwrap_or(NOT_FOUND))
}

/// Whether `version` of ListOffsets has this timestamp; the negative ones came one by one.
fn is_supported(version: i16, timestamp: i64) -> bool {
    match timestamp {
        MAX_TIMESTAMP => version >= 7,
        EARLIEST_LOCAL => version >= 8,
        LATEST_TIERED => version >= 9,
        EARLIEST_PENDING_UPLOAD => version >= 11,
        timestamp => timestamp >= EARLIEST,
    }
}

fn code_of(replica: &Partition, error: &ReadError) -> ResponseError {
    match error {
        ReadError::Stopping => ResponseError::NotLeaderOrFollower,
        error => {
            let (topic, partition) = (&replica.topic, replica.index);
            error!(topic, partition, %error, "cannot look up an offset");
            ResponseError::KafkaStorageError
        }
    }
}

pub(crate) async fn offset_for_leader_epoch(
    partitions: Arc<Partitions>,
    _context: Context,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let registry = partitions.registry();
    let partitions = &partitions;
    let one_topic =
        |topic: kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderTopic| {
            let ends = topic.partitions.iter().map(|asked| {
                let answer = EpochEndOffset::default().with_partition(asked.partition);
                match end_of(partitions, &registry, &topic.topic, asked) {
                    Ok((epoch, offset)) => answer.with_leader_epoch(epoch).with_end_offset(offset),
                    Err(error) => answer
                        .with_error_code(error.code())
                        .with_leader_epoch(-1)
                        .with_end_offset(-1),
                }
            });
            let ends = ends.collect();
            OffsetForLeaderTopicResult::default()
                .with_topic(topic.topic)
                .with_partitions(ends)
        };
    let topics = request.topics.into_iter().map(one_topic).collect();
    OffsetForLeaderEpochResponse::default().with_topics(topics)
}

fn end_of(
    partitions: &Partitions,
    registry: &Registry,
    topic: &str,
    asked: &OffsetForLeaderPartition,
) -> Result<(i32, i64), ResponseError> {
    let slot = lookup::readable_partition(registry, topic, asked.partition)?;
    let found = lookup::readable(partitions, slot, asked.current_leader_epoch)?;
    let log = &found.view.read().log;
    Ok(log.end_of_epoch(asked.leader_epoch))
}
