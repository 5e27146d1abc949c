//! The fixed limits of partitions: appends, reads, share groups, retention and compaction.

use drave_base::limits::{KIB, MIB, scaled};
use drave_config::limits::{FETCH_BYTES_MAX, PRODUCERS_MAX_DEFAULT};
use drave_protocol::limits::{DECOMPRESSED_BYTES_BASE, STORED_DECOMPRESSED_BYTES_MIN};

/// Batches up to this size never wait for memory behind larger ones.
pub const SMALL_BATCH_BYTES_MAX: usize = 64 * KIB;

/// Maximum decompressed bytes of a batch that the connection's task validates. Larger batches are
/// validated on a blocking thread.
pub(crate) const QUICK_CHECK_DECOMPRESSED_BYTES_MAX: u64 = 256 * KIB as u64;
/// Compressed batches above this size are always validated on a blocking thread.
pub(crate) const QUICK_CHECK_COMPRESSED_BYTES_MAX: usize = 64 * KIB;
/// Maximum decompressed bytes of one request that the connection's task recompresses. Larger
/// requests are recompressed on a blocking thread.
pub const QUICK_RECOMPRESSION_BYTES_MAX: u64 = 8 * KIB as u64;

/// Maximum size of a Raft entry with appended batches, unless one batch alone is larger.
pub const APPEND_ENTRY_BYTES_MAX: usize = scaled!(MIB, 8 * KIB);
/// Queued batches are proposed immediately while a partition has fewer entries than this in flight.
pub const APPENDS_IN_FLIGHT_PROMPT: usize = 2;
/// Replaces [`APPENDS_IN_FLIGHT_PROMPT`] while [`PARTITIONS_BUSY_MIN`] partitions have entries in
/// flight. Those partitions keep the disk and the peers busy, and one larger entry costs less than
/// two.
pub(crate) const APPENDS_IN_FLIGHT_PROMPT_BUSY: usize = 1;
/// See [`APPENDS_IN_FLIGHT_PROMPT_BUSY`].
pub(crate) const PARTITIONS_BUSY_MIN: usize = 64;
/// Each multiple of this duration in the quorum round-trip time allows one more entry to be
/// proposed immediately.
pub(crate) const APPEND_ROUND_TRIP_MS_PER_ENTRY: u64 = 5;
/// Beyond the limit for immediate proposals, queued batches wait until they total this many bytes.
pub(crate) const APPEND_ENTRY_BYTES_FULL: usize = scaled!(256 * KIB, 4 * KIB);
/// Maximum in-flight entries per partition.
pub(crate) const APPENDS_IN_FLIGHT_MAX: usize = 8;
/// A single batch up to this size is copied out of its request, which the tail cache would
/// otherwise keep in memory.
pub(crate) const APPEND_COPIED_BYTES_MAX: usize = 4 * KIB;
/// A smaller batch counts as this many bytes in the budget of all queues, for its bookkeeping.
pub(crate) const QUEUED_BATCH_BYTES_MIN: usize = 512;
/// Two threads prefetch a larger response, so that the disk works while the broker verifies.
pub(crate) const PREFETCH_THREAD_BYTES_MAX: usize = 2 * MIB;
/// Maximum concurrent prefetch threads per broker.
pub(crate) const PREFETCH_THREADS_MAX: usize = 32;
/// Maximum number of prefetched reads per broker.
pub(crate) const PREFETCHED_READS_MAX: usize = 1_024;
/// Batches up to this size are copied into one chunk of a Fetch response.
pub(crate) const FETCH_COPIED_BYTES_MAX: usize = KIB;
/// Maximum share groups per partition. Part of the format, because all replicas must agree on it.
pub const PARTITION_SHARE_GROUPS_MAX: usize = 1_000;
/// Maximum number of share group requests whose updates are combined into one log entry.
pub(crate) const SHARE_ENTRY_UPDATES_MAX: usize = 256;
/// Maximum record bytes of one partition in a ShareFetch response, unless one batch alone is
/// larger.
pub const SHARE_READ_BYTES_MAX: usize = MIB;
/// A share-partition stops reading ahead while more records than this wait.
pub(crate) const SHARE_WAITING_MAX: usize = scaled!(10_000, 40);
/// Maximum number of records that a share-partition reads ahead in one step.
pub(crate) const SHARE_PAGE_RECORDS_MAX: usize = scaled!(1_000, 8);
/// The memory that is charged for each record that a share-partition has read ahead.
pub(crate) const SHARE_BACKLOG_RECORD_BYTES: usize = 256;
/// The number of records that a share-partition may read ahead even if the budget is exhausted.
pub(crate) const SHARE_BACKLOG_RECORDS_MIN: usize = 16;
/// Maximum number of members among which a share-partition divides its keys.
pub(crate) const SHARE_MEMBERS_TRACKED_MAX: usize = 256;
/// Maximum total number of partitions in all share sessions.
pub const SHARE_SESSION_PARTITIONS_MAX: usize = 1_000_000;
/// Maximum number of threads that read from the store. Their memory and disk I/O are limited
/// separately.
pub(crate) const STORE_READS_MAX: usize = 128;
/// Maximum number of logs that are compacted concurrently.
pub(crate) const CLEANERS_MAX: usize = 8;
/// Maximum number of replicas that are opened at the same time. The same limit applies separately
/// to closing.
pub(crate) const REPLICAS_CHANGING_MAX: usize = 16;
/// Batches retained per idempotent producer; clients have at most as many in flight.
pub(crate) const PRODUCER_BATCHES_MAX: usize = 5;
/// Maximum number of fetching clients per partition whose last fetch time the leader tracks.
pub(crate) const PARTITION_READERS_MAX: usize = 16;
/// Maximum bytes of client ids and addresses that a follower reports to a leader in one response.
pub(crate) const REPORTED_READERS_BYTES_MAX: usize = 4 << 20;
/// Maximum open transactions per partition. Part of the format: all replicas must agree on it.
pub const OPEN_TRANSACTIONS_MAX: usize = 16_384;
/// Maximum number of confirmed transactions that a partition's leader tracks until they appear in
/// its log.
pub(crate) const CONFIRMED_TRANSACTIONS_MAX: usize = 1_024;
/// Maximum number of aborted transactions that a partition keeps in memory. It keeps the newest.
pub(crate) const ABORTED_IN_MEMORY_MAX: usize = scaled!(512, 2);
/// Lower bound on a partition's limit of idempotent producers, whatever the broker's total is.
pub(crate) const PARTITION_PRODUCERS_MIN: u32 = 16;
/// Maximum leader epochs retained per partition. Part of the format, because all replicas must
/// agree on it.
pub(crate) const LEADER_EPOCHS_MAX: usize = 4_096;
/// Maximum number of entry positions that a partition keeps in memory. It keeps the newest.
pub(crate) const INDEX_POSITIONS_MAX: usize = scaled!(64, 4);
/// Maximum number of sparse index entries that a partition keeps in memory. It keeps the newest.
pub(crate) const INDEX_POINTS_MAX: usize = scaled!(1_024, 2);
/// Per partition, the number of newest entries whose dead batches are tracked in memory.
pub(crate) const INDEX_DEAD_MAX: usize = scaled!(4_096, 2);
/// Maximum number of a batch's keys that are buffered before all its records are known to be
/// readable. A batch with more keys is read twice.
pub(crate) const CLEANED_BATCH_KEYS_MAX: usize = 16 * KIB;
/// Maximum bytes of expired records that a retention check scans per partition. The next check
/// resumes the scan.
pub(crate) const EXPIRY_SCAN_BYTES_MAX: usize = scaled!(32 * MIB, 4 * KIB);
/// Deleted records that are not purged yet may occupy the disk's size divided by this number.
pub(crate) const SLACK_DISK_SHARE: u64 = scaled!(50, u64::MAX);
/// Minimum bytes of deleted records in a replica that justify rebuilding a checkpoint to purge
/// them.
pub(crate) const SLACK_BYTES_MIN: u64 = scaled!(4 * KIB as u64, 1_500);
/// Bytes of compacted entries that a replica with a small prefix keeps in its Raft log.
pub(crate) const COMPACTED_SLACK_BYTES_MAX: u64 = scaled!(MIB as u64, 3_000);
/// Maximum bytes of deleted records that one round replays to rebuild checkpoints before it purges.
pub(crate) const SLACK_REPLAY_BYTES_MAX: u64 = 256 * MIB as u64;
/// Uncompacted bytes that suffice for another compaction, even if `segment.bytes` is larger.
pub(crate) const DIRTY_BYTES_ENOUGH: u64 = 16 * MIB as u64;
/// On a nearly full disk, a log with this many dirty bytes does not wait for more.
pub(crate) const DIRTY_BYTES_EARLY: u64 = scaled!(MIB as u64, KIB as u64);
/// Size of one read of the cleaner.
pub(crate) const CLEANER_READ_BYTES: usize = scaled!(MIB, 2 * KIB);
/// A shorter scan of the cleaner is not worth a second thread.
pub(crate) const CLEANER_READ_AHEAD_BYTES_MIN: u64 = 8 * MIB as u64;
/// Bytes of the Raft log whose keys the cleaner reads before it checks the log start offset again.
pub(crate) const KEYS_STEP_BYTES: usize = scaled!(256 * MIB, 4 * KIB);
/// Bytes that the cleaner reads and writes between checks of its rate limit.
pub(crate) const CLEANER_STEP_BYTES: usize = 128 * KIB;
/// Offsets for which the cleaner holds the aborted transactions in memory.
pub(crate) const CLEANER_ABORTED_OFFSETS: i64 = scaled!(64 * KIB as i64, 8);
/// The size of a piece of a compacted log is the disk's reserve divided by this number. A piece
/// then fits into the part of the reserve that all other writers leave to the cleaner.
pub(crate) const PIECE_RESERVE_SHARE: u64 = 24;
/// The size of a piece on a tiny disk.
pub(crate) const PIECE_BYTES_MIN: u64 = scaled!(256 * KIB as u64, KIB as u64);
/// The size of a piece on a large disk. The cleaner holds up to two pieces in memory.
pub(crate) const PIECE_BYTES_MAX: u64 = scaled!(16 * MIB as u64, KIB as u64);
/// Maximum number of sections that the cleaner divides a piece into.
pub(crate) const PIECE_SECTIONS_MAX: u64 = scaled!(32, 3);
/// Minimum size of a section, except for the last one of a piece.
pub(crate) const SECTION_BYTES_MIN: u64 = scaled!(16 * KIB as u64, 256);
/// Maximum number of compacted logs that are copied from other replicas concurrently.
pub(crate) const PREFIX_COPIES_MAX: usize = 4;
/// Bytes of a compacted log that a replica fetches from another replica in one request.
pub(crate) const PREFIX_COPY_BYTES: usize = scaled!(256 * KIB, 512);
/// Maximum number of index points in the result of a round. At the limit, every second point is
/// dropped.
pub(crate) const ROUND_POINTS_MAX: usize = scaled!(4_096, 4);
/// Maximum number of keys of a partition's index that are read or deleted at once.
pub(crate) const INDEX_KEYS_SCANNED_MAX: usize = scaled!(4_096, 3);

const _: () = assert!(QUICK_CHECK_DECOMPRESSED_BYTES_MAX < DECOMPRESSED_BYTES_BASE);
const _: () = assert!(FETCH_BYTES_MAX as u64 <= STORED_DECOMPRESSED_BYTES_MIN);
const _: () = assert!(QUICK_RECOMPRESSION_BYTES_MAX <= QUICK_CHECK_DECOMPRESSED_BYTES_MAX);
const _: () = assert!(APPENDS_IN_FLIGHT_PROMPT_BUSY >= 1);
const _: () = assert!(APPENDS_IN_FLIGHT_PROMPT_BUSY <= APPENDS_IN_FLIGHT_PROMPT);
const _: () = assert!(APPENDS_IN_FLIGHT_PROMPT <= APPENDS_IN_FLIGHT_MAX);
const _: () = assert!(APPEND_ENTRY_BYTES_FULL <= APPEND_ENTRY_BYTES_MAX);
const _: () = assert!(PARTITION_PRODUCERS_MIN <= PRODUCERS_MAX_DEFAULT);
