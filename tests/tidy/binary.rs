//! Checks which code the binary contains, and how many copies of it.

use std::process::Command;

/// The address, size and name of each symbol.
fn symbols() -> String {
    let built = || env!("CARGO_BIN_EXE_drave").to_owned();
    let binary = std::env::var("TEST_PROGRAM").unwrap_or_else(|_| built());
    let listed = Command::new("nm")
        .args(["--demangle", "--print-size", "--no-sort", &binary])
        .output();
    String::from_utf8(listed.expect("nm runs").stdout).expect("UTF-8")
}

/// AWS-LC's jitter entropy source takes 70 ms of CPU time in each process that uses TLS. On a busy
/// machine, that exceeds the time limit for a connection. `.cargo/config.toml` omits the source.
#[test]
fn the_binary_contains_no_jitter_entropy_source() {
    let binary = env!("CARGO_BIN_EXE_drave");
    let has = |symbol| Command::new("grep").args(["-qaF", symbol, binary]).status();
    assert!(has("RAND_bytes").expect("grep runs").success());
    assert!(!has("jent_read_entropy").expect("grep runs").success());
}

/// rustc compiles an `async fn` in each crate that awaits it. A second copy prolongs the build, and
/// may be optimized for size.
#[test]
fn large_async_functions_are_compiled_once() {
    let symbols = symbols();
    for function in [
        ">>::run_command",
        ">>::get_initial_state",
        "drave_raft::node::lifecycle::open",
        "drave_raft::node::raft_node::RaftNode>::start_parts",
        "drave_metadata::Metadata>::start_tasks",
        "drave_broker::startup::assemble",
        "drave_bench::durability::runner::Runner>::run",
    ] {
        let body = format!("{function}::{{closure#0}}");
        let named = (symbols.lines()).filter(|it| it.ends_with(&body));
        let sizes = named.filter_map(|it| u64::from_str_radix(it.split(' ').nth(1)?, 16).ok());
        // Smaller symbols are closures within the function.
        let copies = sizes.filter(|bytes| *bytes > 4_096).count();
        assert_eq!(copies, 1, "{function}");
    }
}

/// Each copy prolongs the first build. Raise a limit only if the remedy does not apply.
#[test]
fn sorts_and_decoders_have_few_copies() {
    let symbols = symbols();
    for (function, limit, remedy) in [
        (
            " core::slice::sort::stable::drift::sort",
            290,
            "use `collect_tree` for B-trees",
        ),
        (
            "Deserializer>::deserialize_tuple",
            800,
            "decode with one bincode configuration",
        ),
    ] {
        let generic = format!("{function}::<");
        let copies = symbols.lines().filter(|it| it.contains(&generic)).count();
        assert!(
            (1..=limit).contains(&copies),
            "{copies} copies of {function}: {remedy}"
        );
    }
}
