//! Offline recovery: modifies the groups of stopped nodes after more failures than Raft tolerates.

pub mod quorum_loss;
pub mod restoration;
pub mod rewrite;
