//! The broker's fixed limits on bytes and counts, with assertions for those that depend on each
//! other.
//!
//! Limits that an operator can change are settings in `drave-config`. Most timeouts and intervals
//! are defined where they are used.

use drave_protocol::limits::{DECOMPRESSED_BYTES_BASE, WRITE_COPY_BYTES_MAX};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// Selects the second value in a simulation, whose short logs would never reach the first value.
#[macro_export]
macro_rules! scaled {
    ($real:expr, $simulated:expr) => {
        if $crate::limits::IS_SIMULATED {
            $simulated
        } else {
            $real
        }
    };
}
pub use scaled;

/// Whether this build is for the simulation of whole brokers.
pub const IS_SIMULATED: bool = cfg!(feature = "simulation");

/// Maximum size of a request from an unauthenticated client. A Kerberos ticket from Active Directory
/// can have 64 KiB.
pub const LOGIN_REQUEST_BYTES_MAX: usize = 96 * KIB;
/// Maximum total size of the requests of all unauthenticated clients.
pub const LOGIN_BYTES_MAX: usize = 32 * MIB;
/// Maximum number of connections that have not completed the TLS handshake or authentication.
pub const UNAUTHENTICATED_CONNECTIONS_MAX: usize = 2_048;
/// The share of [`UNAUTHENTICATED_CONNECTIONS_MAX`] that one IP address can use.
pub const UNAUTHENTICATED_PER_ADDRESS_MAX: usize = 256;
/// Maximum concurrent TLS handshake computations per CPU core.
pub const HANDSHAKES_PER_CORE_MAX: usize = 2;
/// The read buffer of a TLS connection while data arrives.
pub const TLS_READ_AHEAD_BYTES: usize = 64 * KIB;
/// Slots in the hash table of addresses with failed authentications.
pub const LOGIN_FAILURES_TRACKED: usize = 4_096;
/// Initial capacity of the buffer of a large request; it doubles as bytes arrive.
pub const FRAME_STEP_BYTES: usize = 2 * MIB;
/// Minimum increment in which a request reserves memory from the byte budget. Each increment is as
/// large as the bytes received so far, within the minimum and maximum.
pub const FRAME_CHARGE_BYTES_MIN: usize = 16 * KIB;
/// Maximum increment in which a request reserves memory from the byte budget.
pub const FRAME_CHARGE_BYTES_MAX: usize = 256 * KIB;
/// A request that waits this long for the byte budget may overdraw it, one request at a time.
/// Otherwise partly read requests could deadlock.
pub const BUDGET_WAIT_MS_MAX: u64 = 2_000;
/// Size of reads from a socket between requests.
pub const SCRATCH_BYTES: usize = 4 * KIB;
/// Size of a socket read after an earlier read has filled [`SCRATCH_BYTES`].
pub const SCRATCH_BUSY_BYTES: usize = 16 * KIB;
/// Maximum in-flight Produce requests per connection: dispatched, but not complete.
pub const CONNECTION_REQUESTS_IN_FLIGHT_MAX: usize = 32;
/// Maximum queued requests per connection: read, but not dispatched.
pub const CONNECTION_REQUESTS_QUEUED_MAX: usize = 32;
/// A connection reads no further request while its requests and their queued batches have this size.
pub const CONNECTION_BACKLOG_BYTES_MAX: usize = scaled!(4 * MIB, 256 * KIB);
/// Replaces [`CONNECTION_BACKLOG_BYTES_MAX`] for a Produce request while the budget is crowded.
pub const CONNECTION_BACKLOG_CROWDED_BYTES_MAX: usize = 64 * KIB;
/// A smaller request counts as this many bytes in its connection's backlog.
pub const BACKLOG_REQUEST_BYTES_MIN: usize = KIB;
/// A budget for requests is crowded while 50% of it, or this many bytes, are in use. A longer
/// backlog would add only latency.
pub const REQUESTS_CROWDED_BYTES: usize = 64 * MIB;
/// Maximum bytes by which small requests may exceed an exhausted budget for requests.
pub const SMALL_REQUESTS_RESERVE_BYTES_MAX: usize = 8 * MIB;
/// A Produce request keeps its charge until it is complete if its response needs more memory than
/// this.
pub const UNCHARGED_RESPONSE_BYTES_MAX: usize = 256 * KIB;
/// Maximum unsent response bytes per connection. Above this limit, the connection starts no new
/// requests.
pub const CONNECTION_RESPONSE_BYTES_MAX: usize = 4 * MIB;
/// Maximum chunks per vectored write.
pub const WRITE_CHUNKS_MAX: usize = 64;
/// Batches up to this size never wait for memory behind larger ones.
pub const SMALL_BATCH_BYTES_MAX: usize = 64 * KIB;
/// Maximum record bytes of one Fetch response, as Kafka's `fetch.max.bytes`.
pub const FETCH_BYTES_MAX: usize = 55 * MIB;
/// A client that reads no response bytes for this long is disconnected.
pub const WRITE_STALLED_MS_MAX: u64 = 60_000;
/// Replaces [`WRITE_STALLED_MS_MAX`] while other clients wait for the memory for responses.
pub const WRITE_STALLED_CROWDED_MS_MAX: u64 = 2_000;

