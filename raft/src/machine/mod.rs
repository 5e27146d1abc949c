//! What a log is applied to, and the checkpoints of that.

pub(crate) mod apply;
pub(crate) mod checkpoint;
pub(crate) mod checkpoints;
pub(crate) mod rebuild;
pub(crate) mod side_data;
pub(crate) mod state_machine;
