//! Broker speed and resource use at scale and under attack. `make test-long` runs these tests, one
//! at a time, because the measurements need the whole machine.

mod consoles;
mod coordinator_scale;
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

use drave_test_support::{self as cluster, alone};
