//! The version of drave, and the commit that it was built from.
//!
//! `make` passes the commit in the build environment. Only `main.rs` reads it, so a new commit
//! relinks the binary without recompiling the library.

use std::sync::OnceLock;

static COMMIT: OnceLock<Commit> = OnceLock::new();

/// The git commit of the build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The abbreviated commit hash, with `-dirty` if the working tree was modified.
    pub hash: &'static str,
    /// YYYY-MM-DD.
    pub date: &'static str,
}

/// Sets the commit, which is `None` or empty if unknown. `main` calls this first.
pub fn set_commit(hash: Option<&'static str>, date: Option<&'static str>) {
    let known = |text: Option<&'static str>| text.filter(|text| !text.is_empty());
    if let (Some(hash), Some(date)) = (known(hash), known(date)) {
        COMMIT.get_or_init(|| Commit { hash, date });
    }
}

/// Returns the commit, or `None` if it was unknown at build time.
pub fn commit() -> Option<Commit> {
    COMMIT.get().copied()
}

/// Version and commit as `drave --version` prints them.
pub fn text() -> String {
    let version = env!("CARGO_PKG_VERSION");
    match commit() {
        Some(Commit { hash, date }) => format!("{version} (commit {hash} of {date})"),
        None => format!("{version} (commit unknown)"),
    }
}
