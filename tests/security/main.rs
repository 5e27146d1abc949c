//! Security tests for the guarantees in docs/SECURING.md. Each runs for minutes and prints
//! measurements, so `make trials` runs them one at a time, and `scripts/test` does not run them.
//!
//! Each test starts its own brokers on loopback, and contacts no other host.
#![allow(clippy::unwrap_used, reason = "a test program")]

mod attacks;
mod clients;
mod cpu;
mod denial_of_service;
mod fixture;
mod flood;
mod load;
mod port_fuzzing;
mod revocation;
mod rotation;
mod sasl;
mod scanners;
mod secrets;
mod user_enumeration;

use std::io::Write;

use drave_test_support::{self as cluster, lock_machine};

/// Prints a line even if the test passes, when the test runner would hide the output.
fn print_line(line: &str) {
    let line = format!("{line}\n");
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}

/// The smallest value that at least `percent` percent of the values do not exceed.
fn percentile<T: Copy + PartialOrd>(values: &[T], percent: usize) -> T {
    let mut sorted = values.to_vec();
    sorted.sort_by(|one, other| one.partial_cmp(other).unwrap());
    sorted[(sorted.len() * percent).div_ceil(100).max(1) - 1]
}
