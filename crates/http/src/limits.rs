//! The fixed limits of the HTTP listeners.

use drave_base::limits::{KIB, MIB};

/// Maximum size of the request line and headers on an API listener, which may include a token.
pub(crate) const API_HEAD_BYTES_MAX: usize = 64 * KIB;
/// A request or response body up to this size does not count toward [`API_BODIES_BYTES_MAX`].
pub(crate) const API_SMALL_BODY_BYTES_MAX: usize = 64 * KIB;
/// Maximum total size of the larger request and response bodies on each API listener.
pub(crate) const API_BODIES_BYTES_MAX: usize = 64 * MIB;
/// Maximum size of the body of an HTTP produce request, and of one record of a stream.
pub(crate) const REST_REQUEST_BYTES_MAX: usize = 8 * MIB;
/// A stream ends if a record has not ended at this size. Its brackets are probably unbalanced.
pub(crate) const REST_SKIPPED_BYTES_MAX: usize = 64 * MIB;
/// Maximum number of records in a v3 batch of HTTP produce.
pub(crate) const REST_REQUEST_RECORDS_MAX: usize = 10_000;
/// The memory that a record of HTTP produce is charged besides its content, for its place in a
/// queue and for its result.
pub(crate) const REST_RECORD_OVERHEAD_BYTES: usize = 256;
/// Maximum size of a batch that HTTP produce builds from several records.
pub(crate) const REST_BATCH_BYTES_MAX: usize = MIB;
/// Maximum bytes of HTTP produce in flight to one leader. Replication shares the connection.
pub(crate) const REST_IN_FLIGHT_BYTES_MAX: usize = 16 * MIB;
/// Maximum number of a stream's records that wait for their results.
pub(crate) const REST_STREAM_RECORDS_MAX: usize = 256;
/// Maximum bytes of those records. A larger record is written alone.
pub(crate) const REST_STREAM_BYTES_MAX: usize = 2 * MIB;
/// Maximum size of a stream's unsent reports, after their compression.
pub(crate) const REST_UNSENT_BYTES_MAX: usize = 16 * MIB;
/// Maximum expanded size of a gzip stream. Other bodies have lower limits.
pub(crate) const API_EXPANDED_BYTES_MAX: usize = 1024 * MIB;
/// Maximum size of the records in a response or event of HTTP consume. A larger record is sent alone.
pub(crate) const REST_PAGE_BYTES_MAX: usize = MIB;
/// Maximum size of a decompressed record of HTTP consume. It must fit an inter-broker message.
pub(crate) const REST_READ_RECORD_BYTES_MAX: usize = 56 * MIB;
/// Maximum number of partitions in a new cursor of HTTP consume, which must fit the request head.
pub(crate) const REST_READ_PARTITIONS_MAX: usize = 2_000;

/// Maximum number of cached authentications for the console and `/metrics`.
pub(crate) const HTTP_LOGINS_REMEMBERED_MAX: usize = 1_000;

/// Time for an HTTP client to send its request.
pub(crate) const HTTP_REQUEST_MS_MAX: u64 = 5_000;
/// Maximum lifetime of an HTTP connection.
pub(crate) const HTTP_CONNECTION_MS_MAX: u64 = 30_000;
/// A page is split into events of this size, because clients limit the length of a line.
pub(crate) const EVENT_BYTES_MAX: usize = 32 << 10;

const _: () = assert!(HTTP_REQUEST_MS_MAX < HTTP_CONNECTION_MS_MAX);
