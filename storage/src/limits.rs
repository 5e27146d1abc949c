//! All fixed limits of the store, with assertions for the limits that depend on each other.
//!
//! Configurable sizes are in [`crate::EngineOptions`], and their defaults are defined here.

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// Added to the payload of an entry, and to each record of a write, against every limit on bytes.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 64;
/// Default of the tail cache: written entries of all groups.
pub(crate) const TAIL_CACHE_BYTES_DEFAULT: usize = 128 * MIB;
/// Default of the writer's queue, and of what is written and not synced.
pub(crate) const QUEUE_BYTES_MAX_DEFAULT: usize = 256 * MIB;
/// Default of one memtable: small payloads, and where the others lie.
pub(crate) const WRITE_BUFFER_BYTES_DEFAULT: usize = 16 * MIB;
/// A segment of the journal has this share of the disk …
pub(crate) const SEGMENTS_OF_A_DISK: u64 = 4_096;
/// … but at least so many bytes, except on a small disk …
pub(crate) const SEGMENT_BYTES_MIN: u32 = 16 * MIB as u32;
/// … and at most so many.
pub(crate) const SEGMENT_BYTES_MAX: u32 = 1_024 * MIB as u32;
/// A segment's file grows by this many bytes at a time, so that a small store stays small.
pub(crate) const SEGMENT_ALLOCATION_BYTES: u64 = 4 * MIB as u64;
/// Bytes of a journal record, and thus of one sync, unless a single write is larger.
pub(crate) const RECORD_BYTES_MAX: usize = 32 * MIB;
/// Bytes after an empty record header that a startup searches for a sound record.
pub(crate) const RECORD_SEARCH_BYTES: usize = RECORD_BYTES_MAX + WRITE_BATCH_BYTES_MAX;
/// That search passes over records with more bytes of contents and changes.
pub(crate) const SEARCHED_FRAME_BYTES_MAX: usize = 2 * WRITE_BATCH_BYTES_MAX;
/// Largest table that a compaction of RocksDB writes.
pub(crate) const TABLE_BYTES_MAX: u64 = 64 * MIB as u64;
/// Largest default of the reserve.
pub(crate) const RESERVE_BYTES_MAX: u64 = 1_024 * MIB as u64;
/// Small entries from other brokers must leave at most this much of the reserve.
pub(crate) const CONTROL_FLOOR_BYTES_MAX: u64 = 4 * MIB as u64;
/// Largest ballast file.
pub(crate) const BALLAST_BYTES_MAX: u64 = 64 * MIB as u64;
/// Bytes that an entry takes in the journal, and again in the index, beside its payload.
pub(crate) const ENTRY_DISK_OVERHEAD_BYTES: u64 = 96;
/// Smaller payloads lie in the database, which reads many of them at once.
pub(crate) const PLACED_BYTES_MIN: usize = 512;
/// The weight at which a pack is full …
pub(crate) const PACK_BYTES_MAX: u64 = 128 * KIB as u64;
/// … and the least such weight on a small disk.
pub(crate) const PACK_BYTES_MIN: u64 = 8 * KIB as u64;
/// The live records of a packed log take at most this many bytes per small piece's weight.
pub(crate) const PACKED_KEY_BYTES_MAX: u64 = 1 << 10;
/// Bytes of the journal that the database need not have: a start replays them.
pub(crate) const UNFLUSHED_BYTES_MAX: u64 = 256 * MIB as u64;
/// Bytes that garbage collection moves at a time unless it is urgent: producers wait for them.
pub(crate) const MOVED_BYTES: usize = 512 * KIB;
/// A step of garbage collection punches holes in at most this many bytes of a file.
pub(crate) const PUNCHED_BYTES_MAX: u32 = 2 * MIB as u32;
/// Payloads with less between them are read at once.
pub(crate) const READ_GAP_BYTES_MAX: u32 = 4 * KIB as u32;
/// Default of the block cache: keys, indexes and state.
pub(crate) const BLOCK_CACHE_BYTES_DEFAULT: usize = 16 * MIB;
/// Bytes of one write batch of RocksDB, unless a single write is larger.
pub(crate) const WRITE_BATCH_BYTES_MAX: usize = 4 * MIB;
/// Durable appends are indexed without delay once they total this many bytes.
pub(crate) const INDEX_DELAY_BYTES_MAX: usize = 8 * MIB;
/// Bytes of one direct write to the journal.
pub(crate) const DIRECT_WRITE_BYTES_MAX: usize = MIB;
/// The journal uses no direct writes while this much per second misses the tail cache.
pub(crate) const LAGGING_READ_BYTES_MIN: u64 = MIB as u64;
/// Read-ahead of sequential reads from disk.
pub(crate) const READ_AHEAD_BYTES: usize = MIB;
/// The limit on the bytes that are being read from the device adapts between this …
pub(crate) const DISK_DEPTH_BYTES_MIN: usize = 256 * KIB;
/// … and this.
pub(crate) const DISK_DEPTH_BYTES_MAX: usize = 8 * MIB;
/// That limit after a startup.
pub(crate) const DISK_DEPTH_BYTES_INITIAL: usize = 2 * MIB;
/// A smaller range is never read with direct I/O.
pub(crate) const DIRECT_READ_BYTES_MIN: usize = 128 * KIB;
/// Default of the reusable buffers for reads of blocks.
pub(crate) const READ_BUFFER_BYTES_DEFAULT: usize = 32 * MIB;
/// A smaller read counts for this many bytes against the limit on device reads.
pub(crate) const DISK_READ_BYTES_MIN: usize = 64 * KIB;
/// A range up to this size is read without a probe of the page cache. A miss then starts a device
/// read of this size before it has a turn.
pub(crate) const UNPROBED_BYTES_MAX: usize = 16 * KIB;
/// Most that is read from the disk without a pause after much was written.
pub(crate) const DISK_READ_FREE_BYTES_MAX: usize = 16 * MIB;
/// A log with at most this many entries …
pub(crate) const SMALL_LOG_ENTRIES_MAX: u64 = 32;
/// … and this many payload bytes, purged ones included, is cached when its group is opened.
pub(crate) const SMALL_LOG_BYTES_MAX: u64 = 4 * KIB as u64;
/// Records that are read to find the blob file of a damaged payload.
pub(crate) const BLOB_RECORDS_SEARCHED_MAX: usize = 200_000;
/// Corrupt entries that wait for their owner to start a repair.
pub(crate) const CORRUPT_ENTRIES_REPORTED_MAX: usize = 256;
/// Records of a run with at least so many bytes are written as a table of their own; fewer are not worth a file.
pub(crate) const RUN_TABLE_BYTES_MIN: usize = MIB;
/// Bytes of such a table that are synced at a time.
pub(crate) const RUN_TABLE_SYNC_BYTES: usize = 256 * KIB;
/// One step of a scrub pass verifies this many bytes, and the rest of the last record …
pub(crate) const SCRUB_STEP_BYTES_MAX: u64 = 4 * MIB as u64;
/// … or reads this many payloads from the journal.
pub(crate) const SCRUB_STEP_READS_MAX: usize = 256;
/// Read-ahead of a scrub pass in tables. Reads with a read-ahead do not fill the block cache.
pub(crate) const SCRUB_READ_AHEAD_BYTES: usize = 64 * KIB;
/// Incarnations that a data directory remembers of itself. A copy that is older than all of them is not recognised.
pub(crate) const INCARNATIONS_MAX: usize = 64;
/// Data directories of other brokers that one remembers.
pub(crate) const PEER_DIRECTORIES_MAX: usize = 1_024;

const _: () = assert!(RECORD_BYTES_MAX <= QUEUE_BYTES_MAX_DEFAULT);
const _: () = assert!(WRITE_BATCH_BYTES_MAX <= WRITE_BUFFER_BYTES_DEFAULT);
const _: () = assert!(SMALL_LOG_BYTES_MAX as usize <= READ_AHEAD_BYTES);
