//! Builds the records of a dead-letter queue.
//!
//! The headers identify the original record and the reason why it was not processed. The original
//! key and value are copied if the group is configured for that.

use std::collections::BTreeMap;

use bytes::Bytes;
use drave_partition::Partition;
use drave_partition::share::undeliverable::DeadLetter;
use drave_protocol::batches::Batches;
use drave_protocol::new_batch::{NewBatch, NewRecord};
use drave_protocol::record_copy::{self, Copy};
use tracing::debug;

use super::destination::Destination;
use crate::limits::DEAD_LETTERS_BYTES_MAX;

/// Kafka's texts for `__dlq.errors.message`.
const REJECTED: &str = "Offset rejected by client.";
const EXHAUSTED: &str = "Offset delivery count exceeded the threshold.";

#[derive(Clone, Debug)]
pub(super) struct Source {
    pub group: String,
    pub topic: String,
    pub partition: i32,
}

impl Source {
    pub(super) fn of(replica: &Partition, group: String) -> Source {
        Source {
            group,
            topic: replica.topic.clone(),
            partition: replica.index,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Originals {
    by_offset: BTreeMap<i64, Copy>,
    /// The first offset that was not searched.
    pub end_offset: i64,
}

impl Originals {
    /// Reads the original records of `letters` from log batches. Skips records that are unreadable
    /// or larger than `bytes_max`. Stops when the records fill one dead-letter batch.
    pub(super) fn read(batches: &[u8], letters: &[DeadLetter], bytes_max: usize) -> Originals {
        let is_wanted = |offset| {
            letters
                .binary_search_by_key(&offset, |it| it.offset)
                .is_ok()
        };
        let (mut originals, mut bytes) = (Originals::default(), 0);
        for batch in Batches::of(batches) {
            let mut is_full = false;
            let read = record_copy::copy(batch.bytes, bytes_max, is_wanted, |offset, copy| {
                let sizes = [&copy.key, &copy.value].map(|it| it.as_ref().map_or(0, Vec::len));
                bytes += sizes.iter().sum::<usize>();
                is_full |= bytes > DEAD_LETTERS_BYTES_MAX && !originals.by_offset.is_empty();
                if !is_full {
                    originals.by_offset.insert(offset, copy);
                    originals.end_offset = offset + 1;
                }
            });
            if is_full {
                break;
            }
            // The remaining records of a corrupt batch would not be readable on a retry either.
            if let Err(error) = read {
                debug!(%error, "can't decode a source batch for the dead-letter queue");
            }
            originals.end_offset = batch.base_offset() + batch.offset_count();
        }
        originals
    }
}

/// Builds a batch from a non-empty prefix of `letters`, and returns it with its record count. The
/// original key and value are omitted if they would make a record too large for the destination.
pub(super) fn write(
    source: &Source,
    letters: &[DeadLetter],
    originals: Option<&Originals>,
    to: &Destination,
    now_ms: i64,
) -> (Bytes, usize) {
    let (mut batch, bytes_max) = (NewBatch::default(), to.batch_bytes_max);
    let partition = source.partition.to_string();
    for letter in letters {
        let is_first = batch.count() == 0;
        let (offset, deliveries) = (letter.offset.to_string(), letter.deliveries.to_string());
        let message = if letter.is_rejected {
            REJECTED
        } else {
            EXHAUSTED
        };
        let headers = [
            ("__dlq.errors.topic", source.topic.as_bytes()),
            ("__dlq.errors.partition", partition.as_bytes()),
            ("__dlq.errors.offset", offset.as_bytes()),
            ("__dlq.errors.group", source.group.as_bytes()),
            ("__dlq.errors.delivery.count", deliveries.as_bytes()),
            ("__dlq.errors.message", message.as_bytes()),
        ];
        let original = originals.and_then(|it| it.by_offset.get(&letter.offset));
        let record = NewRecord {
            key: original.and_then(|copy| copy.key.as_deref()),
            value: original.and_then(|copy| copy.value.as_deref()),
            headers: &headers,
        };
        let size_limit = if is_first {
            bytes_max
        } else {
            bytes_max.min(DEAD_LETTERS_BYTES_MAX)
        };
        if batch.push(&record, size_limit) {
            continue;
        }
        if !is_first {
            break;
        }
        let without = NewRecord {
            key: None,
            value: None,
            headers: &headers,
        };
        // If the record is still too large, the topic rejects it.
        batch.push(&without, usize::MAX);
    }
    let count = batch.count();
    (batch.finish(now_ms), count)
}