// The whole broker, its metadata and consumer groups.

/// Maximum number of connected peer brokers.
pub const PEERS_MAX: usize = 4_096;
/// Maximum number of HTTP connections. Each may hold a whole `/metrics` response in memory.
pub const HTTP_CONNECTIONS_MAX: usize = 64;
/// Maximum number of connections to an API listener: that of the schema registry, or of HTTP
/// produce.
pub const API_CONNECTIONS_MAX: usize = 1_024;
/// Maximum size of the request line and headers on an API listener, which may include a token.
pub const API_HEAD_BYTES_MAX: usize = 64 * KIB;
/// A request or response body up to this size does not count toward [`API_BODIES_BYTES_MAX`].
pub const API_SMALL_BODY_BYTES_MAX: usize = 64 * KIB;
/// Maximum total size of the larger request and response bodies on each API listener.
pub const API_BODIES_BYTES_MAX: usize = 64 * MIB;
/// Maximum size of the body of an HTTP produce request, and of one record of a stream.
pub const REST_REQUEST_BYTES_MAX: usize = 8 * MIB;
/// Maximum number of records in a v3 batch of HTTP produce.
pub const REST_REQUEST_RECORDS_MAX: usize = 10_000;
/// The memory that a record of HTTP produce is charged besides its content, for its place in a
/// queue and for its result.
pub const REST_RECORD_OVERHEAD_BYTES: usize = 256;
/// The least budget for the records of HTTP produce that wait for their leader.
pub const REST_QUEUED_BYTES_MIN: usize = 32 * MIB;
/// Maximum size of a batch that HTTP produce builds from several records.
pub const REST_BATCH_BYTES_MAX: usize = MIB;
/// Maximum bytes of HTTP produce in flight to one leader. Replication shares the connection.
pub const REST_IN_FLIGHT_BYTES_MAX: usize = 16 * MIB;
/// Maximum number of a stream's records that wait for their results.
pub const REST_STREAM_RECORDS_MAX: usize = 256;
/// Maximum bytes of those records. A larger record is written alone.
pub const REST_STREAM_BYTES_MAX: usize = 2 * MIB;
/// Maximum size of a stream's unsent reports, after their compression.
pub const REST_UNSENT_BYTES_MAX: usize = 16 * MIB;
/// Maximum expanded size of a gzip stream. Other bodies have lower limits.
pub const API_EXPANDED_BYTES_MAX: usize = 1024 * MIB;
/// Bytes of one read of the schema registry's topic, unless one batch is larger.
pub const SCHEMAS_READ_BYTES: usize = scaled!(MIB, 2 * KIB);
/// Maximum size of the records in a response or event of HTTP consume. A larger record is sent alone.
pub const REST_PAGE_BYTES_MAX: usize = MIB;
/// Maximum size of a decompressed record of HTTP consume. It must fit an inter-broker message.
pub const REST_READ_RECORD_BYTES_MAX: usize = 56 * MIB;
/// Maximum number of partitions in a new cursor of HTTP consume, which must fit the request head.
pub const REST_READ_PARTITIONS_MAX: usize = 2_000;
/// Maximum size of a request that the console forwards to another broker.
pub const ENVELOPE_BYTES_MAX: usize = MIB;
/// Buffer size of the pipe between the console's client and the inter-broker connections.
pub const ENVELOPE_PIPE_BYTES: usize = 256 * KIB;

/// Maximum size of a remote block, unless one batch is larger. A default fetch reads one block.
pub const REMOTE_BLOCK_BYTES_MAX: usize = scaled!(MIB, 2 * KIB);
/// Maximum size of a remote object, if the memory budget allows it.
pub const REMOTE_OBJECT_BYTES_MAX: usize = scaled!(64 * MIB, 16 * KIB);
/// A remote object with at most this many unused bytes is never repacked.
pub const REMOTE_WASTE_BYTES_MAX: usize = scaled!(4 * KIB, 256);
/// Maximum bytes of remote blocks that are read ahead for one consumer.
pub const REMOTE_READ_AHEAD_BYTES_MAX: usize = 64 * REMOTE_BLOCK_BYTES_MAX;
/// Maximum bytes of adjacent remote blocks read in one request, unless one block is larger.
pub const REMOTE_RUN_BYTES_MAX: usize = 8 * REMOTE_BLOCK_BYTES_MAX;
/// Maximum headroom that an eviction leaves below `local.retention.bytes`.
pub const LOCAL_HEADROOM_BYTES_MAX: i64 = 512 * MIB as i64;
/// Maximum size of a bucket's catalog, both compressed and decompressed.
pub const REMOTE_CATALOG_BYTES_MAX: usize = 1024 * MIB;
/// A smaller catalog is always written in full.
pub const REMOTE_CATALOG_BASE_BYTES_MIN: usize = scaled!(16 * KIB, KIB);
/// Maximum offset gaps that a restore lists per partition. The last gap covers all further gaps.
pub const RESTORE_GAPS_MAX: usize = 32;
/// Maximum size of a bucket's JSON object, a credentials file, or a remote storage request.
pub const REMOTE_TEXT_BYTES_MAX: usize = 64 * KIB;
/// Maximum size of the read buffer of an outgoing HTTP connection.
pub const HTTP_CLIENT_BUFFER_BYTES_MAX: usize = 256 << 10;

