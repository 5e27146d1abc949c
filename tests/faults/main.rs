//! Clusters under load while brokers are killed, stopped, paused and cut off: nothing that was acknowledged is lost.
//! Only one of them runs at a time.

#[path = "../cluster/mod.rs"]
mod cluster;

mod ageing;
mod chaos;
mod degraded;
mod durability;
mod soak;

use cluster::alone;
