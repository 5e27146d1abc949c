//! Handlers for share groups.

pub(crate) mod share_acknowledge;
pub(crate) mod share_fetch;
pub(crate) mod share_groups;
pub(crate) mod share_offsets;
mod share_pause;
pub(crate) mod share_reads;
mod share_start;
#[cfg(test)]
mod tests;