/// Maximum number of mirrors in a cluster.
pub const MIRRORS_MAX: usize = 16;
/// Maximum size of a request that creates or changes a mirror, including its certificates.
pub const MIRROR_REQUEST_BYTES_MAX: usize = MIB;
/// Maximum bytes of a mirror's group offsets in the metadata. Further groups are not counted.
pub const MIRROR_POSITIONS_BYTES_MAX: usize = 4 * MIB;
/// Maximum record bytes in one Fetch response from a mirror's source, if the memory budget allows.
pub const MIRROR_FETCH_BYTES_MAX: usize = scaled!(8 * MIB, 16 * KIB);
/// Minimum memory budget for responses from mirror sources, so that the largest batch fits.
pub const MIRROR_RESPONSES_BYTES_MIN: usize = FETCH_BYTES_MAX + 8 * MIB;
/// Maximum number of consecutive offsets that compaction may have removed from a mirror's source.
pub const MIRROR_GAP_MAX: i64 = 1 << 42;
/// Maximum size of a change request to the console. A record in it may be base64-encoded or
/// escaped.
pub const CONSOLE_CHANGE_BYTES_MAX: usize = 4 * MIB;
/// Maximum length of a record filter expression in the console.
pub const CONSOLE_EXPRESSION_BYTES_MAX: usize = KIB;
/// Largest key, value or header on which a filter expression is evaluated.
pub const CONSOLE_EXPRESSION_VALUE_BYTES_MAX: usize = 256 * KIB;
/// Maximum size of a schema's indented text. Indentation can multiply the size of a deeply nested
/// schema.
pub const CONSOLE_SCHEMA_BYTES_MAX: usize = 4 * MIB;
/// Maximum number of schemas that the console caches.
pub const CONSOLE_SCHEMAS_MAX: usize = 1_000;
/// Maximum concurrent record searches. Each holds some fetched batches in memory.
pub const CONSOLE_SEARCHES_MAX: usize = 2;
/// Maximum number of records in one response to the console.
pub const CONSOLE_RECORDS_MAX: usize = 500;
/// Maximum number of candidate records that a search retains to select the newest ones.
pub const CONSOLE_CANDIDATES_MAX: usize = 4_000;
/// Maximum bytes of a key, value or header that are shown in a list of records.
pub const CONSOLE_SHOWN_BYTES_MAX: usize = 2 * KIB;
/// Maximum bytes of a key, value or header that are shown for a single record.
pub const CONSOLE_RECORD_BYTES_MAX: usize = MIB;
/// Maximum number of partitions in one search. The URL of the next request contains a position for
/// each.
pub const CONSOLE_PARTITIONS_MAX: usize = 1_500;
/// Maximum number of lag samples that a broker retains for all its groups. With more than 1,000
/// groups, the charts cover less time.
pub const CONSOLE_LAG_SAMPLES_MAX: usize = 180_000;
/// Maximum number of committed offsets that a broker samples per interval. Beyond this, sampling is
/// less frequent.
pub const CONSOLE_LAG_OFFSETS_MAX: usize = 50_000;
/// Maximum number of groups in a topic's `retention.groups`.
pub const RETENTION_GROUPS_MAX: usize = 32;
/// Maximum length of a group id in `retention.groups`.
pub const RETENTION_GROUP_BYTES_MAX: usize = 255;
/// Maximum number of offsets in one consumer lag request to a partition leader.
pub const LAG_POSITIONS_MAX: usize = 20_000;
/// Maximum number of records that the leader reads from disk per lag request to determine their
/// age.
pub const LAG_DISK_READS_MAX: usize = 100;
/// Maximum length of a topic name, as in Kafka. `apply` checks it, so it must never change.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;
/// Maximum number of partitions in one DescribeTopicPartitions response, as Kafka's
/// `max.request.partition.size.limit`.
pub const DESCRIBE_PARTITIONS_MAX: i32 = 2_000;
/// Maximum number of partitions that one CreateTopics or CreatePartitions request may create.
pub const PARTITIONS_PER_COMMAND_MAX: usize = 10_000;
/// Maximum number of ACLs in a cluster.
pub const ACLS_MAX: usize = 100_000;
/// Maximum number of delegation tokens in a cluster. Every broker keeps them in memory.
pub const TOKENS_MAX: usize = 100_000;
/// Maximum number of delegation tokens per requesting user.
pub const TOKENS_PER_USER_MAX: usize = 1_000;
/// Maximum total length of the owner and renewer principals of a delegation token.
pub const TOKEN_BYTES_MAX: usize = 8 * KIB;
/// Maximum number of roles in a cluster. Every broker keeps them in memory.
pub const ROLES_MAX: usize = 10_000;
/// Maximum number of configs per role, including its members.
pub const ROLE_CONFIGS_MAX: usize = 10_000;
/// Maximum number of recent denials that are tracked to suppress repeated log messages.
pub const DENIALS_REMEMBERED_MAX: usize = 1_000;
/// Maximum length of a client-supplied string in an audit record.
pub const AUDIT_TEXT_BYTES_MAX: usize = 512;
/// Maximum total size of the audit records that are queued for writing.
pub const AUDIT_QUEUED_BYTES_MAX: usize = 4 * MIB;
/// Maximum size of the audit records that are written as one batch.
pub const AUDIT_BATCH_BYTES_MAX: usize = MIB;
/// Maximum number of cached authentications for the console and `/metrics`.
pub const HTTP_LOGINS_REMEMBERED_MAX: usize = 1_000;
/// Bytes of one read for `drave cluster verify`.
pub const VERIFY_READ_BYTES: usize = MIB;
/// Maximum bytes of a replica that one request of `drave cluster verify` scans.
pub const VERIFY_SCAN_BYTES_MAX: usize = 16 * MIB;
/// Maximum number of batches that one request of `drave cluster verify` scans.
pub const VERIFY_SPANS_MAX: usize = 16_384;
/// Maximum number of offset ranges that `drave cluster verify` lists per partition. Further ranges
/// are merged into the last one.
pub const VERIFY_DIFFERENCES_MAX: usize = 100;
/// The scrubber reads at least this fast, unless its rate limit is lower.
pub const SCRUB_BYTES_PER_SECOND_MIN: u64 = MIB as u64;
/// Minimum number of bytes that a step of the scrubber counts as.
pub const SCRUB_STEP_BYTES_MIN: u64 = 64 * KIB as u64;
/// Maximum number of corrupt entries that the scrubber tracks until they are repaired. The next
/// pass finds the untracked entries again.
pub const SCRUB_UNREPAIRED_MAX: usize = 1_000;
/// Maximum size of each file of a broker in `drave doctor --bundle`, and of the in-memory log tail.
pub const REPORT_FILE_BYTES_MAX: usize = MIB;
/// Maximum number of Raft groups that are listed in the bundle.
pub const REPORT_GROUPS_MAX: usize = 2_000;
/// Maximum number of threads that are profiled for the bundle.
pub const PROFILED_THREADS_MAX: usize = 128;
/// Maximum number of functions that are listed in the bundle's profile.
pub const PROFILE_LINES_MAX: usize = 200;
/// Maximum number of topic deletions that the metadata state machine remembers to detect retries.
pub const DELETIONS_REMEMBERED_MAX: usize = 1_000;
/// The metadata group stores a checkpoint after this many bytes of log.
pub const METADATA_CHECKPOINT_BYTES: u64 = scaled!(MIB as u64, 8 * KIB as u64);
/// Maximum number of Raft groups whose membership this broker changes concurrently, such as after a
/// disk replacement.
pub const RECONCILED_GROUPS_MAX: usize = 8;
/// The share of [`RECONCILED_GROUPS_MAX`] for reassignments. One Raft group copies data to a new
/// replica while the other group changes its voters.
pub const REASSIGNED_GROUPS_MAX: usize = 2;
/// Maximum concurrent redundancy checks of Raft groups, run before another broker discards its
/// data.
pub const REDUNDANCY_CHECKS_MAX: usize = 128;
/// A coordinator stores a checkpoint after this many bytes of log.
pub const COORDINATOR_CHECKPOINT_BYTES: u64 = scaled!(4 * MIB as u64, 32 * KIB as u64);
/// Maximum number of recent producers for which a group coordinator fences former transaction
/// coordinators.
pub const FENCED_PRODUCERS_MAX: usize = 10_000;
/// Maximum total size of the protocol metadata of a group's members. The same limit applies
/// separately to their assignments.
pub const GROUP_BYTES_MAX: usize = 4 * MIB;
/// Maximum number of consumer groups with config overrides. Every broker keeps these in memory.
pub const CONFIGURED_GROUPS_MAX: usize = 10_000;
/// Maximum number of users, clients and addresses with quotas or credentials. Every broker keeps
/// them in memory.
pub const CLIENT_ENTITIES_MAX: usize = 10_000;
/// Maximum number of entities whose usage is tracked, per kind of quota. Further clients under a
/// default quota share that quota.
pub const USAGES_MAX: usize = 10_000;
/// Bytes of a client id that are significant for quotas.
pub const CLIENT_ID_BYTES_TRACKED: usize = 256;
/// Maximum number of users whose throttle time `/metrics` reports.
pub const THROTTLED_USERS_MAX: usize = 1_000;
/// Maximum number of distinct regular expressions that the members of a consumer group subscribe
/// to. Each is matched against all topics.
pub const GROUP_PATTERNS_MAX: usize = 100;
/// Maximum number of a coordinator's groups whose patterns are matched at the same time.
pub const COORDINATOR_MATCH_JOBS_MAX: usize = 4;
/// Maximum number of entries in a group's rebalance history.
pub const GROUP_REBALANCES_MAX: usize = 20;
/// Maximum memory of the rebalance histories of a coordinator's groups.
pub const REBALANCE_HISTORY_BYTES_MAX: usize = MIB;
/// A client's id or reason is truncated to this size in the rebalance history and in the log.
pub const REBALANCE_TEXT_BYTES_MAX: usize = 255;
/// Maximum number of tasks in a streams group.
pub const STREAMS_TASKS_MAX: usize = 100_000;
/// Default of `group.coordinator.state.max.bytes` and `transaction.coordinator.state.max.bytes`.
pub const COORDINATOR_BYTES_MAX: usize = 128 * MIB;
/// Maximum number of failed batches that a connection tracks until they are sent again.
pub const FAILED_BATCHES_MAX: usize = 896;
/// Maximum number of schema validation results that a broker caches.
pub const SCHEMA_VERDICTS_MAX: usize = 65_536;
/// Maximum total size of the partition and group names in one transaction.
pub const TRANSACTION_BYTES_MAX: usize = 4 * MIB;
/// Size of a coordinator's transactional ids above which the coordinator deletes the ids that were
/// unused for `transactional.id.expiration.ms`.
pub const TRANSACTIONAL_IDS_BYTES_KEPT: usize = 8 * MIB;
/// Maximum number of transactions that are aborted or completed concurrently after a timeout or a
/// leader change.
pub const TRANSACTION_RECOVERIES_MAX: usize = 64;
/// Maximum size of the metadata of a committed offset, even if `offset.metadata.max.bytes` is
/// higher. Kafka's clients cannot read a longer string.
pub const OFFSET_METADATA_BYTES_MAX: usize = i16::MAX as usize;

