//! [`KeptRecords`]: the records that compaction must keep, which `drave cluster verify` compares.
//!
//! Replicas with the same last permit agree on these records, however far their cleaners have come.
//! A replica leaves out what its cleaner has yet to remove, and the tombstones and markers that
//! have expired. It does not leave out what its cleaner should have removed already.
//!
//! A replica that has not completed the permit needs the keys from its clean point on. It reads
//! them in steps, and the broker keeps them in its [`KeyMaps`] between requests.

use std::hash::Hasher;
use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use drave_metadata::state::topic_configs::effective_config;
use drave_protocol::batches::Batch;
use drave_protocol::filter::Selection;
use drave_protocol::records::RecordHead;
use drave_storage::Unpoisoned;
use siphasher::sip128::{Hasher128, SipHasher24};
use tokio::time::{Instant, sleep};

use super::input::{AbortedWindow, InputBatch, visit_log, visit_piece};
use super::key_map::KeyMap;
use crate::limits::KEYS_STEP_BYTES;
use crate::replica::Partition;
use crate::requests::Partitions;
use crate::state::log::position::{Offset, Position};
use crate::state::log::prefix::Prefix;
use crate::state::log::{PartitionLog, ReadError};

/// A key map is dropped once no request has used it for this long.
const IDLE: Duration = Duration::from_secs(10);

/// One replica's log at one time, for a single scan in offset order.
pub struct KeptRecords {
    replica: Arc<Partition>,
    /// The cleaner deletes nothing that a reader of this prefix needs.
    prefix: Arc<Prefix>,
    number: u64,
    end: Position,
    /// Tombstones and markers before this offset may be missing on any replica.
    expired_offset: i64,
    aborted: AbortedWindow,
    keys: Option<Arc<Keys>>,
}

/// What compaction must keep of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
    /// A replica may lack the batch.
    Nothing,
    /// The batch must be unchanged, because it is malformed or no permit covers it.
    Bytes,
    /// The digest of the records to keep, and of the header fields that the cleaner never changes.
    Records(u64),
}

/// The keys that a replica has yet to read before it knows which records are replaced.
#[derive(Clone, Debug)]
pub struct Unmapped {
    /// The offsets of these keys.
    pub offsets: Range<i64>,
    /// Whether a read has failed shortly after the start of the `offsets`.
    pub is_unreadable: bool,
}

impl KeptRecords {
    /// Returns `None` if the replica has compacted under a permit that it has not applied yet.
    pub fn of(replica: &Arc<Partition>) -> Option<KeptRecords> {
        let prefix = replica.log.prefix();
        let shared = replica.view.read();
        let number = shared.compaction_number();
        if prefix.status.begun.number > number {
            return None;
        }
        let expired = shared.permits.last().unwrap_or_default().expired;
        // A round removes tombstones and markers by their delete horizons alone.
        let rounds_end = shared.rounds.end().base_offset;
        Some(KeptRecords {
            replica: Arc::clone(replica),
            prefix,
            number,
            end: shared.compaction_end(),
            expired_offset: expired.end_offset.max(rounds_end.0),
            aborted: AbortedWindow::default(),
            keys: None,
        })
    }

    /// The prefix from which the scan must read.
    pub fn prefix(&self) -> &Prefix {
        &self.prefix
    }

    /// The number of the permit or round that determines the records.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The end of that permit or round.
    pub fn end_offset(&self) -> i64 {
        self.end.base_offset.0
    }

