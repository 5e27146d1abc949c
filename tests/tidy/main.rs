//! Checks the project rules that a test can enforce. docs/ARCHITECTURE.md lists all rules.

mod binary;
mod cycles;
mod dashboard;
mod dependencies;
mod openraft;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Every Rust file below `folder`, with its text.
fn sources(folder: &str) -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let mut found = Vec::new();
    let mut folders = vec![root];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("a folder of the repository") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("text");
                found.push((path, text));
            }
        }
    }
    assert!(!found.is_empty(), "no sources below {folder}");
    found
}

/// Fails for every line of code (excluding comments) in `folder` that contains one of `words`.
fn assert_absent(folder: &str, only: impl Fn(&Path) -> bool, words: &[&str]) {
    for (path, text) in sources(folder) {
        if !only(&path) {
            continue;
        }
        for (number, line) in (1..).zip(text.lines()) {
            let code = line.split("//").next().unwrap_or_default();
            for word in words {
                assert!(!code.contains(word), "{}:{number}: {word}", path.display());
            }
        }
    }
}

/// Folders with Rust code.
const FOLDERS: [&str; 5] = ["src", "crates", "raft", "storage", "tests"];

/// The source folders of the binary and of the crates between the binary and `raft/`.
const BROKER: [&str; 18] = [
    "src",
    "crates/admin/src",
    "crates/api/src",
    "crates/auth/src",
    "crates/base/src",
    "crates/broker/src",
    "crates/cli/src",
    "crates/config/src",
    "crates/console/src",
    "crates/groups/src",
    "crates/http/src",
    "crates/kafka-server/src",
    "crates/metadata/src",
    "crates/metrics/src",
    "crates/mirror/src",
    "crates/object-store/src",
    "crates/partition/src",
    "crates/remote/src",
];

/// The source folders of the other crates.
const LIBRARIES: [&str; 15] = [
    "crates/bench-harness/src",
    "crates/bench-report/src",
    "crates/client/src",
    "crates/connector/src",
    "crates/planted-bugs/src",
    "crates/primitives/src",
    "crates/protocol/src",
    "crates/queue-checker/src",
    "crates/registry/src",
    "crates/registry-client/src",
    "crates/schema/src",
    "crates/tls/src",
    "crates/tracing/src",
    "raft/src",
    "storage/src",
];

/// As [`assert_absent`], in all of [`BROKER`].
fn assert_absent_in_broker(only: impl Fn(&Path) -> bool, words: &[&str]) {
    for folder in BROKER {
        assert_absent(folder, &only, words);
    }
}

#[test]
fn every_file_has_a_module_header() {
    for folder in FOLDERS {
        for (path, text) in sources(folder) {
            assert!(
                text.starts_with("//!"),
                "{} opens without //!",
                path.display()
            );
        }
    }
}

/// Cargo rules out cycles. These dependencies would compile, but would break a layer.
#[test]
fn crates_respect_their_layers() {
    let manifest = |folder: &str| {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
        fs::read_to_string(path.join("Cargo.toml")).expect("a manifest")
    };
    let above_metadata = [
        "drave-broker",
        "drave-groups",
        "drave-mirror",
        "drave-remote",
        "drave-partition",
    ];
    // The benchmark shares no code with the broker, so that a bug in one cannot hide a bug in the
    // other.
    let broker = [
        "drave-api",
        "drave-base",
        "drave-protocol",
        "drave-raft",
        "drave-storage",
    ];
    let mut rules: Vec<(&str, &[&str])> = vec![
        ("storage", &["openraft", "kafka-protocol"]),
        ("raft", &["rocksdb", "kafka-protocol"]),
        ("crates/admin", &above_metadata),
        ("crates/api", &above_metadata),
        ("crates/cli", &above_metadata),
        ("crates/client", &broker),
        ("crates/bench-harness", &broker),
        ("crates/bench-report", &broker),
    ];
    let libraries = ["openraft", "rocksdb"];
    let crates = BROKER.iter().filter_map(|it| it.strip_suffix("/src"));
    rules.extend(crates.map(|folder| (folder, &libraries[..])));
    for (folder, names) in rules {
        let manifest = manifest(folder);
        for name in names {
            assert!(!manifest.contains(&format!("\n{name}")), "{folder}: {name}");
        }
    }
}

