//! All fixed limits of the store, with assertions for the limits that depend on each other.
//!
//! Configurable sizes are in [`crate::EngineOptions`], and their defaults are defined here.

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// Overhead that each entry and each record of a write counts against every byte limit.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 64;
/// Default size of the tail cache, which holds written entries of all groups.
pub(crate) const TAIL_CACHE_BYTES_DEFAULT: usize = 128 * MIB;
/// One eviction holds at most this many more bytes, so that it delays the indexer only briefly.
pub(crate) const HELD_STEP_BYTES_MAX: usize = 32 * MIB;
/// Unused frame buffers get 1/N of the tail cache's size.
pub(crate) const FRAME_BUFFERS_FRACTION: usize = 8;
/// Maximum total size of the unused frame buffers.
pub(crate) const FRAME_BUFFERS_BYTES_MAX: usize = 32 * MIB;
/// The buffer of a smaller frame is not reused.
pub(crate) const FRAME_REUSED_BYTES_MIN: usize = 256 * KIB;
/// Default size of the writer's queue, including written but unsynced bytes.
pub(crate) const QUEUE_BYTES_MAX_DEFAULT: usize = 256 * MIB;
/// Default size of one memtable, which holds small payloads and the locations of larger payloads.
pub(crate) const WRITE_BUFFER_BYTES_DEFAULT: usize = 16 * MIB;
/// A journal segment takes 1/N of the disk, within the following bounds.
pub(crate) const SEGMENTS_OF_A_DISK: u64 = 4_096;
/// Minimum size of a segment, except on a small disk.
pub(crate) const SEGMENT_BYTES_MIN: u32 = 16 * MIB as u32;
/// Maximum size of a segment.
pub(crate) const SEGMENT_BYTES_MAX: u32 = 1_024 * MIB as u32;
/// A segment's file grows by this many bytes at a time, so that a small store stays small.
pub(crate) const SEGMENT_ALLOCATION_BYTES: u64 = 4 * MIB as u64;
/// Maximum size of a journal record, and thus of one sync, unless a single write is larger.
pub(crate) const RECORD_BYTES_MAX: usize = 32 * MIB;
/// Bytes after an empty record header that a startup searches for a valid record.
pub(crate) const RECORD_SEARCH_BYTES: usize = RECORD_BYTES_MAX + WRITE_BATCH_BYTES_MAX;
/// The search for a valid record skips records with more bytes of contents and changes than this.
pub(crate) const SEARCHED_FRAME_BYTES_MAX: usize = 2 * WRITE_BATCH_BYTES_MAX;
/// Maximum size of a table that a compaction of RocksDB writes.
pub(crate) const TABLE_BYTES_MAX: u64 = 64 * MIB as u64;
/// Maximum default size of the reserve.
pub(crate) const RESERVE_BYTES_MAX: u64 = 1_024 * MIB as u64;
/// Upper bound on the part of the reserve that small entries from other brokers must leave free.
pub(crate) const CONTROL_FLOOR_BYTES_MAX: u64 = 24 * MIB as u64;
/// Maximum size of the ballast file.
pub(crate) const BALLAST_BYTES_MAX: u64 = 64 * MIB as u64;
/// Bytes that an entry takes in the journal, and again in the index, beside its payload.
pub(crate) const ENTRY_DISK_OVERHEAD_BYTES: u64 = 96;
/// Smaller payloads are stored in the database, which reads many of them at once.
pub(crate) const PLACED_BYTES_MIN: usize = 512;
/// Entries and packs of at least this weight are not packed.
pub(crate) const SMALL_PIECE_BYTES_MAX: usize = 64 * KIB;
/// The weight at which a pack is full. With its last piece, a pack still fits into a consumer's
/// default fetch of 1 MiB, so that no pack is read twice.
pub(crate) const PACK_BYTES_MAX: u64 = (MIB - SMALL_PIECE_BYTES_MAX) as u64;
/// The lowest weight at which a pack is full, on a small disk.
pub(crate) const PACK_BYTES_MIN: u64 = 8 * KIB as u64;
/// Upper bound on a packed log's index bytes, per `small_piece_bytes` of its entries.
pub(crate) const PACKED_KEY_BYTES_MAX: u64 = 1 << 10;
/// Maximum bytes of the journal that are not flushed to the database. A startup replays them.
pub(crate) const UNFLUSHED_BYTES_MAX: u64 = 256 * MIB as u64;
/// Bytes that non-urgent garbage collection moves at a time. Producers wait for each move.
pub(crate) const MOVED_BYTES: usize = 512 * KIB;
/// A step of garbage collection punches holes in at most this many bytes of a file.
pub(crate) const PUNCHED_BYTES_MAX: u32 = 2 * MIB as u32;
/// Maximum size of the temporary file that measures whether holes free disk space.
pub(crate) const HOLE_PROBE_BYTES_MAX: u64 = MIB as u64;
/// Payloads with a smaller gap between them are read together.
pub(crate) const READ_GAP_BYTES_MAX: u32 = 4 * KIB as u32;
/// Default size of the block cache, which holds keys, indexes and state.
pub(crate) const BLOCK_CACHE_BYTES_DEFAULT: usize = 16 * MIB;
/// Maximum size of a RocksDB write batch, unless a single write is larger.
pub(crate) const WRITE_BATCH_BYTES_MAX: usize = 4 * MIB;
/// Durable appends are indexed without delay once they total this many bytes.
pub(crate) const INDEX_DELAY_BYTES_MAX: usize = 8 * MIB;
/// Bytes of one direct write to the journal.
pub(crate) const DIRECT_WRITE_BYTES_MAX: usize = MIB;
/// Large records bypass the page cache above this many bytes in 250 ms. Copying them would take
/// about 1% of a CPU.
pub(crate) const CACHED_WRITE_BYTES_MAX: usize = 4 * MIB;
/// The zeros that follow one small record. They take 2 ms on a disk with 125 MB/s.
pub(crate) const ZERO_FILL_BYTES: u64 = 256 * KIB as u64;
/// Larger records would overwrite the zeros too soon to repay them.
pub(crate) const ZERO_FILLED_RECORD_BYTES_MAX: u64 = ZERO_FILL_BYTES / 8;
/// Size of one sequential read from disk.
pub(crate) const READ_AHEAD_BYTES: usize = MIB;
/// Lower bound of the adaptive limit on the bytes that are being read from the device.
pub(crate) const DISK_DEPTH_BYTES_MIN: usize = 256 * KIB;
/// Upper bound of the adaptive limit on device reads.
pub(crate) const DISK_DEPTH_BYTES_MAX: usize = 8 * MIB;
/// Initial value of the adaptive limit on device reads.
pub(crate) const DISK_DEPTH_BYTES_INITIAL: usize = 2 * MIB;
/// A smaller range is never read with direct I/O.
pub(crate) const DIRECT_READ_BYTES_MIN: usize = 64 * KIB;
/// Default size of the reusable buffers for block reads.
pub(crate) const READ_BUFFER_BYTES_DEFAULT: usize = 32 * MIB;
/// Minimum number of bytes that a read counts against the limit on device reads.
pub(crate) const DISK_READ_BYTES_MIN: usize = 64 * KIB;
/// A range up to this size is read without a probe of the page cache. A miss then starts a device
/// read of this size without a read permit.
pub(crate) const UNPROBED_BYTES_MAX: usize = 16 * KIB;
/// Maximum bytes that can be read from the disk without a pause after heavy writes.
pub(crate) const DISK_READ_FREE_BYTES_MAX: usize = 16 * MIB;
/// Maximum number of entries of a log that is cached when its group is opened.
pub(crate) const SMALL_LOG_ENTRIES_MAX: u64 = 32;
/// Maximum payload bytes, including purged ones, of a log that is cached when its group is opened.
pub(crate) const SMALL_LOG_BYTES_MAX: u64 = 4 * KIB as u64;
/// Maximum number of records read to find the blob file of a corrupt payload.
pub(crate) const BLOB_RECORDS_SEARCHED_MAX: usize = 200_000;
/// Maximum number of corrupt entries that wait for their owner to start a repair.
pub(crate) const CORRUPT_ENTRIES_REPORTED_MAX: usize = 256;
/// Run records that total at least this many bytes are written as a separate table.
pub(crate) const RUN_TABLE_BYTES_MIN: usize = 256 * KIB;
/// Bytes of a run table that are synced at a time.
pub(crate) const RUN_TABLE_SYNC_BYTES: usize = 256 * KIB;
/// One scrub step verifies at most this many bytes, plus the rest of the last record.
pub(crate) const SCRUB_STEP_BYTES_MAX: u64 = 4 * MIB as u64;
/// One scrub step reads at most this many payloads from the journal.
pub(crate) const SCRUB_STEP_READS_MAX: usize = 256;
/// Read-ahead of a scrub pass in tables. Reads with a read-ahead do not fill the block cache.
pub(crate) const SCRUB_READ_AHEAD_BYTES: usize = 64 * KIB;
/// Maximum number of its own incarnations that a data directory retains. A restored copy that is
/// older than all of them is not detected.
pub(crate) const INCARNATIONS_MAX: usize = 64;
/// Maximum size of a generation, on disk and in a handshake. A recovery takes about 100 bytes, and
/// 45 bytes for each directory that it names.
pub const GENERATION_BYTES_MAX: usize = MIB;
/// Maximum number of peer data directories that a broker records.
pub(crate) const PEER_DIRECTORIES_MAX: usize = 1_024;

const _: () = assert!(RECORD_BYTES_MAX <= QUEUE_BYTES_MAX_DEFAULT);
const _: () = assert!(WRITE_BATCH_BYTES_MAX <= WRITE_BUFFER_BYTES_DEFAULT);
const _: () = assert!(SMALL_LOG_BYTES_MAX as usize <= READ_AHEAD_BYTES);
