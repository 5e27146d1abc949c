//! Manages all groups of one node: the open groups, their current and preferred leaders, and the
//! reaction to peers that fail or return.

pub(crate) mod announcements;
pub(crate) mod clock;
pub(crate) mod disk_states;
pub(crate) mod election_schedule;
pub(crate) mod errors;
pub(crate) mod incarnation_steps;
pub(crate) mod leaders;
pub(crate) mod leadership_transfer;
pub(crate) mod lifecycle;
pub(crate) mod parker;
pub(crate) mod parking;
pub(crate) mod raft_node;
pub(crate) mod resyncs;
pub(crate) mod state;
pub(crate) mod unfit_leaders;
pub(crate) mod wanted_groups;
pub(crate) mod wanted_leaders;
