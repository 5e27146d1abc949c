//! Limits of the HTTP listeners that no other crate needs.

/// A page is split into events of this size, because clients limit the length of a line.
pub(crate) const EVENT_BYTES_MAX: usize = 32 << 10;
