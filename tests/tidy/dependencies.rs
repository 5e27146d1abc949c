//! Checks the dependencies of the workspace's crates, including those of their tests, in
//! `Cargo.lock`.

use std::collections::{BTreeMap, BTreeSet};

type Graph = BTreeMap<&'static str, Vec<&'static str>>;

/// The direct dependencies of each crate of the workspace.
fn graph() -> Graph {
    let packages = include_str!("../../Cargo.lock")
        .split("[[package]]")
        .skip(1);
    let graph = packages.filter_map(|package| {
        let name = package.split('"').nth(1)?;
        let (_, list) = package.split_once("dependencies = [").unwrap_or_default();
        // An item is a name, followed by a version if the name is ambiguous.
        let items = list.split('"').skip(1).step_by(2);
        let names: Vec<&str> = items.filter_map(|item| item.split(' ').next()).collect();
        name.starts_with("drave").then_some((name, names))
    });
    graph.collect()
}

/// The dependencies of a crate, followed through the other crates of the workspace.
fn reached(graph: &Graph, from: &str) -> BTreeSet<&'static str> {
    let (mut reached, mut next) = (BTreeSet::new(), graph[from].clone());
    while let Some(name) = next.pop() {
        if reached.insert(name) {
            next.extend(graph.get(name).into_iter().flatten());
        }
    }
    reached
}

#[test]
fn the_lowest_crates_do_not_depend_on_raft_or_storage() {
    let graph = graph();
    assert!(reached(&graph, "drave-raft").contains("rocksdb"));
    for name in [
        "drave-base",
        "drave-bench",
        "drave-client",
        "drave-config",
        "drave-connector",
        "drave-object-store",
        "drave-planted-bugs",
        "drave-primitives",
        "drave-protocol",
        "drave-registry",
        "drave-registry-client",
        "drave-schema",
        "drave-tls",
    ] {
        let reached = reached(&graph, name);
        for above in ["drave-raft", "drave-storage", "rocksdb"] {
            assert!(!reached.contains(above), "{name} depends on {above}");
        }
    }
}

#[test]
fn raft_and_storage_do_not_depend_on_kafka_through_other_crates() {
    assert!(!reached(&graph(), "drave-raft").contains("kafka-protocol"));
}

/// Otherwise an edit of the protocol would recompile nearly every crate.
#[test]
fn base_and_config_do_not_depend_on_kafkas_protocol() {
    let reached = reached(&graph(), "drave-config");
    assert!(reached.contains("drave-base"));
    for name in ["drave-protocol", "kafka-protocol"] {
        assert!(!reached.contains(name), "drave-config depends on {name}");
    }
}

/// Locks come from the standard library, or from tokio if a guard lives across an `await`.
/// Checksums come from crc-fast.
#[test]
fn locks_and_checksums_each_come_from_one_crate() {
    for (name, dependencies) in graph() {
        for second in ["parking_lot", "spin", "crc", "crc32c", "crc32fast"] {
            assert!(!dependencies.contains(&second), "{name} uses {second}");
        }
    }
}

/// The `debug!` and `trace!` of the `tracing` package log nothing; see `crates/tracing`.
#[test]
fn all_crates_log_through_drave_tracing() {
    for (name, dependencies) in graph() {
        let is_direct = dependencies.contains(&"tracing");
        assert_eq!(is_direct, name == "drave-tracing", "{name}");
    }
}
