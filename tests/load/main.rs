//! Broker speed and resource use at scale and under attack. `make test-long` runs these tests, one
//! at a time, because the measurements need the whole machine.

mod admin_costs;
mod consoles;
mod coordinator_scale;
mod disk_usage;
mod full_disks;
mod groups;
mod growth;
mod malformed_requests;
mod reassignments;
mod retention_load;
mod scale;
mod steady_writes;
mod transactions;

use std::io::Write;

use drave_test_support::{self as cluster, lock_machine};

/// Writes to stderr, because the test runner hides the output of passing tests.
fn print_line(line: &str) {
    writeln!(std::io::stderr(), "{line}").expect("standard error");
}