    /// Reads further keys. [`KeptRecords::of_batch`] counts replaced records as kept until this has
    /// succeeded. Blocks.
    pub fn map_keys(
        &mut self,
        partitions: &Partitions,
        maps: &Arc<KeyMaps>,
    ) -> Result<(), Unmapped> {
        let clean_offset = Offset(self.prefix.status.clean_offset);
        if clean_offset >= self.end.base_offset {
            return Ok(());
        }
        if self.awaits_partial_round() {
            return Err(self.unmapped_from(clean_offset, false));
        }
        let mut cached = maps.0.lock().unpoisoned();
        if cached.is_empty() {
            tokio::spawn(drop_idle_maps(Arc::clone(maps)));
        }
        let is_own = |it: &mut CachedKeys| it.replica.as_ptr() == Arc::as_ptr(&self.replica);
        let own = cached.extract_if(.., is_own).next().map(|it| it.keys);
        let usable = own.filter(|it| it.offsets.contains(&clean_offset));
        let mut keys = usable.unwrap_or_else(|| Arc::new(Keys::new(clean_offset)));
        let other_keys = cached.iter().map(|it| it.keys.map.keys()).sum();
        let keys_max = keys_max(partitions).saturating_sub(other_keys);
        // The keys are shared while another client's scan uses them.
        let is_unreadable = Arc::get_mut(&mut keys).is_some_and(|keys| {
            let read = keys.read_more(&self.replica, &self.prefix, self.end, keys_max);
            read.is_err()
        });
        if keys.map.keys() <= keys_max {
            cached.push(CachedKeys {
                replica: Arc::downgrade(&self.replica),
                keys: Arc::clone(&keys),
                used_at: Instant::now(),
            });
        }
        if keys.offsets.end != self.end.base_offset {
            return Err(self.unmapped_from(keys.offsets.end, is_unreadable));
        }
        self.keys = Some(keys);
        Ok(())
    }

    fn unmapped_from(&self, offset: Offset, is_unreadable: bool) -> Unmapped {
        Unmapped {
            offsets: offset.0..self.end_offset(),
            is_unreadable,
        }
    }

    /// Whether the replica may have yet to run a round that also uses keys after its end. Blocks.
    fn awaits_partial_round(&self) -> bool {
        let last = self.replica.view.read().rounds.last();
        let mut pending = self.prefix.status.completed.number + 1..=last;
        pending.any(|number| match self.replica.log.ordered_round(number) {
            Ok(Some(round)) => round.order.keys_end.is_some(),
            Ok(None) | Err(_) => true,
        })
    }

    /// Returns what must be kept of the next batch, which has its final header. Blocks.
    pub fn of_batch(&mut self, batch: &Batch<'_>) -> Result<Kept, ReadError> {
        let offset = batch.base_offset();
        let end_offset = self.end_offset();
        if offset >= end_offset {
            return Ok(Kept::Bytes);
        }
        if batch.is_control() {
            if self.has_expired(batch) {
                return Ok(Kept::Nothing);
            }
        } else if batch.is_transactional() && !self.prefix.covers(Offset(offset)) {
            self.aborted.read(&self.replica.log, offset, end_offset)?;
            if self.aborted.contains(batch, offset) {
                return Ok(Kept::Nothing);
            }
        }
        Ok(self.digest(batch).unwrap_or(Kept::Bytes))
    }

    fn has_expired(&self, batch: &Batch<'_>) -> bool {
        batch.base_offset() < self.expired_offset
    }

    /// Fails if the batch is malformed.
    fn digest(&self, batch: &Batch<'_>) -> io::Result<Kept> {
        let key_hasher = self.keys.as_ref().map(|it| *it.map.hasher());
        let keeps = |record: &RecordHead, key| self.keeps(batch, record, &key);
        let selection = Selection::of(batch.bytes, 0, &key_hasher.unwrap_or_default(), keeps)?;
        if selection.is_empty() {
            return Ok(Kept::Nothing);
        }
        let mut hasher = SipHasher24::new();
        hash_header(batch, &mut hasher);
        selection.hash(batch.bytes, &mut hasher)?;
        Ok(Kept::Records(hasher.finish()))
    }

    fn keeps(&self, batch: &Batch<'_>, record: &RecordHead, key: &SipHasher24) -> bool {
        if batch.is_control() {
            return true;
        }
        if !record.has_key {
            // Every batch of a prefix has passed the cleaner, which removes such records.
            return self.prefix.covers(Offset(batch.base_offset()));
        }
        let offset = batch.base_offset() + record.offset_delta;
        let keys = self.keys.as_ref();
        let is_replaced = keys.is_some_and(|it| it.map.has_newer(key.finish128(), offset));
        !is_replaced && (record.has_value || !self.has_expired(batch))
    }

