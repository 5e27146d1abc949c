//! Storage for many replicated logs on one node.
//!
//! This crate deals with groups, indexes and bytes, and is independent of Raft and Kafka. It is the
//! only user of RocksDB. [`LogStore`] and [`Log`] are its interface. [`engine`] implements them on
//! disk, and [`memory`] implements them for the simulation.

pub mod directory;
pub mod durations;
pub mod engine;
pub mod incarnations;
pub mod log;
pub mod memory;
pub mod planted_bugs;
pub mod unusable_directory;

mod blob_files;
mod blob_garbage;
mod change;
mod collector;
mod committer;
mod damage;
mod disk_space;
mod error;
mod evictor;
mod fatal;
mod files;
#[cfg(test)]
mod fuzz_tests;
mod group_id;
mod group_log;
mod group_state;
mod housekeeper;
mod identity;
mod idle;
mod index;
mod journal;
mod keys;
mod layout;
mod ledger;
mod limits;
mod log_ends;
mod manifest;
mod opening;
mod options;
mod poison;
mod reader;
mod reclaim;
mod recovery;
mod recycled_logs;
mod run_reader;
mod run_table;
mod scrub;
mod shared;
#[cfg(test)]
mod simulation;
mod sizes;
mod space;
mod store;
mod tail_cache;
mod upkeep;
mod watermark;
mod writer;

pub use directory::DataDirectory;
pub use disk_space::DiskSpace;
pub use durations::{DurationCounts, DurationHistogram};
pub use engine::{Engine, EngineOptions};
pub use error::StorageError;
pub use fatal::abort;
pub use group_id::GroupId;
pub use incarnations::Incarnations;
pub use ledger::{Ledger, Priority, Reservation};
pub use log::{
    Checkpoint, Completion, Entry, GroupState, Log, RunRecord, SharedLog, TermStart, WouldBlock,
    Write,
};
pub use memory::MemoryDisk;
pub use poison::Unpoisoned;
pub use scrub::cursor::{ScrubCursor, ScrubStep};
pub use store::{LogStore, SharedStore, StoreActivity};
pub use unusable_directory::UnusableDirectory;
