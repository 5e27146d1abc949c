//! Compaction: of all records with the same key, the log keeps the newest, as Kafka's log cleaner does.
//!
//! A partition is cleaned in rounds. All replicas run the same rounds, each over its own bytes, and must end with the
//! same records: what stays follows from the log and the [`round::Round`] alone. A round reads the part of the log that
//! is cleaned for the first time and notes the newest offset of each key ([`key_map`]). Then it reads everything from
//! the start, and a [`cleaner::Cleaner`] decides batch by batch what is left.
//!
//! Entries of the Raft log are never rewritten. What is left of the oldest part of the log is a *prefix*, in a run of the store,
//! with its final offsets and holes between them. Readers get the records before its end from there, and all others from the
//! Raft log.
//!
//! 1. The leader [`order`]s a round by a command in the log, when there is enough that is new ([`dirt`]). The state machine stores
//!    the round's input: where it ends, the time, the log start offset, and which batches have the last sequence numbers of
//!    producers.
//! 2. Every replica [`run`]s the round in the background at a bounded [`pace`], and writes the next prefix beside the one that is
//!    read.
//! 3. The leader asks the voters for the digest of what is left, and confirms the round in the log when a majority has the same.
//!    A replica then replaces its prefix, and purges the entries behind it. One that differs copies that of another ([`peers`]).
//!
//! Rounds are never mixed: a value from an older round would come back to life after a newer one has dropped its tombstone. So a
//! replica that is too far behind copies a whole prefix from its leader before it starts from the leader's checkpoint, and gives up
//! nothing of what it has until then, unless the copy needs that space ([`super::obsolete`]).
//!
//! A round or a copy reserves its disk [`space`] first, and is postponed without it. An open round
//! blocks purging, so the leader orders only rounds that fit on its own disk and on a majority.

mod background;
pub(crate) mod cleaner;
pub(crate) mod copies;
mod copy_check;
mod digest;
pub(crate) mod dirt;
pub(crate) mod key_map;
mod order;
pub(crate) mod pace;
pub(crate) mod peers;
mod postpone;
pub(crate) mod progress;
pub(crate) mod round;
pub(crate) mod rounds;
pub(crate) mod run;
pub(crate) mod space;
mod step;
pub(crate) mod task;

#[cfg(test)]
mod copy_tests;
#[cfg(test)]
mod run_tests;
#[cfg(test)]
mod space_tests;
#[cfg(test)]
mod tests;
