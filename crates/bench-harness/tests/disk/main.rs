//! Tests of the simulated disk, mounted and used like any file system.
#![cfg(target_os = "linux")]

mod bytes;
mod faults;
mod holes;
mod mapped;
mod model;
mod names;
mod rig;
