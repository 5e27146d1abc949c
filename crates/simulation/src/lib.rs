//! A tokio wrapper for simulated nodes. It differs from tokio only in that the tasks of a node
//! belong to a [`Process`], which can be paused.
//!
//! With the feature `simulation`, the broker's crates import this crate under the name `tokio`.

pub mod calls;
pub mod cleaner_steps;
mod tasks;

pub use tokio::*;

pub use self::tasks::{Process, spawn};

/// tokio's `task` module, with spawning that tracks the simulated process.
pub mod task {
    pub use tokio::task::*;

    pub use crate::tasks::{JoinSet, spawn};
}
