//! drave's private extensions of Kafka's protocol: tagged fields.
//!
//! This file assigns all numbers. The tags are far above those that Kafka may add, and other
//! clients ignore them. Each submodule encodes one field.

pub mod cleaning_status;
pub mod erasure_status;
pub mod group_pause;
pub mod hidden_topics;
pub mod holds;
pub mod internal_groups;
pub mod machine;
pub mod metadata_state;
pub mod placement_state;
pub mod readers;
pub mod reassignment_options;
pub mod rebalances;
pub mod refusals;
pub mod registry_status;
pub mod replica_progress;
pub mod report;
pub mod share_counts;
pub mod stalled_replicas;
pub mod starting_broker;
pub mod waiting_records;

/// [`starting_broker`], in the Metadata request.
pub const STARTING_BROKER: i32 = 7_287;
/// [`registry_status`], in the DescribeCluster request and response.
pub const REGISTRY_STATUS: i32 = 7_281;
/// [`replica_progress`], in the DescribeCluster response.
pub const REPLICA_PROGRESS: i32 = 7_283;
/// [`metadata_state`], in the DescribeCluster response.
pub const METADATA_STATE: i32 = 7_284;
/// [`refusals`], in the DescribeCluster response.
pub const REFUSALS: i32 = 7_285;
/// [`machine`], in the DescribeCluster response.
pub const MACHINE: i32 = 7_287;
/// [`internal_groups`], in the DescribeCluster response.
pub const INTERNAL_GROUPS: i32 = 7_288;
/// [`report`], in the DescribeCluster request and response. In the response it replaces
/// [`INTERNAL_GROUPS`].
pub const REPORT: i32 = 7_288;
/// [`placement_state`], in the DescribeCluster response.
pub const PLACEMENT_STATE: i32 = 7_289;
/// [`erasure_status`], in the DescribeCluster response.
pub const ERASURE_STATUS: i32 = 7_294;
/// [`stalled_replicas`], in the DescribeCluster response.
pub const STALLED_REPLICAS: i32 = 7_295;
/// [`hidden_topics`], in the DescribeCluster response.
pub const HIDDEN_TOPICS: i32 = 7_296;
/// [`refusals::is_disk_full`], in the DescribeCluster response.
pub const DISK_FULL: i32 = 7_297;
/// A broker's disk faults and stuck tasks in the format of [`refusals`], in the DescribeCluster
/// response.
pub const FAULTS: i32 = 7_299;
/// The clients that have sent an unsupported request version in the last day, in the format of
/// [`refusals`]: one line for the client, and one for its request. In the DescribeCluster response.
pub const REFUSED_CLIENTS: i32 = 7_300;
/// A broker's warnings in the format of [`refusals`], in the DescribeCluster response.
pub const WARNINGS: i32 = 7_301;
/// [`cleaning_status`], in the partitions of the DescribeLogDirs response.
pub const CLEANING_STATUS: i32 = 7_284;
/// [`readers`], in the partitions of the DescribeLogDirs response.
pub const READERS: i32 = 7_285;
/// [`holds`], in the DescribeLogDirs request and response.
pub const HOLDS: i32 = 7_291;
/// The number of records that have expired unread, as a big-endian i64. In the partitions of the
/// DescribeShareGroupOffsets response, unless it is 0.
pub const EXPIRED_RECORDS: i32 = 7_292;
/// [`reassignment_options`], in the AlterPartitionReassignments request.
pub const REASSIGNMENT_OPTIONS: i32 = 7_286;
/// The digests of `drave cluster verify`, in the DescribeLogDirs request and response.
pub const VERIFY: i32 = 7_289;
/// [`waiting_records`], in the partitions of the DescribeShareGroupOffsets response.
pub const WAITING_RECORDS: i32 = 7_291;
/// [`share_counts`], in the partitions of the DescribeShareGroupOffsets response.
pub const SHARE_COUNTS: i32 = 7_293;
/// Why a dead-letter topic is unusable, as text, in the groups of the same response.
pub const DEAD_LETTER_FAULT: i32 = 7_293;
/// Marks a job queue, in the groups of the same response.
pub const JOB_QUEUE: i32 = 7_294;
/// Marks a forward reset in the partitions of the AlterShareGroupOffsets request. A retry then
/// keeps the settled records too, although the start offset has already moved.
pub const FORWARD_RESET: i32 = 7_293;
/// The lag as a big-endian i64, or -1. In the partitions of version 0 of the
/// DescribeShareGroupOffsets response; later versions have a regular field.
pub const SHARE_LAG: i32 = (1 << 20) + 3;
/// [`rebalances`], in the requests that describe groups, and in the groups of their responses.
pub const REBALANCES: i32 = 7_290;
/// [`group_pause`], in the requests that list or describe groups, and in their responses' groups.
pub const GROUP_PAUSE: i32 = 7_291;
