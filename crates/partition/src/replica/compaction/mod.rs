//! The progress, rate limit and disk space of [compaction](crate::background::compaction).

pub(crate) mod dirty_stats;
pub(crate) mod progress;
pub(crate) mod purges;
pub(crate) mod space;
pub mod throttle;
pub(crate) mod turns;

#[cfg(test)]
mod tests;
