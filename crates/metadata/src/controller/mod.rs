//! The controller, which is the leader of the metadata group. It handles requests from brokers and
//! runs the cluster's maintenance tasks.

pub(crate) mod baseline;
pub mod capacity;
pub(crate) mod change_log;
mod drain;
pub(crate) mod duties;
pub(crate) mod internal_groups;
pub(crate) mod load;
pub(crate) mod member_changes;
pub(crate) mod membership;
pub mod placement;
pub mod planning;
pub(crate) mod propose;
pub mod request;
pub(crate) mod service;
pub(crate) mod upgrade;
pub(crate) mod voter_selection;
