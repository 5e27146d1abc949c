//! Log compaction: keeps the latest record of each key, as Kafka's log cleaner does.
//!
//! A partition is compacted in rounds. All replicas run the same rounds on their own data and must
//! retain the same records, so the result depends only on the log and the [`Round`]. A round
//! first reads the dirty part of the log and records the latest offset of each key ([`key_map`]).
//! It then reads the whole log, and a [`cleaner::Cleaner`] filters each batch.
//!
//! Raft log entries are never rewritten. The compacted part of the log is a *prefix*, stored as a
//! run in the store, with the original offsets and gaps between them. Reads before the end of the
//! prefix are served from the prefix, and all other reads from the Raft log.
//!
//! 1. When enough of the log is dirty ([`dirty_stats`]), the leader starts a round with a command
//!    in the log ([`leader`]). The state machine stores the round's input: its end, the time, the
//!    log start offset, and the batches that hold each producer's last sequence number.
//! 2. Every replica [`run`]s the round in the background at a limited rate ([`throttle`]), and
//!    writes the next prefix beside the current one.
//! 3. The leader requests the digest of the result from the voters, and confirms the round in the
//!    log when a majority agrees. Each replica then replaces its prefix and purges the entries that
//!    the prefix covers. A replica whose digest differs copies another's prefix ([`peers`]).
//!
//! The results of different rounds are never mixed: a value from an older round would reappear
//! after a newer round has dropped its tombstone. A replica that is too far behind therefore copies
//! a whole prefix from its leader before it installs the leader's checkpoint. It keeps its own data
//! until then, unless the copy needs that space ([`super::obsolete`]).
//!
//! A replica whose cleaner is two confirmed rounds behind may skip them, and copy another's prefix.
//!
//! A round or a copy reserves its disk [`space`] first, and is postponed without it. An open round
//! keeps its input from being purged, so the leader orders only rounds that fit on its own disk and
//! on a majority.
//!
//! [`Round`]: crate::state::compaction::round::Round
//! [`dirty_stats`]: crate::replica::compaction::dirty_stats
//! [`throttle`]: crate::replica::compaction::throttle
//! [`space`]: crate::replica::compaction::space

mod background;
mod backlog;
pub(crate) mod cleaner;
pub(crate) mod copies;
mod copy_check;
mod digest;
mod driver;
mod early_adoption;
mod handover;
pub(crate) mod key_map;
mod leader;
mod order;
pub(crate) mod peers;
mod postpone;
pub(crate) mod restart;
mod run;
mod step;
pub(crate) mod task;
mod worker;

#[cfg(test)]
mod copy_tests;
#[cfg(test)]
mod restart_tests;
#[cfg(test)]
mod run_tests;
#[cfg(test)]
mod space_tests;
#[cfg(test)]
mod tests;
