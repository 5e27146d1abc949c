//! Limits on the memory and time that decoding a request takes.

const MIB: u64 = 1 << 20;

/// Maximum number of array elements and tagged fields in a request. Decoding allocates a bounded
/// number of bytes for each, so this bounds the memory of a decoded request.
pub const REQUEST_ELEMENTS_MAX: usize = 1 << 19;
/// Byte strings up to this size are copied into a response's buffer. Larger ones become chunks.
pub const WRITE_COPY_BYTES_MAX: usize = 128;
/// The base of the decompression limit, which every compressed batch gets.
pub const DECOMPRESSED_BYTES_BASE: u64 = 16 * MIB;
/// The decompression limit grows by this many bytes per compressed byte.
pub const DECOMPRESSION_RATIO_MAX: u64 = 256;
/// The least decompression limit for a stored batch. No topic accepts a larger uncompressed batch.
pub const STORED_DECOMPRESSED_BYTES_MIN: u64 = 55 * MIB;
/// The upper bound of the decompression limit.
pub const DECOMPRESSED_BYTES_MAX: u64 = 1024 * MIB;
/// Maximum decompressed size of a message in format v0 or v1, which is converted in memory.
pub(crate) const LEGACY_DECOMPRESSED_BYTES_MAX: u64 = 32 * MIB;
/// The base-2 logarithm of the zstd window for recompression. With a larger window, the highest
/// levels use up to 700 MB, and decoders need not support it (RFC 8878).
pub const ZSTD_WINDOW_LOG_MAX: u32 = 23;
/// Maximum number of invalid records per batch that an error response lists.
pub const RECORD_ERRORS_MAX: usize = 100;
/// Maximum number of distinct schema ids in a batch, on a topic that validates them.
pub const BATCH_SCHEMAS_MAX: usize = 1_000;
/// Maximum size of one read in the search for a group's oldest unread record, unless the first
/// batch is larger.
pub(crate) const LAG_READ_BYTES_MAX: usize = 256 << 10;
/// A page of decompressed records ends at this size, and holds no larger record.
pub(crate) const RECORD_PAGE_BYTES_MAX: usize = 1 << 20;

const _: () = assert!(DECOMPRESSED_BYTES_BASE < DECOMPRESSED_BYTES_MAX);
