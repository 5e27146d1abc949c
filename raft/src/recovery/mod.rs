//! Offline recovery: modifies the groups of stopped nodes after more failures than Raft tolerates.

pub(crate) mod error;
pub mod quorum_loss;
pub mod restoration;
pub mod rewrite;