    /// Returns the sections of the prefix that overlap `offsets` and have lost a batch. Blocks.
    pub fn incomplete_sections(&self, offsets: Range<i64>) -> Result<Vec<Range<i64>>, ReadError> {
        let from = Offset(offsets.start);
        let Some(piece) = self.prefix.pieces_from(from).first() else {
            return Ok(Vec::new());
        };
        let start = piece.sections[piece.section_at(from)].start;
        let log = &self.replica.log;
        log.incomplete_sections(&self.prefix, start.0..offsets.end)
    }
}

/// Hashes the header fields that the cleaner never changes.
fn hash_header(batch: &Batch<'_>, hasher: &mut SipHasher24) {
    let fields = [
        batch.base_offset(),
        batch.offset_count(),
        batch.leader_epoch().into(),
        batch.producer_id(),
        batch.producer_epoch().into(),
        batch.sequence_first().into(),
        batch.is_transactional().into(),
        batch.is_control().into(),
        batch.is_log_append_time().into(),
    ];
    for field in fields {
        hasher.write(&field.to_be_bytes());
    }
}

/// The latest offset of each key in a range of a log.
struct Keys {
    map: KeyMap,
    /// Starts at a clean point of the replica, and grows with each step.
    offsets: Range<Offset>,
}

impl Keys {
    fn new(clean_offset: Offset) -> Keys {
        Keys {
            map: KeyMap::new(0, &rand::random()),
            offsets: clean_offset..clean_offset,
        }
    }

    /// Takes one step towards `end`, and stops early at more than `keys_max` keys. Blocks.
    fn read_more(
        &mut self,
        replica: &Partition,
        prefix: &Prefix,
        end: Position,
        keys_max: usize,
    ) -> Result<(), ReadError> {
        let log: &PartitionLog = &replica.log;
        let log_start = Offset(replica.view.local_start_offset());
        let from = self.offsets.end.max(log_start);
        let mut bytes = 0;
        let mut add = |input: InputBatch<'_>| {
            if bytes >= KEYS_STEP_BYTES / 4 || self.map.keys() > keys_max {
                return Ok(ControlFlow::Break(()));
            }
            if input.end_offset() > from.0 {
                self.map.add(&input);
                self.offsets.end = Offset(input.end_offset());
                bytes += input.batch.bytes.len();
            }
            Ok(ControlFlow::Continue(()))
        };
        for piece in prefix.pieces_from(from) {
            if visit_piece(log, piece, from..piece.end, &mut add)?.is_break() {
                return Ok(());
            }
        }
        if from < end.base_offset {
            let start = log.position_after(prefix, from)?;
            if visit_log(log, start..end, |_, input| add(input))?.is_break() {
                return Ok(());
            }
        }
        self.offsets.end = self.offsets.end.max(end.base_offset);
        Ok(())
    }
}

/// The key maps that recent scans on this broker have used. Together they fit into about
/// `log.cleaner.dedupe.buffer.size`: a map that grows beyond the rest of that size is dropped.
#[derive(Default)]
pub struct KeyMaps(Mutex<Vec<CachedKeys>>);

struct CachedKeys {
    replica: Weak<Partition>,
    keys: Arc<Keys>,
    used_at: Instant,
}

impl KeyMaps {
    /// Drops the idle maps, unless a request is reading keys. Returns whether no map remains.
    fn drop_idle(&self) -> bool {
        let Ok(mut cached) = self.0.try_lock() else {
            return false;
        };
        cached.retain(|it| it.used_at.elapsed() < IDLE);
        cached.is_empty()
    }
}

/// Runs as long as there are maps.
async fn drop_idle_maps(maps: Arc<KeyMaps>) {
    loop {
        sleep(IDLE).await;
        if maps.drop_idle() {
            return;
        }
    }
}

/// The number of keys in all maps. A map grows by doubling, so half of it may be unused.
fn keys_max(partitions: &Partitions) -> usize {
    let config = effective_config(&partitions.image(), &partitions.config);
    KeyMap::keys_max(config.log_cleaner_dedupe_buffer_size as usize / 2)
}
