//! Handlers that write, read and delete the records of a partition.

pub(crate) mod delete_records;
pub(crate) mod disk_reads;
pub(crate) mod fetch;
pub(crate) mod leader_hints;
pub(crate) mod offset_lookup;
pub(crate) mod produce;
pub(crate) mod record_calls;
pub(crate) mod record_reads;
pub mod rest_reads;
#[cfg(test)]
mod tests;
