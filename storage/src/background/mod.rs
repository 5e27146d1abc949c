//! Background jobs: garbage collection, flushes and the watermark.

pub(crate) mod collector;
pub(crate) mod housekeeper;
pub(crate) mod idle;
pub(crate) mod reclaim;
pub(crate) mod upkeep;
