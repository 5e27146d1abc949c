//! The registry's limits. The limits of a single schema are in [`drave_schema::limits`], and
//! those that depend on the broker's memory are in [`crate::budget`].

use std::time::Duration;

/// Maximum size of a request's body.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a response that lists subjects or schemas, if the budget allows it.
pub(crate) const LIST_BYTES_MAX: usize = 256 << 20;
/// Maximum size of a subject's name, and of a reference's name.
pub(crate) const NAME_BYTES_MAX: usize = 1024;
/// Maximum size of a schema's metadata and rule set together, and of a config, as JSON.
pub(crate) const CONTRACT_BYTES_MAX: usize = 256 << 10;
/// Maximum bytes of JSON that a task reads or writes before it yields.
pub(crate) const INLINE_BYTES_MAX: usize = 64 << 10;
/// Maximum [effort](drave_schema::limits::briefly) for a record on a thread of the runtime.
pub(crate) const INLINE_EFFORT_MAX: usize = 256 << 10;

/// Maximum number of blocking threads of a parser. The REST API, validation and the conversion of
/// records have one parser each.
pub(crate) const PARSER_THREADS_MAX: usize = 2;
/// Clients read schema ids as signed 32-bit numbers.
pub(crate) const ID_MAX: u32 = i32::MAX as u32;
/// Minimum number of ids that stay unused after registrations may have been lost.
pub(crate) const SKIPPED_IDS: u32 = 100_000;
/// Exclusive upper bound on the extra skipped ids that are derived from the log's `history`.
/// [`ID_MAX`] therefore allows over 200 skips.
pub(crate) const SKIP_SPREAD: u128 = 10_000_000;

/// Timeout of one attempt to catch up with the log.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(8);
/// Time after which a job that converts records lets other jobs use its thread.
pub(crate) const CODEC_JOB_TIME: Duration = Duration::from_millis(50);
/// Thread time after which the conversion of one batch of records fails with a retriable error.
pub(crate) const CODEC_TIME_MAX: Duration = Duration::from_secs(60);
/// Maximum number of failed records in a batch that keep their reason, which can quote the schema.
pub(crate) const CODEC_REASONS_MAX: usize = 100;
/// Timeout of a request, including its retries.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
