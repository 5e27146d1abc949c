//! Tests of the simulated disk, mounted and used like any file system.
#![cfg(target_os = "linux")]

mod content;
mod directory_entries;
mod faults;
mod fixture;
mod holes;
mod mapped;
mod model;
