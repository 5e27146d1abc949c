//! The few types and functions that storage, Raft, the client and the broker share.
//!
//! An edit here recompiles nearly every crate. Utilities that only the broker and the commands use
//! belong in `drave-base`.

mod address;
mod crc;
mod fatal;
mod limits;
mod poison;

pub use address::{HostPort, HostPortError};
pub use crc::crc32c_append;
pub use fatal::abort;
pub use poison::Unpoisoned;
