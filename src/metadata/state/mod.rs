//! The replicated metadata: the state machine of the metadata group, the image that it publishes,
//! and the types in both.

pub(crate) mod acls;
pub(crate) mod changes;
pub(in crate::metadata) mod checkpoint;
pub(crate) mod clients;
pub(crate) mod command;
pub(crate) mod feature_level;
#[cfg(test)]
mod fuzz_tests;
pub(crate) mod group_configs;
pub(crate) mod image;
pub(crate) mod intent;
pub(crate) mod internal_topic;
pub(crate) mod machine;
pub(crate) mod moves;
pub(crate) mod names;
pub(crate) mod roles;
pub(in crate::metadata) mod shared_map;
pub(crate) mod stored_image;
pub(crate) mod tokens;
pub mod topic_configs;