/// The workspace's lints forbid `unsafe`.
#[test]
fn only_the_bindings_to_c_libraries_have_their_own_lints() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates");
    for folder in fs::read_dir(crates).expect("the crates").flatten() {
        let manifest = fs::read_to_string(folder.path().join("Cargo.toml")).expect("a manifest");
        let inherits = manifest.contains("[lints]\nworkspace = true");
        let is_binding = ["gssapi", "socket-queue", "x509"]
            .iter()
            .any(|it| folder.file_name() == *it);
        assert_eq!(inherits, !is_binding, "{folder:?}");
    }
}

#[test]
fn modules_have_no_dependency_cycles() {
    for folder in BROKER.into_iter().chain(LIBRARIES) {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
        let cycles = cycles::cycles(&root, &sources(folder));
        assert!(cycles.is_empty(), "in {folder}: {cycles:#?}");
    }
}

/// The crate root exports modules of all layers, so an import through the root also fails.
#[test]
fn partition_modules_import_only_from_their_own_and_lower_layers() {
    let layers = [
        "limits",
        "state",
        "replica",
        "requests",
        "background",
        "manager",
    ];
    let layer = |name: &str| layers.iter().position(|layer| *layer == name);
    let folder = "crates/partition/src";
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    for (file, text) in sources(folder) {
        let file = file.strip_prefix(&root).expect("a file of the crate");
        let Some(module) = cycles::module(file) else {
            continue;
        };
        let own = module.split("::").next().and_then(layer);
        let own = own.unwrap_or_else(|| panic!("{module} is in none of {layers:?}"));
        // `paths` would stop at this declaration, which precedes the imports.
        let text = text.replace("mod tests;", "");
        for path in cycles::paths(&module, &text) {
            assert!(
                layer(&path[0]).is_some_and(|used| used <= own),
                "{module} uses {}, but may only use {:?}",
                path.join("::"),
                &layers[..=own]
            );
        }
    }
}

#[test]
fn state_machines_use_no_clock_and_no_randomness() {
    let machine = |path: &Path| path.ends_with("machine.rs");
    let words = ["Instant", "SystemTime", "rand::", "tokio::time", "std::fs"];
    assert_absent_in_broker(machine, &words);
}

/// The functions in these files take a `Confirmed`, so callers don't compile without one.
#[test]
fn irreversible_commands_are_built_only_by_functions_that_require_a_confirmation() {
    let partition = ["irreversible.rs", "command.rs", "machine.rs"];
    let commands = [
        ("Command::TrimPrefix", &partition[..]),
        ("Command::Clean(", &partition),
        // A mirror's start offsets depend on no config or clock. Tickets guard them, as for a reset.
        (
            "ShareChange::Begin",
            &["irreversible.rs", "stored.rs", "share_offsets.rs"],
        ),
        ("DataAfterClose::Deleted", &["manager.rs"]),
        ("DataAfterClose::Left", &["manager.rs"]),
    ];
    for (command, files) in commands {
        let is_elsewhere = |path: &Path| {
            let inside = path
                .strip_prefix(env!("CARGO_MANIFEST_DIR"))
                .unwrap_or(path);
            let is_test = inside.to_string_lossy().contains("tests");
            !is_test && !files.iter().any(|file| path.ends_with(file))
        };
        assert_absent_in_broker(is_elsewhere, &[command]);
    }
}

/// Adding a source of records, such as a compacted log, must not require changes to the readers.
#[test]
fn only_the_partition_log_maps_records_to_raft_indexes() {
    let others = |path: &Path| !path.iter().any(|name| name == "log");
    let words = [
        "RaftIndex",
        ".read_tail(",
        ".read_blocking(",
        ".read_block(",
        ".bytes_from_blocking(",
    ];
    assert_absent_in_broker(others, &words);
}

#[test]
fn the_leadership_state_machine_uses_no_clock_locks_or_io() {
    let is_code = |path: &Path| !path.ends_with("script_tests.rs");
    let words = [
        "Instant::now",
        "rand::",
        "openraft",
        "async",
        "Atomic",
        "Mutex",
        "tokio::sync",
        "std::fs",
        "tracing",
    ];
    assert_absent("raft/src/replica/leadership", is_code, &words);
}

