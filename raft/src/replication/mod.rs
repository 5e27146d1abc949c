//! Replication: the messages between the replicas of a group, and their handling.

mod admission;
mod appends;
#[cfg(test)]
mod appends_tests;
pub(crate) mod divergence;
pub(crate) mod history_requests;
pub(crate) mod messages;
pub(crate) mod network;
pub(crate) mod notices;
#[cfg(test)]
mod parking_tests;
pub(crate) mod peer_requests;
#[cfg(test)]
mod peer_requests_tests;
pub(crate) mod replay;
mod search;
pub(crate) mod snapshot_pieces;
pub(crate) mod streams;
pub(crate) mod term_checks;
