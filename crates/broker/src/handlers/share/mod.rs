//! Handlers for share groups.

pub(crate) mod share_acknowledge;
pub(crate) mod share_fetch;
pub(crate) mod share_groups;
pub(crate) mod share_offsets;
pub(crate) mod share_reads;
mod share_start;
#[cfg(test)]
mod tests;
