//! One replica of one group: its leadership state and its public operations.

pub(crate) mod backlog;
mod caught_up;
pub(crate) mod group;
pub(crate) mod handle;
pub(crate) mod inner;
pub(crate) mod leader_term;
pub(crate) mod leadership;
pub(crate) mod leadership_cell;
pub(crate) mod proposal;
mod salvage;
pub(crate) mod synced;
pub(crate) mod voter_shortage;
pub(crate) mod votes;
