//! The metadata tasks of every broker: joining the cluster, applying the image, and reporting the
//! broker's state.

pub(crate) mod blocked_writes;
pub(crate) mod bootstrap;
pub(crate) mod broker_discovery;
pub mod catch_up;
pub(crate) mod client;
pub mod confirmation;
pub(crate) mod enforcement;
pub mod follower_lag;
pub mod freshness;
pub mod health;
pub(crate) mod in_sync;
pub mod log_end_offsets;
pub mod lost_topics;
mod membership_run;
pub(crate) mod outage;
pub(crate) mod producer_ids;
pub mod progress;
pub(crate) mod propagation;
pub(crate) mod reconcile;
pub(crate) mod recovered_groups;
mod recovery;
pub mod redundancy;
pub(crate) mod registration;
pub(crate) mod replacement;
pub(crate) mod stalls;
pub(crate) mod stopping;
pub(crate) mod throttle;
pub(crate) mod topic_creation;
pub mod view;
