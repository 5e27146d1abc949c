//! Checks that openraft is used in one module, and that decision 14 lists what drave relies on.

use std::fs;
use std::path::Path;

use crate::sources;

/// An upgrade of openraft must be reviewable in one folder. Other code takes the library's types
/// from that module, as `crate::openraft::…`.
#[test]
fn only_the_openraft_module_names_the_openraft_crates() {
    let module = Path::new(env!("CARGO_MANIFEST_DIR")).join("raft/src/openraft");
    for (path, text) in sources("raft/src") {
        if path.starts_with(&module) {
            continue;
        }
        for (number, line) in (1..).zip(text.lines()) {
            let code = line.split("//").next().unwrap_or_default();
            let code = code.replace("crate::openraft::", "");
            for word in ["openraft::", "openraft_rt", "openraft as "] {
                assert!(!code.contains(word), "{}:{number}: {word}", path.display());
            }
        }
    }
}

#[test]
fn the_tests_of_bare_openraft_use_none_of_draves_code() {
    crate::assert_absent("raft/tests/bare_openraft", |_| true, &["drave_"]);
}

#[test]
fn each_test_of_bare_openraft_names_existing_code_and_has_a_row_in_decision_14() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let decision = root.join("docs/decisions/0014-openraft-is-pinned.md");
    let decision = fs::read_to_string(decision).expect("the decision");
    let mut tests = 0;
    for (_, text) in sources("raft/tests/bare_openraft") {
        for test in text.split("#[test]\nfn ").skip(1) {
            let (name, body) = test.split_once('(').expect("a function");
            // The first two strings are the arguments of `relied_on_by`.
            let mut strings = body.split('"').skip(1).step_by(2);
            let file = strings.next().expect("a file");
            let item = strings.next().expect("an item");
            let code = fs::read_to_string(root.join("raft/src").join(file)).expect(file);
            assert!(code.contains(item), "{name}: {file} has no `{item}`");
            let row = format!("| `{item}` in `{file}` | `{name}` |");
            assert!(decision.contains(&row), "decision 14 lacks {row}");
            tests += 1;
        }
    }
    let rows = decision.lines().filter(|line| line.ends_with("` |"));
    assert_eq!(rows.count(), tests, "a row of decision 14 has no test");
}
