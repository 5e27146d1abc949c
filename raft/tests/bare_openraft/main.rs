//! The behaviours of openraft on which drave relies, and which openraft does not promise.
//! `docs/decisions/0014-openraft-is-pinned.md` lists them.
//!
//! These tests use none of drave's code, so a failure after an upgrade is a change in openraft. It
//! names the code that must be reviewed. Each test runs one instance on a store in memory, and
//! plays the part of its peers. All tasks share one thread and a manual clock, so every run is the
//! same.

#![allow(clippy::unwrap_used, reason = "a test program")]

mod elections;
mod lifecycle;
mod network;
mod node;
mod purges;
mod replication;
mod runtime;
mod store;
mod types;

/// Runs a test of a behaviour on which `item` relies. `file` is relative to `raft/src/`.
fn relied_on_by(file: &str, item: &str, test: fn()) {
    // The runtime's state is local to a thread.
    let outcome = std::thread::spawn(test).join();
    assert!(
        outcome.is_ok(),
        "openraft has changed a behaviour on which `{item}` in raft/src/{file} relies"
    );
}
