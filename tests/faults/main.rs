//! Clusters under load lose no acknowledged record while brokers are killed, stopped, paused and
//! isolated. These tests run one at a time.

#[path = "../cluster/mod.rs"]
mod cluster;

mod ageing;
mod chaos;
mod degraded;
mod durability;
mod soak;

use cluster::alone;
