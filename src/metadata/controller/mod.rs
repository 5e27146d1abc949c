//! The controller, which is the leader of the metadata group. It handles requests from brokers and
//! runs the cluster's maintenance tasks.

pub(crate) mod capacity;
mod drain;
pub(crate) mod duties;
pub(crate) mod internal_groups;
pub(in crate::metadata) mod load;
pub(in crate::metadata) mod member_changes;
pub(crate) mod membership;
pub(crate) mod placement;
pub(crate) mod planning;
pub(in crate::metadata) mod propose;
pub(crate) mod request;
pub(in crate::metadata) mod service;
pub(in crate::metadata) mod upgrade;
pub(in crate::metadata) mod voters_choice;
