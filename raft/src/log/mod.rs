//! The Raft log of a replica, kept in the store that all groups of a node share.

pub(crate) mod activity;
pub(crate) mod commit_index;
mod commit_times;
pub(crate) mod entry;
pub(crate) mod error;
mod head;
mod membership;
pub(crate) mod owner;
pub(crate) mod repairs;
pub(crate) mod storage;
pub(crate) mod term_history;
