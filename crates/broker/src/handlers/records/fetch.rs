//! Fetch: reads the requested partitions into one response, and waits for `min_bytes`.
//!
//! Records are never copied here. A budget bounds the record bytes in all responses of the
//! broker, from when they are read until they are sent.
//!
//! A consumer with a rack can be redirected between the leader and a follower; see
//! [`drave_partition::follower_fetch`].

mod response;

use std::sync::Arc;
use std::time::Duration;

use drave_base::limits::FETCH_BYTES_MAX;
use drave_metadata::state::acls::Operation;
use drave_partition::delayed_fetch::DelayedFetch;
use drave_partition::fetch_sessions::{FetchContext, SessionPartition};
use drave_partition::follower_fetch::ReadReplica;
use drave_partition::isolation::Isolation;
use drave_partition::log::read::{ReadRange, Records};
use drave_partition::registry::{PartitionSlot, Registry};
use drave_partition::view::{Offsets, PartitionView};
use drave_partition::{Partition, Partitions};
use drave_protocol::fetch::{EpochEndOffset, FetchRequest, FetchResponse};
use drave_protocol::pack::Compression;
use drave_protocol::wire::TopicRef;
use drave_remote::read::{Loading, Reader};
use kafka_protocol::ResponseError;
use tokio::time::Instant;

use self::response::{refused_to_follower, respond};
use super::disk_reads::{self, DiskReads};
use super::record_reads::{self, RemoteReads};
use crate::handlers::context::Context;
use crate::handlers::lookup;
use crate::handlers::lookup::Readable;

/// From this version on, clients know zstd.
const KNOWS_ZSTD: i16 = 10;
/// Bounds a request's `max_wait_ms`.
const WAIT_MAX: Duration = Duration::from_secs(60 * 60);
/// A quorum that has not confirmed its leader after this time is taken for lost.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(3);
/// How long a fetch without records holds back an error of remote storage.
const REMOTE_ERROR_DELAY: Duration = Duration::from_millis(200);
/// How often a waiting fetch checks whether a follower has accepted its lease.
const OFFER_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// How often a fetch that waits on a follower checks whether the lease still holds.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn fetch(
    partitions: &Arc<Partitions>,
    remote: &Arc<Reader>,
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
    let bytes_max = usize::try_from(request.max_bytes)
        .unwrap_or(0)
        .min(FETCH_BYTES_MAX);
    let quotas = context.quotas.as_ref();
    let bytes_max = quotas.map_or(bytes_max, |client| bytes_max.min(client.fetch_bytes_max()));
    let bytes_min = usize::try_from(request.min_bytes)
        .unwrap_or(0)
        .min(bytes_max);
    let isolation = Isolation::of(request.read_committed);
    let consumer = Consumer {
        context,
        isolation,
        rack: Some(&*request.rack_id).filter(|rack| !rack.is_empty()),
    };
    let pace = &context.fetch_pace;
    // A multiple of `bytes_min`, because reads can end before their limits.
    let disk_bytes = pace.disk_bytes(arrived).max(3 * bytes_min);
    let skipped = pace.skipped(reading.partitions.iter().map(key_of));
    reading.first = skipped.unwrap_or(reading.first);
    let pass = loop {
        let limit = Limit {
            bytes_max,
            at_least_one: true,
            disk: DiskReads::sequential(disk_bytes, reading.partitions.len() == 1),
            remote: RemoteReads::new(remote),
        };
        let (pass, loading) = read_all(partitions, consumer, &reading, limit).await;
        let is_loading = pass.bytes == 0 && !loading.is_empty();
        let wait = match (pass.has_remote_error, is_loading) {
            (true, _) => wait.min(REMOTE_ERROR_DELAY),
            (false, true) => wait.max(remote.fetch_wait()),
            (false, false) => wait,
        };
        let deadline = arrived + wait;
        let available = pass.bytes + pass.deferred_bytes;
        let enough = available >= bytes_min || pass.urgent || pass.answers.is_empty();
        let has_backlog = pass.bytes > 0 && pass.skipped.is_some();
        if enough || has_backlog || Instant::now() >= deadline {
            break pass;
        }
        let missing = (bytes_min - available) as i64;
        let wait = DelayedFetch::register(pass.watched.clone(), isolation, missing);
        let until = (pass.recheck).map_or(deadline, |after| deadline.min(Instant::now() + after));
        // Records are read again after the wait: kept, they would use up the budget meanwhile.
        let empty = Some(pass).filter(|pass| pass.bytes == 0 && until == deadline);
        let woken = tokio::select! {
            biased;
            woken = wait.until(until) => woken,
            () = loading.any() => true,
        };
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
    if pass.has_disk_reads {
        let next = pass.next_reads(&reading, isolation);
        disk_reads::prefetch(partitions, disk_bytes, bytes_max, next);
    }
    respond(partitions, context, &reading, isolation, pass)
}

