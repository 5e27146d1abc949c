//! The replicated state of a partition's records in remote storage. `drave-remote` does the I/O.
//!
//! Only the [`manifest`] maps offsets to objects; a listing of the bucket is never used for that.
//!
//! 1. The leader commits `Prepare` with a random object id. The collector now keeps that object.
//! 2. The leader uploads the object, which can hold the blocks of many partitions, and verifies it.
//! 3. The leader commits `Commit` with the partition's blocks. A new term discards all prepared
//!    uploads, so a commit never refers to an object that the collector may have deleted.
//! 4. `Evict` moves the local log start offset up, at most to the end of the committed blocks.
//!
//! Invariant: the stable chain covers all offsets from the log start offset to the local log start
//! offset. The state machine refuses every command that would break this.

mod apply;
pub mod chain;
pub mod manifest;
