//! The Raft log of a replica, kept in the store that all groups of a node share.
//! `crate::openraft::storage` reads and writes its entries.

pub(crate) mod activity;
pub(crate) mod commit_index;
pub(crate) mod error;
pub(crate) mod owner;
pub(crate) mod repairs;
pub(crate) mod term_history;
