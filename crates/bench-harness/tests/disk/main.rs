//! Tests of the simulated disk, mounted and used like any file system.

mod content;
mod directory_entries;
mod faults;
mod fixture;
mod holes;
mod mapped;
mod model;
