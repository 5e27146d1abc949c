//! The replicated metadata: the state machine of the metadata group, the image that it publishes,
//! and the types in both.

pub mod account;
pub mod acls;
pub mod changes;
pub(crate) mod checkpoint;
pub mod clients;
pub mod command;
mod conditional;
pub(crate) mod deletions;
pub mod expected;
pub mod feature_level;
#[cfg(test)]
mod fuzz_tests;
pub mod group_configs;
pub mod image;
pub(crate) mod intent;
pub mod internal_topic;
pub(crate) mod machine;
pub mod mirror_account;
mod mirror_acls;
pub mod mirror_changes;
pub mod mirror_copies;
pub mod mirror_schemas;
pub mod mirror_secrets;
#[cfg(test)]
mod mirror_tests;
pub mod mirrors;
pub mod names;
pub(crate) mod reassignments;
pub mod remote;
pub(crate) mod reply_cache;
#[cfg(test)]
pub(crate) mod restore_account_tests;
pub mod restore_gaps;
pub mod retention_holds;
pub mod roles;
pub(crate) mod shared_map;
pub mod stored_image;
#[cfg(test)]
mod tagged_section_tests;
pub mod tagged_sections;
pub mod tokens;
pub mod topic_configs;