/// Polling interval of requests that wait for unsent responses to go below their limit.
pub const RESPONSE_MEMORY_POLL_MS: u64 = 20;
/// Base timeout for receiving a whole request. A larger request gets additional time.
pub const FRAME_READ_MS_MAX: u64 = 60_000;
/// In each window of this length, [`FRAME_PROGRESS_BYTES_MIN`] of a request have to arrive.
pub const FRAME_WINDOW_MS: u64 = 10_000;
/// Bytes of a request that must arrive per [`FRAME_WINDOW_MS`], unless fewer remain.
pub const FRAME_PROGRESS_BYTES_MIN: usize = 64 * KIB;
/// Slowest rate at which a large request may arrive.
pub const FRAME_BYTES_PER_MS_MIN: usize = 256;
/// How long a stopping server waits for requests in flight.
pub const DRAIN_MS_MAX: u64 = 5_000;
/// Pause after a failed `accept`, for example without free file descriptors.
pub const ACCEPT_RETRY_MS: u64 = 100;
/// TCP keepalive: idle time before the first probe.
pub const KEEPALIVE_IDLE_S: u64 = 60;
/// TCP keepalive: interval between probes.
pub const KEEPALIVE_PROBES_S: u64 = 10;
/// Time for an HTTP client to send its request.
pub const HTTP_REQUEST_MS_MAX: u64 = 5_000;
/// Maximum lifetime of an HTTP connection.
pub const HTTP_CONNECTION_MS_MAX: u64 = 30_000;
/// Default of `message.max.bytes`, as in Kafka.
pub(crate) const MESSAGE_BYTES_MAX_DEFAULT: usize = 1_048_588;
/// Maximum decompressed bytes of a batch that the connection's task validates. Larger batches are
/// validated on a blocking thread.
pub const QUICK_CHECK_DECOMPRESSED_BYTES_MAX: u64 = 256 * KIB as u64;
/// Compressed batches above this size are always validated on a blocking thread.
pub const QUICK_CHECK_COMPRESSED_BYTES_MAX: usize = 64 * KIB;
/// Maximum decompressed bytes of one request that the connection's task recompresses. Larger
/// requests are recompressed on a blocking thread.
pub const QUICK_RECOMPRESSION_BYTES_MAX: u64 = 8 * KIB as u64;
/// Default of `producers_per_partition_max`.
pub const PRODUCERS_MAX_DEFAULT: u32 = 65_536;

