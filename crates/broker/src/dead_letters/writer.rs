//! Writes the dead letters of one share group and one source partition, in order.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use drave_base::log_message_rate;
use drave_partition::Partition;
use drave_partition::isolation::Isolation;
use drave_partition::limits::SHARE_READ_BYTES_MAX;
use drave_partition::log::ReadError;
use drave_partition::log::read::ReadRange;
use drave_partition::share::undeliverable::DeadLetter;
use drave_protocol::batches::Batches;
use kafka_protocol::ResponseError;
use tracing::{debug, warn};

use super::destination::{Destination, Fault};
use super::records::{self, Originals, Source};
use crate::broker::Broker;
use crate::limits::{DEAD_LETTERS_AT_ONCE_MAX, SHARE_READ_BYTES_MIN};

/// Writes dead letters until none is pending or a transient error occurs. The next poll retries.
pub(super) async fn write(broker: Arc<Broker>, replica: Arc<Partition>, group: String) {
    let source = Source::of(&replica, group);
    while let Some(epoch) = replica.serving_epoch()
        && let Some(sharing) = replica.shares.get(&source.group, epoch)
    {
        let shares = &replica.shares;
        let (revision, letters) = shares.dead_letters(&source.group, DEAD_LETTERS_AT_ONCE_MAX);
        if letters.is_empty() {
            return;
        }
        let outcome = match broker.dead_letter_queue(&source.group, replica.index).await {
            Ok(to) => (write_some(&broker, &replica, &source, &to, &letters).await)
                .ok_or("the dead-letter queue or the source records are unavailable".to_owned()),
            Err(Fault::Unset) => {
                let reason = "errors.deadletterqueue.topic.name is no longer set for the group";
                note_loss(&broker, &source, letters.len() as u64, reason);
                Ok(letters.len())
            }
            // One group's configs must not make the cluster unhealthy, so this is no stuck task.
            Err(Fault::Refused(reason)) => {
                if let Some(withheld) = log_message_rate::pass("dead letters wait") {
                    let group = &source.group;
                    warn!(group, reason, withheld, "dead letters are waiting");
                }
                Ok(0)
            }
            Err(Fault::Missing(reason) | Fault::Failed(reason)) => Err(reason),
        };
        broker.raft.retries().report(
            "the delivery of dead letters",
            Some(replica.group()),
            &outcome,
        );
        let Ok(count @ 1..) = outcome else { return };
        let archived = shares.archive(&sharing, revision, &letters[..count]);
        if let Err(error) = archived.await {
            debug!(
                group = source.group, %error,
                "can't archive dead letters; they will be written again"
            );
            return;
        }
    }
}

/// Writes a prefix of `letters`. Returns how many were handled, or `None` if the caller must retry.
async fn write_some(
    broker: &Arc<Broker>,
    replica: &Arc<Partition>,
    source: &Source,
    to: &Destination,
    letters: &[DeadLetter],
) -> Option<usize> {
    if !to.has_copies {
        return append(broker, source, to, letters, None).await;
    }
    let originals = read(broker, replica, letters, to).await?;
    let searched = letters.partition_point(|it| it.offset < originals.end_offset);
    let letters = &letters[..searched.max(1)];
    append(broker, source, to, letters, Some(&originals)).await
}

/// Appends `letters` until an error occurs. Returns how many were written, if any. A batch that the
/// queue refuses is split. A dead letter that is refused alone waits, and so do the later ones.
async fn append(
    broker: &Broker,
    source: &Source,
    to: &Destination,
    letters: &[DeadLetter],
    originals: Option<&Originals>,
) -> Option<usize> {
    let build = |letters, originals| {
        let now_ms = broker.partitions.now_ms();
        records::write(source, letters, originals, to, now_ms)
    };
    let (mut handled, mut count_max) = (0, letters.len());
    while handled < letters.len() {
        let next = &letters[handled..letters.len().min(handled + count_max)];
        let (batch, count) = build(next, originals);
        let mut appended = broker.append_records(to.target, batch).await;
        if count == 1 && originals.is_some() && appended == Err(ResponseError::MessageTooLarge) {
            // The queue's leader has a different limit, or `compression.type` has made the batch
            // larger.
            let (batch, _) = build(&next[..1], None);
            appended = broker.append_records(to.target, batch).await;
        }
        match appended {
            Ok(()) => {
                let written = &broker.partitions.dead_letters.written;
                written.fetch_add(count as u64, Ordering::Relaxed);
                handled += count;
                count_max = count * 2;
            }
            Err(error) if error.is_retriable() && error != ResponseError::CorruptMessage => {
                debug!(
                    group = source.group, %error,
                    "can't write to the dead-letter queue, retrying"
                );
                break;
            }
            Err(_) if count > 1 => count_max = count / 2,
            Err(error) => {
                if let Some(withheld) = log_message_rate::pass("dead letter refused") {
                    let group = &source.group;
                    warn!(group, %error, withheld, "the dead-letter queue refuses a dead letter");
                }
                break;
            }
        }
    }
    (handled > 0).then_some(handled)
}

