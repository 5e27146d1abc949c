//! Storage for many replicated logs on one node.
//!
//! This crate deals with groups, indexes and bytes, and is independent of Raft and Kafka. It is the
//! only user of RocksDB. [`LogStore`] and [`Log`] are its interface. [`engine`] implements them on
//! disk, and [`memory`] implements them for the simulation.

mod background;
pub mod directory;
pub mod durations;
pub mod engine;
mod legacy;
pub mod log;
pub mod memory;
pub mod planted_bugs;
mod space;

mod block;
mod erasure;
mod error;
mod fatal;
mod files;
mod frame_buffers;
#[cfg(test)]
mod fuzz_tests;
mod group_id;
mod group_state;
mod index;
mod journal;
mod limits;
mod pack;
mod pinned;
mod scrub;
#[cfg(test)]
mod simulation;
mod slabs;
mod store;

pub use block::{Block, BlockEntry};
pub use directory::incarnations::Incarnations;
pub use directory::unusable_directory::UnusableDirectory;
pub use directory::{DataDirectory, generation, incarnations, steps, unusable_directory};
pub use drave_primitives::{FailureTracker, RateLimiter, Unpoisoned, abort};
pub use durations::{DurationCounts, DurationHistogram};
pub use engine::{Engine, EngineOptions};
pub use erasure::{Erasures, Unerased};
pub use error::StorageError;
pub use files::replace_file;
pub use frame_buffers::{FRAME_BUFFERS, FrameBuffer, FrameBuffers};
pub use group_id::GroupId;
pub use journal::disk_reads::read_without_pauses;
pub use limits::GENERATION_BYTES_MAX;
pub use log::{
    Checkpoint, Completion, Entry, GroupState, Log, RunRecord, SharedLog, TermStart, WouldBlock,
    Write,
};
pub use memory::MemoryDisk;
pub use pinned::{DirectoryReplaced, PinnedDirectory, with_configured_paths};
pub use scrub::cursor::{ScrubCursor, ScrubStep};
pub use space::disk_space::DiskSpace;
pub use space::ledger::{Ledger, Priority, Reservation};
pub use store::{LogStore, SharedStore, StoreActivity};