/// Maximum size of a Raft entry with appended batches, unless one batch alone is larger.
pub const APPEND_ENTRY_BYTES_MAX: usize = scaled!(MIB, 8 * KIB);
/// Queued batches are proposed immediately while a partition has fewer entries than this in flight.
pub const APPENDS_IN_FLIGHT_PROMPT: usize = 2;
/// Replaces [`APPENDS_IN_FLIGHT_PROMPT`] while [`PARTITIONS_BUSY_MIN`] partitions have entries in
/// flight. Those partitions keep the disk and the peers busy, and one larger entry costs less than
/// two.
pub const APPENDS_IN_FLIGHT_PROMPT_BUSY: usize = 1;
/// See [`APPENDS_IN_FLIGHT_PROMPT_BUSY`].
pub const PARTITIONS_BUSY_MIN: usize = 64;
/// Each multiple of this duration in the quorum round-trip time allows one more entry to be
/// proposed immediately.
pub const APPEND_ROUND_TRIP_MS_PER_ENTRY: u64 = 5;
/// Beyond the limit for immediate proposals, queued batches wait until they total this many bytes.
pub const APPEND_ENTRY_BYTES_FULL: usize = scaled!(256 * KIB, 4 * KIB);
/// Maximum in-flight entries per partition.
pub const APPENDS_IN_FLIGHT_MAX: usize = 8;
/// A single batch up to this size is copied out of its request, which the tail cache would
/// otherwise keep in memory.
pub const APPEND_COPIED_BYTES_MAX: usize = 4 * KIB;
/// A smaller batch counts as this many bytes in the budget of all queues, for its bookkeeping.
pub const QUEUED_BATCH_BYTES_MIN: usize = 512;
/// Minimum budget of the append queues, and of the store's queue.
pub const QUEUE_BUDGET_BYTES_MIN: usize = 64 * MIB;
/// Two threads prefetch a larger response, so that the disk works while the broker verifies.
pub const PREFETCH_THREAD_BYTES_MAX: usize = 2 * MIB;
/// Maximum concurrent prefetch threads per broker.
pub const PREFETCH_THREADS_MAX: usize = 32;
/// Maximum number of prefetched reads per broker.
pub const PREFETCHED_READS_MAX: usize = 1_024;
/// Batches up to this size are copied into one chunk of a Fetch response.
pub const FETCH_COPIED_BYTES_MAX: usize = KIB;
/// The lowest default of `max.incremental.fetch.session.cache.slots`, which is Kafka's default.
pub const FETCH_SESSIONS_MIN: usize = 1_000;
/// The lowest limit on the partitions of all fetch sessions.
pub const FETCH_SESSION_PARTITIONS_MIN: usize = 1_000_000;
/// Maximum share groups per partition. Part of the format, because all replicas must agree on it.
pub const PARTITION_SHARE_GROUPS_MAX: usize = 1_000;
/// Maximum number of share group requests whose updates are combined into one log entry.
pub const SHARE_ENTRY_UPDATES_MAX: usize = 256;
/// Maximum length of a share group id or member id at a partition, which stores the group id.
pub const SHARE_ID_LENGTH_MAX: usize = KIB;
/// Maximum record bytes of one partition in a ShareFetch response, unless one batch alone is
/// larger.
pub const SHARE_READ_BYTES_MAX: usize = MIB;
/// Smallest read of one partition for a ShareFetch response.
pub const SHARE_READ_BYTES_MIN: usize = scaled!(4 * KIB, 256);
/// A share-partition stops reading ahead while more records than this wait.
pub const SHARE_WAITING_MAX: usize = scaled!(10_000, 40);
/// Maximum number of records that a share-partition reads ahead in one step.
pub const SHARE_PAGE_RECORDS_MAX: usize = scaled!(1_000, 8);
/// The size of such a read, unless one batch alone is larger.
pub const SHARE_PAGE_READ_BYTES: usize = scaled!(64 * KIB, 512);
/// Maximum number of such reads before a ShareFetch checks its other partitions and its deadline.
pub const SHARE_PAGE_READS_MAX: usize = scaled!(32, 4);
/// The memory that is charged for each record that a share-partition has read ahead.
pub const SHARE_BACKLOG_RECORD_BYTES: usize = 256;
/// The number of records that a share-partition may read ahead even if the budget is exhausted.
pub const SHARE_BACKLOG_RECORDS_MIN: usize = 16;
/// Maximum number of members among which a share-partition divides its keys.
pub const SHARE_MEMBERS_TRACKED_MAX: usize = 256;
/// Maximum number of dead letters that are written as one batch.
pub const DEAD_LETTERS_AT_ONCE_MAX: usize = 500;
/// Maximum size of a batch of dead letters, unless its first record alone is larger.
pub const DEAD_LETTERS_BYTES_MAX: usize = MIB;
/// Maximum concurrent dead-letter writers. Each serves one share group and one source partition.
pub const DEAD_LETTER_WRITERS_MAX: usize = 16;
/// Maximum total number of partitions in all share sessions.
pub const SHARE_SESSION_PARTITIONS_MAX: usize = 1_000_000;
/// Maximum number of threads that read from the store. Their memory and disk I/O are limited
/// separately.
pub const STORE_READS_MAX: usize = 128;
/// Maximum number of logs that are compacted concurrently.
pub const CLEANERS_MAX: usize = 8;
/// Maximum number of replicas that are opened at the same time. The same limit applies separately
/// to closing.
pub const REPLICAS_CHANGING_MAX: usize = 16;
/// Batches retained per idempotent producer; clients have at most as many in flight.
pub const PRODUCER_BATCHES_MAX: usize = 5;
/// Maximum number of fetching clients per partition whose last fetch time the leader tracks.
pub const PARTITION_READERS_MAX: usize = 16;
/// Maximum bytes of client ids and addresses that a follower reports to a leader in one response.
pub const REPORTED_READERS_BYTES_MAX: usize = 4 << 20;
/// Maximum open transactions per partition. Part of the format: all replicas must agree on it.
pub const OPEN_TRANSACTIONS_MAX: usize = 16_384;
/// Maximum length of a pattern for transactional ids.
pub(crate) const PATTERN_LENGTH_MAX: usize = 4 * KIB;
/// Maximum memory of a compiled pattern.
pub(crate) const PATTERN_BYTES_MAX: usize = MIB;
/// Maximum number of confirmed transactions that a partition's leader tracks until they appear in
/// its log.
pub const CONFIRMED_TRANSACTIONS_MAX: usize = 1_024;
/// Maximum number of aborted transactions that a partition keeps in memory. It keeps the newest.
pub const ABORTED_IN_MEMORY_MAX: usize = scaled!(512, 2);
/// Lower bound on a partition's limit of idempotent producers, whatever the broker's total is.
pub const PARTITION_PRODUCERS_MIN: u32 = 16;
/// Maximum leader epochs retained per partition. Part of the format, because all replicas must
/// agree on it.
pub const LEADER_EPOCHS_MAX: usize = 4_096;
/// Maximum number of entry positions that a partition keeps in memory. It keeps the newest.
pub const INDEX_POSITIONS_MAX: usize = scaled!(64, 4);
/// Maximum number of sparse index entries that a partition keeps in memory. It keeps the newest.
pub const INDEX_POINTS_MAX: usize = scaled!(1_024, 2);
/// Per partition, the number of newest entries whose dead batches are tracked in memory.
pub const INDEX_DEAD_MAX: usize = scaled!(4_096, 2);
/// Maximum number of a batch's keys that are buffered before all its records are known to be
/// readable. A batch with more keys is read twice.
pub const CLEANED_BATCH_KEYS_MAX: usize = 16 * KIB;
/// Smallest read of a partition's log from the store.
pub const LOG_READ_BYTES_MIN: usize = scaled!(64 * KIB, KIB);
/// Maximum bytes of expired records that a retention check scans per partition. The next check
/// resumes the scan.
pub const EXPIRY_SCAN_BYTES_MAX: usize = scaled!(32 * MIB, 4 * KIB);
/// Deleted records that are not purged yet may occupy the disk's size divided by this number.
pub const SLACK_DISK_SHARE: u64 = scaled!(50, u64::MAX);
/// Minimum bytes of deleted records in a replica that justify rebuilding a checkpoint to purge
/// them.
pub const SLACK_BYTES_MIN: u64 = scaled!(4 * KIB as u64, 1_500);
/// Bytes of compacted entries that a replica with a small prefix keeps in its Raft log.
pub const COMPACTED_SLACK_BYTES_MAX: u64 = scaled!(MIB as u64, 3_000);
/// Maximum bytes of deleted records that one round replays to rebuild checkpoints before it purges.
pub const SLACK_REPLAY_BYTES_MAX: u64 = 256 * MIB as u64;
/// Uncompacted bytes that suffice for another compaction round, even if `segment.bytes` is larger.
pub const DIRTY_BYTES_ENOUGH: u64 = 16 * MIB as u64;
/// Size of one read of a compaction round.
pub const CLEANER_READ_BYTES: usize = scaled!(MIB, 2 * KIB);
/// Bytes that a compaction round reads and writes between checks of its rate limit.
pub const CLEANER_STEP_BYTES: usize = 128 * KIB;
/// Offsets for which a compaction round holds the aborted transactions in memory.
pub const CLEANER_ABORTED_OFFSETS: i64 = scaled!(64 * KIB as i64, 8);
/// Bytes of a compacted log that are written at once, as one file of the store.
pub const PREFIX_WRITE_BYTES: usize = scaled!(8 * MIB, KIB);
/// Maximum number of compacted logs that are copied from other replicas concurrently.
pub const PREFIX_COPIES_MAX: usize = 4;
/// Bytes of a compacted log that a replica fetches from another replica in one request.
pub const PREFIX_COPY_BYTES: usize = scaled!(256 * KIB, 512);
/// Initial distance in bytes between the sparse index entries of a compacted log.
pub const PREFIX_POINT_BYTES: u64 = scaled!(16 * KIB as u64, 256);
/// Maximum number of sparse index entries of a compacted log. At the limit, every second entry is
/// dropped.
pub const PREFIX_POINTS_MAX: usize = scaled!(4_096, 4);
/// Maximum number of keys of a partition's index that are read or deleted at once.
pub const INDEX_KEYS_SCANNED_MAX: usize = scaled!(4_096, 3);

