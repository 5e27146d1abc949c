//! The limits on the size of queries.

/// The maximum size of an encoded query. The largest query creates a mirror with its certificates.
pub const QUERY_BYTES_MAX: usize = 1 << 20;
/// A larger query needs Describe on the cluster. The queries that don't need it name one group.
pub const UNPRIVILEGED_QUERY_BYTES_MAX: usize = 64 << 10;
