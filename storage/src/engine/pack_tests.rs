//! Tests the wait for the packer with the engine's threads.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Engine, EngineOptions, Parts};
use crate::group_id::GroupId;
use crate::journal::FileSystem;
use crate::log::{Entry, Write};
use crate::space::sizes::Sizes;
use crate::store::LogStore;

const ENTRY_BYTES: usize = 50_000;

fn append(engine: &Engine, count: u64) {
    let log = engine.log(GroupId(1)).unwrap();
    let first = Entry::of(log.state().next_index(), 1, vec![7; ENTRY_BYTES].into());
    let entries = (first.index..first.index + count).map(|index| Entry {
        index,
        ..first.clone()
    });
    log.submit(Write::Append(entries.collect()), None);
    engine.flush().unwrap();
}

#[test]
fn writes_wait_while_the_packer_is_behind_and_complete_even_if_it_is_stuck() {
    let store = tempfile::tempdir().unwrap();
    let options = EngineOptions {
        tail_cache_bytes: 32 << 20,
        ..EngineOptions::default()
    };
    let device = Arc::new(FileSystem(store.path().to_owned()));
    let sizes = Sizes::of(64 << 30, options.write_buffer_bytes);
    let parts = Parts::open(store.path(), device, sizes, &options).unwrap();
    let (shared, packer) = (parts.shared.clone(), parts.packer.clone());
    let threads = parts.spawn(options.on_corruption).unwrap();
    let engine = Engine::new(shared, options.on_corruption, Some(threads));
    let stopped = packer.lock();
    engine.start_packing(Duration::from_hours(1));
    append(&engine, 400);
    append(&engine, 1);
    assert_eq!(engine.activity().pack_wait, Duration::ZERO);
    append(&engine, 200);
    append(&engine, 1);
    assert!(engine.activity().pack_wait >= Duration::from_millis(100));

    drop(stopped);
    let deadline = Instant::now() + Duration::from_mins(5);
    while engine.activity().packed_bytes < 600 * ENTRY_BYTES as u64 {
        assert!(Instant::now() < deadline, "the entries are not packed");
        std::thread::sleep(Duration::from_millis(10));
    }
    let waited = engine.activity().pack_wait;
    append(&engine, 1);
    assert_eq!(engine.activity().pack_wait, waited);
}
