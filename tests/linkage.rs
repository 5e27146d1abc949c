//! The static C++ runtime and unwinder that `build.rs` links into the binary and into this test.

use std::backtrace::Backtrace;
use std::process::Command;
use std::sync::Mutex;
use std::{env, fs, panic};

#[test]
fn a_binary_from_debian_12_needs_only_glibc_2_34() {
    let system = fs::read_to_string("/etc/os-release").unwrap_or_default();
    if !system.contains("VERSION_CODENAME=bookworm") {
        return drave_test_support::skipped("symbol versions", "this is not Debian 12");
    }
    let check = concat!(env!("CARGO_MANIFEST_DIR"), "/packages/check-libraries");
    for program in [
        env!("CARGO_BIN_EXE_drave").into(),
        env::current_exe().unwrap(),
    ] {
        assert!(Command::new(check).arg(program).status().unwrap().success());
    }
}

#[test]
fn a_panic_runs_destructors_and_is_caught() {
    let lock = Mutex::new(());
    let outcome = panic::catch_unwind(|| {
        let _guard = lock.lock();
        panic!("on purpose");
    });
    assert!(outcome.is_err() && lock.is_poisoned());
}

#[test]
fn a_backtrace_names_its_caller() {
    let backtrace = Backtrace::force_capture().to_string();
    assert!(backtrace.contains("names_its_caller"), "{backtrace}");
}

/// RocksDB parses numbers with `std::stoi`, and turns its exception into an error.
#[test]
fn rocksdb_catches_an_exception_of_the_cpp_runtime() {
    let parsed = drave_rocksdb::Options::default().get_options_from_string("max_open_files=many");
    let error = parsed.err().unwrap().into_string();
    assert!(error.contains("stoi"), "{error}");
}