fn key_of(asked: &SessionPartition) -> (&TopicRef, i32) {
    (&asked.topic, asked.partition.index)
}

#[derive(Clone, Copy)]
struct Consumer<'a> {
    context: &'a Context,
    isolation: Isolation,
    /// Its `client.rack`.
    rack: Option<&'a str>,
}

/// Why this broker does not serve a partition.
enum NotServed {
    Error(ResponseError),
    /// The consumer should fetch from `broker`. Only the leader reports `offsets`.
    Redirect {
        broker: u32,
        offsets: Option<Offsets>,
    },
}

impl From<ResponseError> for NotServed {
    fn from(error: ResponseError) -> NotServed {
        NotServed::Error(error)
    }
}

/// The limits on the rest of a response.
struct Limit<'a> {
    bytes_max: usize,
    /// Whether the next batch may exceed them.
    at_least_one: bool,
    disk: DiskReads,
    remote: RemoteReads<'a>,
}

struct PartitionRead {
    from: Readable,
    /// End offset for this reader, from before the records were read.
    end_offset: i64,
    records: Records,
    /// Set if the client's log diverges from the leader's.
    diverging: Option<EpochEndOffset>,
    /// A waiting fetch reads the partition again after this time, even without new records.
    recheck: Option<Duration>,
}

impl PartitionRead {
    fn empty(from: Readable, isolation: Isolation) -> PartitionRead {
        PartitionRead {
            end_offset: from.view.end_offset(isolation),
            from,
            records: Records::default(),
            diverging: None,
            recheck: None,
        }
    }

    fn recheck_after(self, interval: Duration) -> PartitionRead {
        PartitionRead {
            recheck: Some(interval),
            ..self
        }
    }
}

/// Result of reading all requested partitions once.
#[derive(Default)]
struct Pass {
    /// In the order of [`FetchContext::partitions`]; `None` for partitions that were not read.
    answers: Vec<Option<Result<PartitionRead, NotServed>>>,
    bytes: usize,
    /// Bytes that reads have left to the next fetch. They count towards `min_bytes`.
    deferred_bytes: usize,
    /// An error, a redirect or a diverging log, which is returned without waiting.
    urgent: bool,
    /// Such an error is held back for a moment, because some clients retry without a pause.
    has_remote_error: bool,
    /// The shortest [`PartitionRead::recheck`].
    recheck: Option<Duration>,
    /// Position of the last partition with records: the next fetch of the session starts after it.
    last: usize,
    /// Position of the first partition that was left out, if a read from disk was skipped.
    skipped: Option<usize>,
    has_disk_reads: bool,
    /// Partitions to wait for, with the end offsets for this reader when they were read.
    watched: Vec<(Arc<PartitionView>, i64)>,
}

impl Pass {
    /// The reads of the next fetch in their order, if the consumer continues after these records.
    fn next_reads(
        &self,
        reading: &FetchContext,
        isolation: Isolation,
    ) -> impl Iterator<Item = (&Arc<Partition>, ReadRange)> {
        let first = self.skipped.unwrap_or(self.last + 1);
        (first..self.answers.len())
            .chain(0..first)
            .filter_map(move |at| {
                let (read, asked) = (
                    self.answers[at].as_ref()?.as_ref().ok()?,
                    &reading.partitions[at].partition,
                );
                let range = ReadRange {
                    offset: read.records.next_offset.unwrap_or(asked.fetch_offset),
                    bytes_max: usize::try_from(asked.max_bytes).ok()?,
                    at_least_one: true,
                    isolation,
                };
                // The next batch is probably oversized too, and may exceed the prefetch budget.
                let is_oversized = read.records.bytes > range.bytes_max;
                (!is_oversized).then_some((read.from.replica.as_ref()?, range))
            })
    }

