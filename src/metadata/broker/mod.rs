//! The metadata tasks of every broker: joining the cluster, applying the image, and reporting the
//! broker's state.

pub(crate) mod bootstrap;
pub(in crate::metadata) mod broker_discovery;
pub(in crate::metadata) mod client;
pub(crate) mod confirmation;
pub(crate) mod follower_lag;
pub(crate) mod freshness;
pub(in crate::metadata) mod in_sync;
pub(in crate::metadata) mod outage;
pub(in crate::metadata) mod producer_ids;
pub(crate) mod progress;
pub(in crate::metadata) mod propagation;
pub(in crate::metadata) mod reconcile;
pub(crate) mod redundancy;
pub(crate) mod registration;
pub(in crate::metadata) mod replacement;
pub(crate) mod replica_ends;
pub(in crate::metadata) mod stalls;
pub(in crate::metadata) mod throttle;
pub(in crate::metadata) mod topic_creation;
mod turn;
pub(crate) mod view;
