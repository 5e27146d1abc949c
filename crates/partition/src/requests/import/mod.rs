//! The leader's side of an [import](crate::state::import).

pub mod entries;
pub mod leader;
mod preview;
