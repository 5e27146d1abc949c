//! Builds Fetch responses.

use drave_partition::Partitions;
use drave_partition::fetch_sessions::FetchContext;
use drave_partition::isolation::Isolation;
use drave_protocol::fetch::{
    FetchPartitionResponse, FetchRequest, FetchResponse, FetchTopicResponse,
};
use kafka_protocol::ResponseError;

use super::{NotServed, Pass};
use crate::handlers::context::Context;
use crate::handlers::lookup;
use crate::handlers::records::leader_hints::LeaderHints;

/// Brokers do not replicate with Fetch, so a request with a replica id is refused.
pub(super) fn refused_to_follower(request: FetchRequest) -> FetchResponse {
    let refused = ResponseError::TopicAuthorizationFailed.code();
    let topics = request.topics.into_iter().map(|asked| {
        let partitions = asked.partitions.iter();
        let partitions = partitions.map(|it| FetchPartitionResponse::refused(it.index, refused));
        FetchTopicResponse {
            topic: asked.topic,
            partitions: partitions.collect(),
        }
    });
    FetchResponse {
        topics: topics.collect(),
        ..FetchResponse::default()
    }
}

/// Builds the response. Within a session it has only partitions with records, errors or changed
/// offsets.
pub(super) fn respond(
    partitions: &Partitions,
    context: &Context,
    reading: &FetchContext,
    isolation: Isolation,
    pass: Pass,
) -> FetchResponse {
    let registry = partitions.registry();
    let mut hints = LeaderHints::new(partitions, &context.listener);
    let mut response = FetchResponse {
        session_id: reading.session_id,
        ..FetchResponse::default()
    };
    let mut told = Vec::new();
    for (position, answer) in pass.answers.into_iter().enumerate() {
        let Some(answer) = answer else { continue };
        let asked = &reading.partitions[position];
        let index = asked.partition.index;
        let answer = match answer {
            Ok(read) => {
                let now = read.from.view.offsets();
                let news = read.records.bytes > 0 || read.diverging.is_some();
                if !news && asked.last_sent == Some(now) {
                    continue;
                }
                told.push((position, Some(now)));
                if let Some(replica) = &read.from.replica {
                    replica.traffic.sent(read.records.bytes);
                }
                FetchPartitionResponse {
                    error_code: 0,
                    high_watermark: now.high_watermark,
                    last_stable_offset: now.last_stable_offset,
                    log_start_offset: now.log_start_offset,
                    diverging_epoch: read.diverging,
                    aborted_transactions: (isolation == Isolation::ReadCommitted)
                        .then_some(read.records.aborted),
                    records: read.records.chunks,
                    ..FetchPartitionResponse::refused(index, 0)
                }
            }
            Err(NotServed::Redirect { broker, offsets }) => {
                told.push((position, None));
                FetchPartitionResponse {
                    preferred_read_replica: broker as i32,
                    high_watermark: offsets.map_or(-1, |it| it.high_watermark),
                    last_stable_offset: offsets.map_or(-1, |it| it.last_stable_offset),
                    log_start_offset: offsets.map_or(-1, |it| it.log_start_offset),
                    ..FetchPartitionResponse::refused(index, 0)
                }
            }
            Err(NotServed::Error(error)) => {
                told.push((position, None));
                let mut refused = FetchPartitionResponse::refused(index, error.code());
                let topic = lookup::readable_topic(&registry, &asked.topic).ok();
                let slot = topic.and_then(|topic| topic.partition(index));
                refused.current_leader = slot.and_then(|slot| hints.of(slot, error.code()));
                refused
            }
        };
        match response
            .topics
            .last_mut()
            .filter(|last| last.topic == asked.topic)
        {
            Some(last) => last.partitions.push(answer),
            None => response.topics.push(FetchTopicResponse {
                topic: asked.topic.clone(),
                partitions: vec![answer],
            }),
        }
    }
    response.node_endpoints = hints.endpoints;
    let next = if pass.bytes > 0 {
        pass.last + 1
    } else {
        reading.first
    };
    partitions.fetch_sessions.record_response(
        reading,
        &told,
        next % reading.partitions.len().max(1),
    );
    response
}
