//! Fetch: reads the requested partitions into one response, and waits for `min_bytes`.
//!
//! Records are never copied here. A budget bounds the record bytes in all responses of the
//! broker, from when they are read until they are sent.

use std::sync::Arc;
use std::time::Duration;

use drave_base::limits::FETCH_BYTES_MAX;
use drave_metadata::state::acls::Operation;
use drave_partition::Partitions;
use drave_partition::delayed_fetch::DelayedFetch;
use drave_partition::fetch_sessions::{FetchContext, SessionPartition};
use drave_partition::isolation::Isolation;
use drave_partition::log::read::{ReadRange, Records};
use drave_partition::registry::Registry;
use drave_partition::view::PartitionView;
use drave_protocol::fetch::{
    EpochEndOffset, FetchPartitionResponse, FetchRequest, FetchResponse, FetchTopicResponse,
};
use drave_protocol::pack::Compression;
use drave_protocol::wire::TopicRef;
use kafka_protocol::ResponseError;
use tokio::time::Instant;

use super::leader_hints::LeaderHints;
use super::record_reads::{self, DiskLimit};
use crate::handlers::context::Context;
use crate::handlers::lookup;
use crate::handlers::lookup::Readable;

/// From this version on, clients know zstd.
const KNOWS_ZSTD: i16 = 10;
/// Bounds a request's `max_wait_ms`.
const WAIT_MAX: Duration = Duration::from_secs(60 * 60);
/// A quorum that has not confirmed its leader after this time is taken for lost.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(3);

pub(crate) async fn fetch(
    partitions: &Arc<Partitions>,
    context: &Context,
    request: FetchRequest,
) -> FetchResponse {
    if request.replica_id >= 0 {
        return refused_to_follower(request);
    }
    let mut reading = match partitions.fetch_sessions.open(&request) {
        Ok(reading) => reading,
        Err(error) => {
            return FetchResponse {
                error_code: error.code(),
                ..FetchResponse::default()
            };
        }
    };
    let wait = Duration::from_millis(request.max_wait_ms.max(0) as u64).min(WAIT_MAX);
    let arrived = Instant::now();
    let deadline = arrived + wait;
    let bytes_max = usize::try_from(request.max_bytes)
        .unwrap_or(0)
        .min(FETCH_BYTES_MAX);
    let quotas = context.quotas.as_ref();
    let bytes_max = quotas.map_or(bytes_max, |client| bytes_max.min(client.fetch_bytes_max()));
    let bytes_min = usize::try_from(request.min_bytes)
        .unwrap_or(0)
        .min(bytes_max);
    let isolation = Isolation::of(request.read_committed);
    let pace = &context.fetch_pace;
    // Twice `bytes_min`, because reads can end before their limits.
    let disk_bytes = pace.disk_bytes(arrived).max(2 * bytes_min);
    let skipped = pace.skipped(reading.partitions.iter().map(key_of));
    reading.first = skipped.unwrap_or(reading.first);
    let pass = loop {
        let limit = Limit {
            bytes_max,
            at_least_one: true,
            disk: DiskLimit::new(disk_bytes),
        };
        let pass = read_all(partitions, context, &reading, isolation, limit).await;
        let available = pass.bytes + pass.deferred_bytes;
        let enough = available >= bytes_min || pass.urgent || pass.watched.is_empty();
        if enough || Instant::now() >= deadline {
            break pass;
        }
        let missing = (bytes_min - available) as i64;
        let wait = DelayedFetch::register(pass.watched.clone(), isolation, missing);
        // Records are read again after the wait: kept, they would use up the budget meanwhile.
        let empty = Some(pass).filter(|pass| pass.bytes == 0);
        let woken = wait.until(deadline).await;
        if let Some(pass) = empty.filter(|pass| !woken && pass.is_current(isolation)) {
            break pass;
        }
    };
    if quotas.is_some_and(|client| !client.may_fetch(pass.bytes, std::time::Instant::now())) {
        return FetchResponse {
            session_id: partitions.fetch_sessions.skip_response(&reading),
            ..FetchResponse::default()
        };
    }
    let now_ms = partitions.now_ms();
    for read in pass.answers.iter().flatten().flatten() {
        if let Some(replica) = &read.from.replica {
            (replica.readers).note(&context.client_id, context.client.ip(), now_ms);
        }
    }
    let skipped = pass.skipped.map(|at| key_of(&reading.partitions[at]));
    pace.responded(Instant::now(), skipped);
    respond(partitions, context, &reading, isolation, pass)
}

fn key_of(asked: &SessionPartition) -> (&TopicRef, i32) {
    (&asked.topic, asked.partition.index)
}