    /// Whether no partition has new records since it was read.
    fn is_current(&self, isolation: Isolation) -> bool {
        self.watched
            .iter()
            .all(|(view, seen)| view.end_offset(isolation) == *seen)
    }
}

async fn read_all(
    partitions: &Arc<Partitions>,
    consumer: Consumer<'_>,
    reading: &FetchContext,
    mut limit: Limit<'_>,
) -> (Pass, Loading) {
    let registry = partitions.registry();
    let mut pass = Pass::default();
    pass.answers.resize_with(reading.partitions.len(), || None);
    // The first partition whose records did not fit, in memory or on disk.
    let mut left_out = None;
    for step in 0..reading.partitions.len() {
        let position = (reading.first + step) % reading.partitions.len();
        let asked = &reading.partitions[position];
        let answer = read_one(partitions, &registry, consumer, asked, &mut limit).await;
        let is_behind = |read: &PartitionRead| {
            read.records.bytes == 0 && asked.partition.fetch_offset < read.end_offset
        };
        if !limit.at_least_one && answer.as_ref().is_ok_and(is_behind) {
            left_out.get_or_insert(position);
        }
        if limit.disk.has_skipped {
            pass.skipped.get_or_insert(left_out.unwrap_or(position));
        }
        match &answer {
            Ok(read) => {
                let view = Arc::clone(&read.from.view);
                pass.watched.push((view, read.end_offset));
                pass.urgent |= read.diverging.is_some();
                pass.recheck = pass.recheck.into_iter().chain(read.recheck).min();
                if read.records.bytes > 0 {
                    pass.bytes += read.records.bytes;
                    pass.deferred_bytes += read.records.deferred_bytes;
                    pass.last = position;
                    limit.bytes_max = limit.bytes_max.saturating_sub(read.records.bytes);
                    limit.at_least_one = false;
                }
            }
            Err(_) if std::mem::take(&mut limit.remote.has_failed) => pass.has_remote_error = true,
            Err(_) => pass.urgent = true,
        }
        pass.answers[position] = Some(answer);
    }
    pass.has_disk_reads = limit.disk.is_used();
    (pass, limit.remote.loading)
}

/// Reads a partition.
async fn read_one(
    partitions: &Arc<Partitions>,
    registry: &Registry,
    consumer: Consumer<'_>,
    asked: &SessionPartition,
    limit: &mut Limit<'_>,
) -> Result<PartitionRead, NotServed> {
    let (context, isolation) = (consumer.context, consumer.isolation);
    let partition = &asked.partition;
    let topic = lookup::readable_topic(registry, &asked.topic);
    let topic = lookup::granted(&context.rights, Operation::Read, &asked.topic, topic)?;
    let slot = lookup::slot(registry, topic, partition.index)?;
    let from = lookup::readable(partitions, slot, partition.current_leader_epoch);
    if let (Err(ResponseError::NotLeaderOrFollower), Some(rack)) = (&from, consumer.rack) {
        return read_follower(partitions, slot, rack, asked, isolation, limit).await;
    }
    let from = from?;
    if context.version < KNOWS_ZSTD
        && matches!(topic.settings.compression, Some(Compression::Zstd(_)))
    {
        return Err(ResponseError::UnsupportedCompressionType.into());
    }
    if let Some(rack) = consumer.rack
        && partitions.has_follower_fetch()
        && partition.fetch_offset >= from.view.local_start_offset()
        && is_valid_position(&from.view, asked)
    {
        match partitions.select_replica(registry, slot, rack, &context.listener) {
            ReadReplica::Leader => {}
            ReadReplica::Follower(broker) => {
                let offsets = Some(from.view.offsets());
                return Err(NotServed::Redirect { broker, offsets });
            }
            ReadReplica::Pending => {
                let empty = PartitionRead::empty(from, isolation);
                return Ok(empty.recheck_after(OFFER_CHECK_INTERVAL));
            }
        }
    }
    let read = read_replica(partitions, &from, asked, isolation, limit).await;
    let (Err(ResponseError::OffsetOutOfRange), Some(replica)) = (&read, &from.replica) else {
        return Ok(read?);
    };
    // A leader that others have replaced meanwhile lacks the newest records, and a consumer that is told so starts over.
    let confirmed = replica.confirm_leadership(CONFIRMATION_WAIT).await;
    confirmed.map_err(|_| ResponseError::NotLeaderOrFollower)?;
    Ok(read_replica(partitions, &from, asked, isolation, limit).await?)
}

