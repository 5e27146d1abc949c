//! Handlers that describe and change the cluster, its topics and its replicas.

pub(crate) mod api_versions;
pub(crate) mod cluster;
pub(crate) mod elect_leaders;
pub(crate) mod features;
pub(crate) mod metadata;
pub(crate) mod quorum;
pub mod reassignments;
pub(crate) mod topics;
