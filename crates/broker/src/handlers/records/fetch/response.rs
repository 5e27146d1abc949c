//! Builds Fetch responses.

use drave_partition::fetch_context::{FetchContext, SessionPartition};
use drave_partition::isolation::Isolation;
use drave_protocol::fetch::{
    FetchPartitionResponse, FetchRequest, FetchResponse, FetchTopicResponse,
};
use kafka_protocol::ResponseError;

use super::partition::{NotServed, PartitionRead, PartitionReader};
use super::pass::Pass;
use crate::handlers::lookup;
use crate::handlers::records::leader_hints::LeaderHints;

/// Brokers do not replicate with Fetch, so a request with a replica id is refused.
pub(super) fn refused_to_follower(request: FetchRequest) -> FetchResponse {
    let refused = ResponseError::TopicAuthorizationFailed.code();
    let topics = request.topics.into_iter().map(|requested| {
        let partitions = requested.partitions.iter();
        let partitions = partitions.map(|it| FetchPartitionResponse::refused(it.index, refused));
        FetchTopicResponse {
            topic: requested.topic,
            partitions: partitions.collect(),
        }
    });
    FetchResponse {
        topics: topics.collect(),
        ..FetchResponse::default()
    }
}

/// Builds the response, and prepares the session for its next request. Within a session, a response
/// has only the partitions with records, errors or changed offsets.
pub(super) fn respond(
    reader: PartitionReader<'_>,
    session_id: Option<i32>,
    reading: &mut FetchContext,
    pass: Pass,
) -> FetchResponse {
    let (partitions, context) = (reader.partitions, reader.context);
    let (client_id, host, now_ms) = (
        &*context.client_id,
        context.client.ip(),
        partitions.now_ms(),
    );
    let mut hints = LeaderHints::new(partitions, &context.listener);
    let mut response = FetchResponse {
        session_id: session_id.unwrap_or(0),
        ..FetchResponse::default()
    };
    for (place, result) in pass.results {
        let replica = (result.as_ref().ok()).and_then(|it| Some((it, it.from.replica.as_ref()?)));
        let is_idle = |read: &PartitionRead| read.is_idle(&reading.partition(place).partition);
        match replica {
            Some((read, replica)) if session_id.is_some() && is_idle(read) => {
                reading.watch(place, replica, read.revision);
                reading.note_idle_reader(replica, (client_id, host), now_ms);
            }
            Some((_, replica)) => {
                reading.keep_due(place);
                replica.readers.note(client_id, host, now_ms);
            }
            None => reading.keep_due(place),
        }
        let requested = reading.partition_mut(place);
        let partition = match result {
            Ok(read) => served(requested, read, reader.isolation),
            Err(reason) => Some(not_served(reader, &mut hints, requested, reason)),
        };
        let Some(partition) = partition else { continue };
        match (response.topics.last_mut()).filter(|last| last.topic == requested.topic) {
            Some(last) => last.partitions.push(partition),
            None => response.topics.push(FetchTopicResponse {
                topic: requested.topic.clone(),
                partitions: vec![partition],
            }),
        }
    }
    response.node_endpoints = hints.endpoints;
    reading.finish(now_ms);
    response
}

/// Returns `None` if the session's last response for the partition still applies.
fn served(
    requested: &mut SessionPartition,
    read: PartitionRead,
    isolation: Isolation,
) -> Option<FetchPartitionResponse> {
    let now = read.from.view.offsets();
    let has_same_offsets = requested.last_sent.replace(now) == Some(now);
    if has_same_offsets && read.records.bytes == 0 && read.diverging.is_none() {
        return None;
    }
    if let Some(replica) = read
        .from
        .replica
        .as_ref()
        .filter(|_| read.records.bytes > 0)
    {
        replica.traffic.sent(read.records.bytes);
    }
    Some(FetchPartitionResponse {
        high_watermark: now.high_watermark,
        last_stable_offset: now.last_stable_offset,
        log_start_offset: now.log_start_offset,
        diverging_epoch: read.diverging,
        aborted_transactions: (isolation == Isolation::ReadCommitted)
            .then_some(read.records.aborted),
        records: read.records.chunks,
        ..FetchPartitionResponse::refused(requested.partition.index, 0)
    })
}

fn not_served(
    reader: PartitionReader<'_>,
    hints: &mut LeaderHints<'_>,
    requested: &mut SessionPartition,
    reason: NotServed,
) -> FetchPartitionResponse {
    let index = requested.partition.index;
    requested.last_sent = None;
    match reason {
        NotServed::Redirect { broker, offsets } => FetchPartitionResponse {
            preferred_read_replica: broker as i32,
            high_watermark: offsets.map_or(-1, |it| it.high_watermark),
            last_stable_offset: offsets.map_or(-1, |it| it.last_stable_offset),
            log_start_offset: offsets.map_or(-1, |it| it.log_start_offset),
            ..FetchPartitionResponse::refused(index, 0)
        },
        NotServed::RequestsLease => {
            FetchPartitionResponse::refused(index, ResponseError::NotLeaderOrFollower.code())
        }
        NotServed::Error(error) => {
            let registry = reader.partitions.registry();
            let topic = lookup::readable_topic(&registry, &requested.topic).ok();
            let slot = topic.and_then(|topic| topic.partition(index));
            // Earlier versions lack the endpoints, and kafka-python fails on an unknown leader.
            let slot = slot.filter(|_| reader.context.version >= 16);
            FetchPartitionResponse {
                current_leader: slot.and_then(|slot| hints.of(slot, error.code())),
                ..FetchPartitionResponse::refused(index, error.code())
            }
        }
    }
}
