//! The state machine that a log is applied to, and its checkpoints.

pub(crate) mod checkpoint;
pub(crate) mod checkpoints;
pub(crate) mod rebuild;
pub(crate) mod side_data;
pub(crate) mod state_machine;
