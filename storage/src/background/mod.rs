//! Background jobs: packing, garbage collection, flushes and the watermark.

pub(crate) mod collector;
pub(crate) mod housekeeper;
pub(crate) mod idle;
mod pack_batch;
mod pack_schedule;
pub(crate) mod packer;
pub(crate) mod reclaim;
mod rewrite;
mod slices;
pub(crate) mod upkeep;
