//! Log compaction: keeps the latest record of each key, as Kafka's log cleaner does.
//!
//! Raft log entries are never rewritten. The compacted part of a log is its *prefix*, which is
//! stored in *pieces*, with the original offsets and gaps between them. Reads before the end of the
//! prefix are served from the prefix, and all other reads from the Raft log.
//!
//! 1. When enough of the log is dirty ([`due`]), the leader appends a [`Permit`] ([`leader`]).
//! 2. Each replica then runs a [`pass`] by itself, at a limited rate ([`throttle`]). It maps the
//!    keys after its clean point ([`dirty_keys`]), and filters its pieces and its Raft log through
//!    a [`cleaner`]. It replaces one piece at a time, and keeps those that lose no record
//!    ([`rewriter`]).
//! 3. Once all members have completed a permit, the leader [settles](settlement) it. Its tombstones
//!    and markers expire `delete.retention.ms` later.
//!
//! A replica that needs entries which its leader has purged replaces its whole prefix with a
//! [`copy`] of one other replica's ([`catch_up`]).
//!
//! docs/decisions/0005-replicas-compact-by-themselves.md shows why this is safe. Below feature
//! level 16, the replicas compact in [`rounds`] instead.
//!
//! [`Permit`]: crate::state::compaction::permit::Permit
//! [`throttle`]: crate::replica::compaction::throttle

mod background;
mod backlog;
pub(crate) mod catch_up;
mod cleaner;
mod copy;
mod dirty_keys;
mod driver;
mod due;
mod input;
pub mod kept_records;
mod key_map;
mod leader;
pub(crate) mod mode;
mod pass;
pub(crate) mod peers;
mod rewriter;
mod room;
mod rounds;
mod service;
mod settlement;
pub(crate) mod task;
mod worker;

#[cfg(test)]
mod tests;

pub(crate) use service::serve;
