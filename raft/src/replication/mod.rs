//! Replication: the messages between the replicas of a group, and the checks that precede their
//! use. `crate::openraft::network` sends and receives them.

pub(crate) mod admission;
pub(crate) mod divergence;
pub(crate) mod history_requests;
pub(crate) mod messages;
pub(crate) mod snapshot_pieces;
