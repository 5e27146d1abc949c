//! How fast and how small brokers stay with much of everything, and under attack. `make test-long` runs it. The
//! measurements need the whole machine, so only one of them runs at a time.

#[path = "../cluster/mod.rs"]
mod cluster;
mod coordinator_scale;

mod consoles;
mod full_disks;
mod groups;
mod growth;
mod hostile;
mod moves;
mod retention_load;
mod room;
mod scale;
mod steady_writes;
mod transactions;

use cluster::alone;
