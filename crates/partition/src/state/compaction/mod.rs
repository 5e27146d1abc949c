//! The replicated input and status of the rounds of [compaction](crate::background::compaction).

pub(crate) mod round;
pub(crate) mod rounds;