/// Brokers of drave don't replicate by Fetch, so that nobody may say to be one.
fn refused_to_follower(request: FetchRequest) -> FetchResponse {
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

/// The limits on the rest of a response.
struct Limit {
    bytes_max: usize,
    /// Whether the next batch may exceed them.
    at_least_one: bool,
    disk: DiskLimit,
}

struct PartitionRead {
    from: Readable,
    /// End offset for this reader, from before the records were read.
    end_offset: i64,
    records: Records,
    /// Set if the client's log diverges from the leader's.
    diverging: Option<EpochEndOffset>,
}

/// Result of reading all requested partitions once.
#[derive(Default)]
struct Pass {
    /// In the order of [`FetchContext::partitions`]; `None` for partitions that were not read.
    answers: Vec<Option<Result<PartitionRead, ResponseError>>>,
    bytes: usize,
    /// Bytes that reads have left to the next fetch. They count towards `min_bytes`.
    deferred_bytes: usize,
    /// An error or a diverging log, which the client is told at once.
    urgent: bool,
    /// Position of the last partition with records: the next fetch of the session starts after it.
    last: usize,
    /// Position of the first partition that the limit on reads from disk has left out.
    skipped: Option<usize>,
    /// Partitions to wait for, with the end offsets for this reader when they were read.
    watched: Vec<(Arc<PartitionView>, i64)>,
}

impl Pass {
    /// Whether no partition has new records since it was read.
    fn is_current(&self, isolation: Isolation) -> bool {
        self.watched
            .iter()
            .all(|(view, seen)| view.end_offset(isolation) == *seen)
    }
}

async fn read_all(
    partitions: &Arc<Partitions>,
    context: &Context,
    reading: &FetchContext,
    isolation: Isolation,
    mut limit: Limit,
) -> Pass {
    let registry = partitions.registry();
    let mut pass = Pass::default();
    pass.answers.resize_with(reading.partitions.len(), || None);
    for step in 0..reading.partitions.len() {
        let position = (reading.first + step) % reading.partitions.len();
        let asked = &reading.partitions[position];
        let answer = read_one(partitions, &registry, context, asked, isolation, &mut limit).await;
        if limit.disk.has_skipped {
            pass.skipped.get_or_insert(position);
        }
        match &answer {
            Ok(read) => {
                let view = Arc::clone(&read.from.view);
                pass.watched.push((view, read.end_offset));
                pass.urgent |= read.diverging.is_some();
                if read.records.bytes > 0 {
                    pass.bytes += read.records.bytes;
                    pass.deferred_bytes += read.records.deferred_bytes;
                    pass.last = position;
                    limit.bytes_max = limit.bytes_max.saturating_sub(read.records.bytes);
                    limit.at_least_one = false;
                }
            }
            Err(_) => pass.urgent = true,
        }
        pass.answers[position] = Some(answer);
    }
    pass
}

/// Reads a partition.
async fn read_one(
    partitions: &Arc<Partitions>,
    registry: &Registry,
    context: &Context,
    asked: &SessionPartition,
    isolation: Isolation,
    limit: &mut Limit,
) -> Result<PartitionRead, ResponseError> {
    let partition = &asked.partition;
    let topic = lookup::readable_topic(registry, &asked.topic);
    let topic = lookup::granted(&context.rights, Operation::Read, &asked.topic, topic)?;
    let slot = topic
        .partition(partition.index)
        .ok_or_else(|| registry.missing(ResponseError::UnknownTopicOrPartition))?;
    let from = lookup::readable(partitions, slot, partition.current_leader_epoch)?;
    if context.version < KNOWS_ZSTD
        && matches!(topic.settings.compression, Some(Compression::Zstd(_)))
    {
        return Err(ResponseError::UnsupportedCompressionType);
    }
    let read = read_led(partitions, &from, asked, isolation, limit).await;
    let (Err(ResponseError::OffsetOutOfRange), Some(replica)) = (&read, &from.replica) else {
        return read;
    };
    // A leader that others have replaced meanwhile lacks the newest records, and a consumer that is told so starts over.
    let confirmed = replica.confirm_leadership(CONFIRMATION_WAIT).await;
    confirmed.map_err(|_| ResponseError::NotLeaderOrFollower)?;
    read_led(partitions, &from, asked, isolation, limit).await
}

/// Reads a partition that this broker takes itself for the leader of.
async fn read_led(
    partitions: &Arc<Partitions>,
    from: &Readable,
    asked: &SessionPartition,
    isolation: Isolation,
    limit: &mut Limit,
) -> Result<PartitionRead, ResponseError> {
    let partition = &asked.partition;
    let end_offset = from.view.end_offset(isolation);
    let diverging = diverging(
        &from.view,
        partition.last_fetched_epoch,
        partition.fetch_offset,
    )?;
    let without_records = PartitionRead {
        from: from.clone(),
        end_offset,
        records: Records::default(),
        diverging,
    };
    if without_records.diverging.is_some() {
        return Ok(without_records);
    }
    let Some(replica) = &from.replica else {
        return if partition.fetch_offset == end_offset {
            Ok(without_records)
        } else {
            Err(ResponseError::OffsetOutOfRange)
        };
    };
    let wanted = ReadRange {
        offset: partition.fetch_offset,
        bytes_max: usize::try_from(partition.max_bytes)
            .unwrap_or(0)
            .min(limit.bytes_max),
        at_least_one: limit.at_least_one,
        isolation,
    };
    let (mut records, permit) =
        record_reads::read(partitions, replica, wanted, &mut limit.disk).await?;
    record_reads::keep_until_sent(&mut records.chunks, permit);
    Ok(PartitionRead {
        records,
        ..without_records
    })
}

/// Where the client's log diverges from this one, if it does (KIP-595).
fn diverging(
    view: &PartitionView,
    last_fetched_epoch: i32,
    fetch_offset: i64,
) -> Result<Option<EpochEndOffset>, ResponseError> {
    if last_fetched_epoch < 0 {
        return Ok(None);
    }
    let (epoch, end_offset) = view.read().log.end_of_epoch(last_fetched_epoch);
    if epoch < 0 {
        return Err(ResponseError::OffsetOutOfRange);
    }
    let diverges = epoch < last_fetched_epoch || end_offset < fetch_offset;
    Ok(diverges.then_some(EpochEndOffset { epoch, end_offset }))
}

/// Builds the response. Within a session it has only partitions with records, errors or changed
/// offsets.
fn respond(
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
            Err(error) => {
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