/// Whether the fetch offset is in range, and the client's log does not diverge. Only the leader
/// responds to other positions, because its response makes the consumer reset its offset.
fn is_valid_position(view: &PartitionView, asked: &SessionPartition) -> bool {
    let (epoch, offset) = (
        asked.partition.last_fetched_epoch,
        asked.partition.fetch_offset,
    );
    (view.log_start_offset()..=view.high_watermark()).contains(&offset)
        && matches!(diverging(view, epoch, offset), Ok(None))
}

/// Reads a partition that this broker does not lead, for a consumer in `rack`.
async fn read_follower(
    partitions: &Arc<Partitions>,
    slot: &PartitionSlot,
    rack: &str,
    asked: &SessionPartition,
    isolation: Isolation,
    limit: &mut Limit<'_>,
) -> Result<PartitionRead, NotServed> {
    let client_epoch = asked.partition.current_leader_epoch;
    let send_back = || back_to_leader(partitions, slot, client_epoch);
    let (replica, epoch) = partitions
        .serving_follower(slot, rack)
        .ok_or_else(send_back)?;
    let from = Readable {
        view: Arc::clone(&replica.view),
        replica: Some(Arc::clone(&replica)),
        epoch,
    };
    // Its end offset is read first, so that a waiting fetch misses no commit.
    let empty = PartitionRead::empty(lookup::in_epoch(from, client_epoch)?, isolation);
    let offset = asked.partition.fetch_offset;
    let read = if offset > replica.view.high_watermark() {
        replica.expects_offset(offset).then_some(empty)
    } else {
        let restores = replica.view.read().restores;
        let read = read_replica(partitions, &empty.from, asked, isolation, limit).await;
        if read.is_err() && !limit.remote.has_failed && is_valid_position(&replica.view, asked) {
            replica.give_up_lease();
        }
        read.ok()
            .filter(|read| read.diverging.is_none() && replica.view.read().restores == restores)
    };
    let read = read.ok_or_else(send_back)?;
    Ok(read.recheck_after(LEASE_CHECK_INTERVAL))
}

/// Sends a consumer back to the leader.
///
/// After an error, franz-go leaves a follower only if the leader or its epoch has changed. A client
/// that knows the current epoch is therefore redirected, even if follower fetch was disabled
/// meanwhile. A client with another epoch needs the error, to refresh its metadata.
fn back_to_leader(partitions: &Partitions, slot: &PartitionSlot, client_epoch: i32) -> NotServed {
    let is_current =
        |epoch| client_epoch == epoch || (client_epoch < 0 && partitions.has_follower_fetch());
    match partitions.last_known_leader(slot) {
        Some((broker, epoch)) if broker != partitions.broker() && is_current(epoch) => {
            NotServed::Redirect {
                broker,
                offsets: None,
            }
        }
        _ => ResponseError::NotLeaderOrFollower.into(),
    }
}

/// Reads this broker's replica of a partition.
async fn read_replica(
    partitions: &Arc<Partitions>,
    from: &Readable,
    asked: &SessionPartition,
    isolation: Isolation,
    limit: &mut Limit<'_>,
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
        recheck: None,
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
    let (mut records, permit) = record_reads::read(
        partitions,
        replica,
        wanted,
        &mut limit.disk,
        &mut limit.remote,
    )
    .await?;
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
