//! The limits that apply only to Avro.

use crate::Error;

/// Maximum nesting depth of a record's data. Each record, array, map and union is one level.
pub(super) const DEPTH_MAX: usize = 64;
/// Maximum size of an encoded record. Defaults can make a record larger than its JSON.
pub(super) const ENCODED_BYTES_MAX: usize = 16 << 20;
/// Maximum total size of the full names in a schema and its references. Each name repeats its
/// namespace.
pub(super) const NAMES_BYTES_MAX: usize = 32 << 20;
/// Maximum number of digits in a decimal, as in PostgreSQL. A wider one is shown as base64.
pub(super) const DECIMAL_DIGITS_MAX: usize = 1_000;

/// Returns the levels that are left inside a value that has `depth` levels left.
pub(super) fn descend(depth: usize) -> Result<usize, Error> {
    let exceeded = || Error::Limit(format!("the data has more than {DEPTH_MAX} levels"));
    depth.checked_sub(1).ok_or_else(exceeded)
}
