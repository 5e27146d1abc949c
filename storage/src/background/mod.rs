//! Background jobs: garbage collection, flushes and the watermark.

pub(crate) mod collector;
pub(crate) mod housekeeper;
pub(crate) mod idle;
mod pack_batch;
pub(crate) mod packer;
pub(crate) mod reclaim;
mod rewrite;
pub(crate) mod upkeep;
