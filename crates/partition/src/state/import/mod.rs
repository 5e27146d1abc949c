//! Imported batches: records of another cluster that keep their offsets.
//!
//! An import begins on an unused log, at any offset. Each imported batch states its offset in its
//! header, and is appended only if that offset is the log end. A repeated or late entry therefore
//! has no effect. Offsets that the source lacks are filled with [gap batches](drave_protocol::gap),
//! so that all readers can still count offsets along the log.
//!
//! Imported batches skip the sequence check, because a compacted source has gaps in its sequence
//! numbers. Their transactions are tracked for `read_committed`. The end of the import aborts open
//! transactions and forgets all producers, because the producer ids of two clusters can collide.

pub(crate) mod apply;
pub mod state;