/// `Unpoisoned` exits the process, because a panic may have left a change half done.
#[test]
fn no_code_continues_after_a_poisoned_lock() {
    let libraries = [
        "crates/bench-harness/src",
        "crates/client/src",
        "crates/registry/src",
        "crates/registry-client/src",
        "crates/schema/src",
        "raft/src",
        "storage/src",
    ];
    for folder in BROKER.into_iter().chain(libraries) {
        let words = ["PoisonError", "lock().expect(", "lock().unwrap("];
        assert_absent(folder, |_| true, &words);
    }
}

/// RocksDB reports its errors only as text, which `storage/src/error.rs` classifies.
#[test]
fn raft_and_storage_errors_are_typed() {
    for (path, text) in ["raft/src", "storage/src"].into_iter().flat_map(sources) {
        if path.to_string_lossy().ends_with("tests.rs") {
            continue;
        }
        let code = text
            .split("#[cfg(test)]\nmod tests {")
            .next()
            .unwrap_or_default();
        for line in code.lines() {
            let is_text = line.contains("Result<") && line.contains(", String>");
            let words = [
                "anyhow",
                "Err(format!(",
                "map_err(|error| error.to_string())",
                "to_string().contains(",
            ];
            let uses_text = words.iter().any(|word| line.contains(word));
            assert!(!is_text && !uses_text, "{}: {line}", path.display());
        }
    }
}

/// Each crate keeps its limits in one file, so that they are easy to find.
#[test]
fn byte_limits_are_defined_in_limits_rs() {
    let is_elsewhere = |path: &Path| {
        let is_test = path.to_string_lossy().ends_with("_tests.rs");
        !is_test && !path.ends_with("limits.rs") && !path.iter().any(|name| name == "cli")
    };
    let libraries = ["crates/protocol/src", "raft/src", "storage/src"];
    for folder in BROKER.into_iter().chain(libraries) {
        assert_absent(folder, is_elsewhere, &["_BYTES_MAX: "]);
    }
}

#[test]
fn every_path_in_the_docs_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for document in fs::read_dir(root.join("docs")).expect("docs") {
        let document = document.expect("an entry").path();
        let Ok(text) = fs::read_to_string(&document) else {
            continue;
        };
        let folders = ["src/", "crates/", "raft/", "storage/", "tests/"];
        for path in text.split('`').skip(1).step_by(2) {
            let is_path = folders.iter().any(|folder| path.starts_with(folder));
            let is_one = is_path && !path.contains(['*', ' ', '{']);
            assert!(
                !is_one || root.join(path).exists(),
                "{}: {path}",
                document.display()
            );
        }
    }
}

/// The anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = kept
        .chars()
        .filter(|it| it.is_alphanumeric() || " -_".contains(*it));
    kept.map(|it| if it == ' ' { '-' } else { it }).collect()
}

#[test]
fn every_link_in_the_docs_resolves() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut documents = Vec::new();
    for folder in ["", "docs", "docs/decisions"] {
        let files = fs::read_dir(root.join(folder)).expect("a folder").flatten();
        let files = files.map(|file| file.path());
        documents.extend(files.filter(|path| path.extension().is_some_and(|it| it == "md")));
    }
    for document in documents {
        let text = fs::read_to_string(&document).expect("text");
        for link in text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split(')').next())
        {
            // A principal mapping rule has a regular expression after `](`.
            if link.contains("://") || link.contains([' ', '*']) {
                continue;
            }
            let (path, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = match path {
                "" => document.clone(),
                path => document.parent().expect("a folder").join(path),
            };
            assert!(target.exists(), "{}: {link}", document.display());
            if !heading.is_empty() {
                let text = fs::read_to_string(&target).expect("text");
                let mut headings = text.lines().filter(|line| line.starts_with('#'));
                let is_there = headings.any(|line| anchor(line) == heading);
                assert!(is_there, "{}: {link}", document.display());
            }
        }
    }
}

