//! Background jobs: packing, garbage collection, erasure, flushes and the watermark.

pub(crate) mod collector;
pub(crate) mod deleter;
pub(crate) mod eraser;
mod evacuation;
pub(crate) mod failures;
pub(crate) mod housekeeper;
pub(crate) mod housekeeping;
pub(crate) mod idle;
mod pack_batch;
mod pack_cached;
pub(crate) mod pack_schedule;
mod pack_segment;
pub(crate) mod pack_thread;
pub(crate) mod packer;
pub(crate) mod reclaim;
mod rewrite;
pub(crate) mod slices;
mod survey;
pub(crate) mod table_eraser;
