//! The schema registry: Confluent's REST API over a replicated log.
//!
//! Every broker applies the log's records to an immutable state (`follower`). A request catches up
//! and then plans its response and its records from one snapshot of that state (`api`). The records
//! are appended only if the log end offset is unchanged since the snapshot (`writer`). Otherwise
//! the request plans again.

mod api;
mod budget;
mod cache;
mod caller;
mod codec;
mod config;
mod content;
mod contract;
mod error;
mod follower;
mod limits;
mod log;
pub mod memory_log;
mod parser;
pub mod planted_bugs;
mod record;
mod record_names;
mod registry;
mod source;
mod state;
#[cfg(test)]
mod tests;
mod writer;

pub use self::budget::Budgets;
pub use self::caller::{Caller, Change, Internal, Operation, Resource, topic_of};
pub use self::codec::{CodecError, Converted};
pub use self::limits::REQUEST_BYTES_MAX;
pub use self::log::{APPEND_BYTES_MAX, Appended, Fetched, Head, Log, Record, Unavailable};
pub use self::registry::{Registry, Statistics, WriterSchema};