#[test]
fn the_index_of_the_manual_lists_every_page() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let index = fs::read_to_string(docs.join("README.md")).expect("the index");
    for folder in ["", "decisions/"] {
        for file in fs::read_dir(docs.join(folder)).expect("a folder").flatten() {
            let page = format!("{folder}{}", file.file_name().to_string_lossy());
            if page.ends_with(".md") && page != "README.md" {
                let link = format!("]({page})");
                assert!(index.contains(&link), "docs/README.md lacks {page}");
            }
        }
    }
}

#[test]
fn there_are_no_placeholder_macros_or_ignored_tests() {
    let marks = [
        concat!("to", "do!("),
        concat!("unimplem", "ented!("),
        concat!("#[ig", "nore"),
    ];
    for folder in FOLDERS {
        assert_absent(folder, |_| true, &marks);
    }
}

/// Shared code belongs in a crate, and a module's path must determine its file.
#[test]
fn no_module_is_included_by_path() {
    for folder in FOLDERS {
        assert_absent(folder, |_| true, &[concat!("#[pa", "th")]);
    }
}

/// Only tests/planted_bugs/ may use a build in which planted bugs can be enabled.
#[test]
fn shipped_builds_contain_no_planted_bugs() {
    let built = || env!("CARGO_BIN_EXE_drave").to_owned();
    let binary = std::env::var("TEST_PROGRAM").unwrap_or_else(|_| built());
    for word in [
        "DRAVE_PLANTED_BUG",
        "acknowledge-before-sync",
        "forget-vote",
        "read-uncommitted",
        "forget-producers",
        "acknowledge-marker-early",
        "show-pending-offsets",
        "accept-zombies",
        "forget-deletions",
        "mix-sources",
        "unconditional-registration",
        "end-after-",
    ] {
        let found = Command::new("grep").args(["-qaF", word, &binary]).status();
        let found = found.expect("grep runs").success();
        assert_eq!(found, cfg!(feature = "planted-bugs"), "{word}");
    }
}

/// `make monitoring` queries a real Prometheus; this test catches renamed metrics earlier.
#[test]
fn alerts_and_the_dashboard_query_only_existing_metrics() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let known: Vec<String> = drave::SERIES.iter().map(|it| it.sample_name()).collect();
    for file in ["monitoring/alerts.yml", "monitoring/grafana.json"] {
        let text = fs::read_to_string(root.join(file)).expect("text");
        let names = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
        for name in names.filter(|it| it.starts_with("drave_") || it.starts_with("process_")) {
            let of_histogram = name.strip_suffix("_bucket").unwrap_or(name);
            assert!(known.iter().any(|it| it == of_histogram), "{file}: {name}");
        }
    }
}

/// A setting that no code reads would be documented and do nothing.
#[test]
fn every_setting_is_read_by_some_code() {
    let code: String = (BROKER.into_iter().flat_map(sources))
        .filter(|(path, _)| !path.ends_with("crates/config/src/table.rs"))
        .map(|(_, text)| text)
        .collect();
    // In the remote storage code, the configuration with its dynamic values is named `settings`.
    let code = (code.split_whitespace().collect::<String>())
        .replace("settings().remote_", "config.remote_")
        .replace("settings.remote_", "config.remote_");
    for setting in drave::config::SETTINGS {
        let read = match setting.key {
            "peers" => "config.brokers()".to_owned(),
            _ => format!("config.{}", setting.flag().replace('-', "_")),
        };
        let key = setting.key;
        assert!(code.contains(&read), "{key} is read nowhere: no `{read}`");
    }
}

/// `kafka-cases.tsv` maps Kafka's tests to the equivalent drave tests.
#[test]
fn every_test_listed_in_kafka_cases_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let cases =
        std::fs::read_to_string(root.join("tests/system/authorization/kafka-cases.tsv")).unwrap();
    let named = cases.lines().filter(|line| !line.starts_with('#'));
    let named = named.filter_map(|line| line.split('\t').nth(1));
    let named: Vec<&str> = named.flat_map(|all| all.split("; ")).collect();
    assert!(named.len() > 150);
    for ours in named.iter().filter(|ours| **ours != "-") {
        let (file, name) = ours.split_once(' ').expect("a file and a function");
        let source = std::fs::read_to_string(root.join(file)).expect(file);
        let name = name.split_whitespace().next().expect("a function");
        assert!(source.contains(&format!("fn {name}(")), "{ours}");
    }
}
