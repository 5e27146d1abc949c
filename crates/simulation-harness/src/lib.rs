//! The parts that the Raft and broker simulations share: nodes on a simulated network, their disks,
//! the faults that a seed chooses, and the runner of seeds.
#![cfg(feature = "simulation")]
#![allow(
    clippy::unwrap_used,
    missing_docs,
    reason = "only tests use this crate"
)]

// Tasks that a node spawns belong to its process.
extern crate drave_simulation as tokio;

pub mod capacity;
pub mod disk;
pub mod faults;
pub mod nodes;
pub mod seeds;
pub mod trace;
