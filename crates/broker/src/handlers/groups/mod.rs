//! Handlers for consumer groups, streams groups and committed offsets.

pub(crate) mod assigned_groups;
pub(crate) mod consumer_groups;
pub(crate) mod group_admin;
pub(crate) mod group_members;
pub(crate) mod group_offsets;
pub(crate) mod offset_commit;
pub(crate) mod streams_groups;
#[cfg(test)]
mod tests;
pub(crate) mod topic_ids;
