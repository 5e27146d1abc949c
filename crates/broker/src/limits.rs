//! The fixed limits of the request handlers and the broker's background tasks.

use drave_auth::limits::AUDIT_QUEUED_BYTES_MAX;
use drave_base::limits::{KIB, MIB, scaled};
use drave_groups::limits::GROUP_BYTES_MAX;
use drave_kafka_server::limits::CONNECTION_BACKLOG_BYTES_MAX;
use drave_partition::limits::APPEND_ENTRY_BYTES_MAX;

/// A Produce request keeps its charge until it is complete if its response needs more memory than
/// this.
pub(crate) const UNCHARGED_RESPONSE_BYTES_MAX: usize = 256 * KIB;

/// Bytes of one read of the schema registry's topic, unless one batch is larger.
pub(crate) const SCHEMAS_READ_BYTES: usize = scaled!(MIB, 2 * KIB);
/// Maximum size of a request that the console forwards to another broker.
pub const ENVELOPE_BYTES_MAX: usize = MIB;
/// Buffer size of the pipe between the console's client and the inter-broker connections.
pub(crate) const ENVELOPE_PIPE_BYTES: usize = 256 * KIB;

/// Maximum number of offsets in one consumer lag request to a partition leader.
pub(crate) const LAG_POSITIONS_MAX: usize = 20_000;
/// Maximum number of records that the leader reads from disk per lag request to determine their
/// age.
pub(crate) const LAG_DISK_READS_MAX: usize = 100;
/// Maximum number of partitions in one DescribeTopicPartitions response, as Kafka's
/// `max.request.partition.size.limit`.
pub(crate) const DESCRIBE_PARTITIONS_MAX: i32 = 2_000;
/// Maximum number of delegation tokens in a cluster. Every broker keeps them in memory.
pub(crate) const TOKENS_MAX: usize = 100_000;
/// Maximum number of delegation tokens per requesting user.
pub(crate) const TOKENS_PER_USER_MAX: usize = 1_000;
/// Maximum total length of the owner and renewer principals of a delegation token.
pub(crate) const TOKEN_BYTES_MAX: usize = 8 * KIB;
/// Maximum number of roles in a cluster. Every broker keeps them in memory.
pub(crate) const ROLES_MAX: usize = 10_000;
/// Maximum number of configs per role, including its members.
pub(crate) const ROLE_CONFIGS_MAX: usize = 10_000;
/// Maximum size of the audit records that are written as one batch.
pub(crate) const AUDIT_BATCH_BYTES_MAX: usize = MIB;
/// Bytes of one read for `drave cluster verify`.
pub(crate) const VERIFY_READ_BYTES: usize = MIB;
/// Maximum bytes of a replica that one request of `drave cluster verify` scans.
pub(crate) const VERIFY_SCAN_BYTES_MAX: usize = 16 * MIB;
/// Maximum number of batches that one request of `drave cluster verify` scans.
pub(crate) const VERIFY_SPANS_MAX: usize = 16_384;
/// The scrubber reads at least this fast, unless its rate limit is lower.
pub(crate) const SCRUB_BYTES_PER_SECOND_MIN: u64 = MIB as u64;
/// Minimum number of bytes that a step of the scrubber counts as.
pub(crate) const SCRUB_STEP_BYTES_MIN: u64 = 64 * KIB as u64;
/// Maximum number of corrupt entries that the scrubber tracks until they are repaired. The next
/// pass finds the untracked entries again.
pub(crate) const SCRUB_UNREPAIRED_MAX: usize = 1_000;
/// Maximum number of Raft groups that are listed in the bundle.
pub(crate) const REPORT_GROUPS_MAX: usize = 2_000;
/// Maximum number of threads that are profiled for the bundle.
pub(crate) const PROFILED_THREADS_MAX: usize = 128;
/// Maximum number of functions that are listed in the bundle's profile.
pub(crate) const PROFILE_LINES_MAX: usize = 200;
/// Maximum number of schema validation results that a broker caches.
pub(crate) const SCHEMA_VERDICTS_MAX: usize = 65_536;
/// Size of a coordinator's transactional ids above which the coordinator deletes the ids that were
/// unused for `transactional.id.expiration.ms`.
pub(crate) const TRANSACTIONAL_IDS_BYTES_KEPT: usize = 8 * MIB;
/// Maximum number of transactions that are aborted or completed concurrently after a timeout or a
/// leader change.
pub(crate) const TRANSACTION_RECOVERIES_MAX: usize = 64;
/// Maximum size of the metadata of a committed offset, even if `offset.metadata.max.bytes` is
/// higher. Kafka's clients cannot read a longer string.
pub(crate) const OFFSET_METADATA_BYTES_MAX: usize = i16::MAX as usize;

/// Maximum length of a share group id or member id at a partition, which stores the group id.
pub(crate) const SHARE_ID_LENGTH_MAX: usize = KIB;
/// Smallest read of one partition for a ShareFetch response.
pub(crate) const SHARE_READ_BYTES_MIN: usize = scaled!(4 * KIB, 256);
/// The size of such a read, unless one batch alone is larger.
pub(crate) const SHARE_PAGE_READ_BYTES: usize = scaled!(64 * KIB, 512);
/// Maximum number of such reads before a ShareFetch checks its other partitions and its deadline.
pub(crate) const SHARE_PAGE_READS_MAX: usize = scaled!(32, 4);
/// Maximum number of dead letters that are written as one batch.
pub(crate) const DEAD_LETTERS_AT_ONCE_MAX: usize = 500;
/// Maximum size of a batch of dead letters, unless its first record alone is larger.
pub(crate) const DEAD_LETTERS_BYTES_MAX: usize = MIB;
/// Maximum concurrent dead-letter writers. Each serves one share group and one source partition.
pub(crate) const DEAD_LETTER_WRITERS_MAX: usize = 16;

const _: () = assert!(TOKENS_PER_USER_MAX < TOKENS_MAX);
const _: () = assert!(AUDIT_BATCH_BYTES_MAX <= AUDIT_QUEUED_BYTES_MAX);
const _: () = assert!(OFFSET_METADATA_BYTES_MAX < GROUP_BYTES_MAX);
const _: () = assert!(APPEND_ENTRY_BYTES_MAX < CONNECTION_BACKLOG_BYTES_MAX);
