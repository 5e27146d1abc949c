//! The few types and functions that storage, Raft, the client and the broker share.
//!
//! An edit here recompiles nearly every crate. Utilities that only the broker and the commands use
//! belong in `drave-base`.

mod address;
mod collect_tree;
mod crc;
mod failure_tracker;
mod fatal;
mod limits;
mod poison;
mod rate_limiter;
pub mod text;

pub use address::{HostPort, HostPortError};
pub use collect_tree::CollectTree;
pub use crc::crc32c_append;
pub use failure_tracker::{Failure, FailureTracker};
pub use fatal::abort;
pub use poison::Unpoisoned;
pub use rate_limiter::RateLimiter;