/// Reads at least some of the original records. Returns `None` if they can't be read now.
async fn read(
    broker: &Broker,
    replica: &Arc<Partition>,
    letters: &[DeadLetter],
    to: &Destination,
) -> Option<Originals> {
    let first = letters.first()?.offset;
    let mut batches = read_batches(broker, replica, first, SHARE_READ_BYTES_MIN).await?;
    if let Some(bytes) = larger_read(&batches, letters) {
        batches = read_batches(broker, replica, first, bytes).await?;
    }
    let (letters, bytes_max) = (letters.to_vec(), to.batch_bytes_max);
    let read = move || Originals::read(&batches, &letters, bytes_max);
    broker.partitions.run_cpu_bound(read).await
}

/// Estimates the size of a read that covers more `letters` than `batches` do. Returns `None` if no
/// further dead letter is within the largest read.
fn larger_read(batches: &[u8], letters: &[DeadLetter]) -> Option<usize> {
    let start = Batches::of(batches).next()?.base_offset();
    let last = Batches::of(batches).last()?;
    let end = last.base_offset() + last.offset_count();
    let bytes_per_offset = batches.len().div_ceil((end - start).max(1) as usize);
    let further = letters.iter().filter(|letter| letter.offset >= end);
    let distances = further.map(|it| bytes_per_offset.saturating_mul((it.offset - start) as usize));
    let distance = distances.filter(|it| *it < SHARE_READ_BYTES_MAX).max()?;
    Some((distance + distance / 4 + batches.len()).min(SHARE_READ_BYTES_MAX))
}

async fn read_batches(
    broker: &Broker,
    replica: &Arc<Partition>,
    offset: i64,
    bytes_max: usize,
) -> Option<Bytes> {
    let range = ReadRange {
        offset,
        bytes_max,
        at_least_one: true,
        isolation: Isolation::ReadUncommitted,
    };
    let mut read = replica.log.read_cached(range);
    if let Err(ReadError::NotInMemory) = read {
        let log = Arc::clone(&replica.log);
        read = (broker.partitions.run_blocking(move || log.read(range))).await;
    }
    if read.is_err()
        && let Some(remote) = broker.remote.reader.load(replica, range).await
    {
        read = Ok(remote.ok()?);
    }
    match read {
        Ok(records) => Some(Bytes::from(records.chunks.concat())),
        // The records were deleted meanwhile.
        Err(ReadError::OutOfRange { .. }) => Some(Bytes::new()),
        Err(error) => {
            debug!(%error, "can't read the source records of dead letters, retrying");
            None
        }
    }
}

/// Counts and logs dead letters that will never be written.
pub(super) fn note_loss(broker: &Broker, source: &Source, records: u64, reason: &str) {
    let dropped = &broker.partitions.dead_letters.dropped;
    dropped.fetch_add(records, Ordering::Relaxed);
    if let Some(withheld) = log_message_rate::pass("dead letters lost") {
        let Source {
            group,
            topic,
            partition,
        } = source;
        warn!(
            group,
            topic,
            partition,
            records,
            reason,
            withheld,
            "can't write to a share group's dead-letter queue; dropping the undeliverable records"
        );
    }
}

#[cfg(test)]
mod tests {
    use drave_protocol::new_batch::{NewBatch, NewRecord};

    use super::*;

    #[test]
    fn the_source_read_grows_only_for_nearby_dead_letters() {
        let record = NewRecord {
            key: None,
            value: Some(&[0; 1_000]),
            headers: &[],
        };
        let mut batch = NewBatch::default();
        batch.push(&record, usize::MAX);
        let batch = batch.finish(0);
        let read = |offsets: &[i64]| {
            let letters = offsets.iter().map(|&offset| DeadLetter {
                offset,
                deliveries: 1,
                is_rejected: true,
            });
            larger_read(&batch, &Vec::from_iter(letters))
        };
        assert_eq!(read(&[0]), None);
        assert_eq!(read(&[0, 5_000]), None);
        assert_eq!(read(&[0, 3, 8, 5_000]), Some(11 * batch.len()));
        assert_eq!(read(&[0, 950]), Some(SHARE_READ_BYTES_MAX));
    }
}
