//! DeleteRecords: moves the log start offset of partitions.

use std::sync::Arc;
use std::time::Duration;

use drave_metadata::broker::confirmation::Unconfirmed;
use drave_partition::Partitions;
use drave_partition::irreversible::Trim;
use drave_partition::registry::Registry;
use drave_raft::ProposeError;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_request::DeleteRecordsPartition;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};

use super::offset_lookup::CONFIRMATION_TIMEOUT;
use crate::handlers::admin::topics::timeout;
use crate::handlers::context::Context;
use crate::handlers::lookup;
use crate::handlers::round_trips::{self, ITEMS_MAX};

/// Kafka's offset for "all records".
const HIGH_WATERMARK: i64 = -1;

pub(crate) async fn delete_records(
    partitions: Arc<Partitions>,
    _context: Context,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let registry = partitions.registry();
    let timeout = timeout(request.timeout_ms);
    let requested = request
        .topics
        .iter()
        .flat_map(|topic| (topic.partitions.iter()).map(|it| (topic.name.clone(), it.clone())));
    let requested = Vec::from_iter(requested);
    let (partitions, registry) = (&partitions, &registry);
    let results = round_trips::each(requested, ITEMS_MAX, |(topic, requested)| async move {
        let result =
            DeleteRecordsPartitionResult::default().with_partition_index(requested.partition_index);
        match delete(partitions, registry, &topic, &requested, timeout).await {
            Ok(start) => result.with_low_watermark(start),
            Err(error) => result.with_low_watermark(-1).with_error_code(error.code()),
        }
    });
    let mut results = results.await.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        DeleteRecordsTopicResult::default()
            .with_name(topic.name)
            .with_partitions(results.by_ref().take(topic.partitions.len()).collect())
    });
    DeleteRecordsResponse::default().with_topics(topics.collect())
}

async fn delete(
    partitions: &Partitions,
    registry: &Registry,
    topic: &str,
    requested: &DeleteRecordsPartition,
    timeout: Duration,
) -> Result<i64, ResponseError> {
    let slot = lookup::partition(registry, topic, requested.partition_index)?;
    let (replica, _) = slot.leader()?;
    // A compact-only log must keep the latest value of every key.
    if (registry.by_name(topic)).is_some_and(|topic| !topic.settings.deletes) {
        return Err(ResponseError::PolicyViolation);
    }
    // A leader that was replaced unnoticed lacks the newest records. It would refuse their offsets,
    // or report that it has deleted all records.
    let depends_on_end =
        requested.offset == HIGH_WATERMARK || requested.offset > replica.view.high_watermark();
    if depends_on_end && !replica.is_still_leader(CONFIRMATION_TIMEOUT).await {
        return Err(ResponseError::NotLeaderOrFollower);
    }
    let high_watermark = replica.view.high_watermark();
    let offset = match requested.offset {
        HIGH_WATERMARK => high_watermark,
        offset if (0..=high_watermark).contains(&offset) => offset,
        _ => return Err(ResponseError::OffsetOutOfRange),
    };
    if offset <= replica.view.log_start_offset() {
        return Ok(replica.view.log_start_offset());
    }
    // A mirrored topic is trimmed only when its source topic is trimmed.
    let phase = registry.by_name(topic).and_then(|it| it.mirror_phase);
    if phase.is_some_and(|it| it.follows_source()) {
        return Err(ResponseError::PolicyViolation);
    }
    // Wait at most half of the timeout for a backup to release its pin, so that the request does
    // not time out.
    let unpinned = replica.backup_pin.wait_to_delete(offset);
    tokio::time::timeout(timeout / 2, unpinned).await.ok();
    // Confirm the trim against the controller's latest metadata, because `cleanup.policy` may have
    // changed.
    let confirming = partitions.confirm(replica.decide(Trim { offset }, registry.image()));
    let trim = match tokio::time::timeout(timeout, confirming).await {
        Ok(Ok(trim)) => trim,
        Ok(Err(Unconfirmed::NoController)) | Err(_) => return Err(ResponseError::RequestTimedOut),
        Ok(Err(_)) => return Err(ResponseError::NotLeaderOrFollower),
    };
    let deleted = replica.delete_before(trim, timeout).await;
    deleted.map_err(|error| match error {
        ProposeError::Unknown | ProposeError::TooLarge | ProposeError::LacksVoters => {
            ResponseError::RequestTimedOut
        }
        ProposeError::NotLeader { .. } | ProposeError::Closed => ResponseError::NotLeaderOrFollower,
    })
}