/// Largest line, JSON record or whole file that `drave produce` reads.
pub const INPUT_RECORD_BYTES_MAX: usize = 64 << 20;

const _: () = assert!(LOGIN_REQUEST_BYTES_MAX < LOGIN_BYTES_MAX);
const _: () = assert!(TOKENS_PER_USER_MAX < TOKENS_MAX);
const _: () = assert!(UNAUTHENTICATED_PER_ADDRESS_MAX < UNAUTHENTICATED_CONNECTIONS_MAX);
const _: () = assert!(GROUP_BYTES_MAX < COORDINATOR_BYTES_MAX);
const _: () = assert!(AUDIT_BATCH_BYTES_MAX <= AUDIT_QUEUED_BYTES_MAX);
const _: () = assert!(TRANSACTION_BYTES_MAX < COORDINATOR_BYTES_MAX);
const _: () = assert!(OFFSET_METADATA_BYTES_MAX < GROUP_BYTES_MAX);
const _: () = assert!(QUICK_CHECK_DECOMPRESSED_BYTES_MAX < DECOMPRESSED_BYTES_BASE);
const _: () = assert!(QUICK_RECOMPRESSION_BYTES_MAX <= QUICK_CHECK_DECOMPRESSED_BYTES_MAX);
const _: () = assert!(MESSAGE_BYTES_MAX_DEFAULT <= FETCH_BYTES_MAX);
const _: () = assert!(MESSAGE_BYTES_MAX_DEFAULT < FRAME_STEP_BYTES);
const _: () = assert!(FETCH_BYTES_MAX <= i32::MAX as usize);
const _: () =
    assert!(SCRATCH_BYTES <= SCRATCH_BUSY_BYTES && SCRATCH_BUSY_BYTES <= FRAME_STEP_BYTES);
