//! The replicated state of [compaction](crate::background::compaction): permits from feature level
//! 16 on, and rounds before that.

mod apply;
pub(crate) mod permit;
pub(crate) mod permits;
pub(crate) mod round;
pub(crate) mod rounds;

#[cfg(test)]
mod tests;
