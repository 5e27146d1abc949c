//! Replicas that make no progress in the groups that a broker leads, for `drave cluster status`.
//!
//! Sent as a tagged field of DescribeClusterResponse that other clients skip. The content is a list
//! of sentences in the format of [`super::refusals`].

pub use super::refusals::{decode, encode};

/// Tag in DescribeClusterResponse; see [`super::replica_progress::TAG`].
pub const TAG: i32 = 7_295;