const _: () = assert!(FRAME_CHARGE_BYTES_MIN <= FRAME_CHARGE_BYTES_MAX);
const _: () = assert!(FRAME_CHARGE_BYTES_MAX <= FRAME_STEP_BYTES);
const _: () = assert!(SCRATCH_BUSY_BYTES <= FRAME_CHARGE_BYTES_MIN);
const _: () = assert!(WRITE_STALLED_CROWDED_MS_MAX <= WRITE_STALLED_MS_MAX);
const _: () = assert!(HTTP_REQUEST_MS_MAX < HTTP_CONNECTION_MS_MAX);
const _: () = assert!(FRAME_WINDOW_MS <= FRAME_READ_MS_MAX);
const _: () = assert!(WRITE_COPY_BYTES_MAX < SCRATCH_BYTES);
const _: () = assert!(APPENDS_IN_FLIGHT_PROMPT_BUSY >= 1);
const _: () = assert!(APPENDS_IN_FLIGHT_PROMPT_BUSY <= APPENDS_IN_FLIGHT_PROMPT);
const _: () = assert!(APPENDS_IN_FLIGHT_PROMPT <= APPENDS_IN_FLIGHT_MAX);
const _: () = assert!(APPEND_ENTRY_BYTES_FULL <= APPEND_ENTRY_BYTES_MAX);
const _: () = assert!(APPEND_ENTRY_BYTES_MAX < CONNECTION_BACKLOG_BYTES_MAX);
// `max.message.bytes` acts up to FETCH_BYTES_MAX: the largest batch fits the queue.
const _: () = assert!(FETCH_BYTES_MAX <= QUEUE_BUDGET_BYTES_MIN);
const _: () = assert!(PARTITION_PRODUCERS_MIN <= PRODUCERS_MAX_DEFAULT);
