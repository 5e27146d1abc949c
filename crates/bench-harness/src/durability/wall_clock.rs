//! Sets the wall clocks of brokers with libfaketime, which adds an offset from a file to the
//! system's time. Monotonic clocks are not affected.

use std::path::{Path, PathBuf};

use anyhow::Context;

/// Installation folders on Debian, Fedora, Alpine and others.
const FOLDERS: [&str; 4] = [
    "/usr/lib/faketime",
    "/usr/lib64/faketime",
    "/usr/local/lib/faketime",
    "/usr/lib",
];
/// The thread-safe variant of libfaketime.
const LIBRARY: &str = "libfaketimeMT.so.1";

/// Finds the library.
pub(super) fn library() -> anyhow::Result<PathBuf> {
    // Debian installs the library in an architecture-specific subfolder of `/usr/lib`.
    let of_machines = std::fs::read_dir("/usr/lib").into_iter().flatten();
    let of_machines = of_machines.flatten().map(|it| it.path().join("faketime"));
    FOLDERS
        .iter()
        .map(PathBuf::from)
        .chain(of_machines)
        .map(|folder| folder.join(LIBRARY))
        .find(|file| file.exists())
        .with_context(|| format!("{LIBRARY} is missing: install it (Debian package libfaketime)"))
}

/// Environment variables of a process whose clock is set by `file`.
pub(super) fn environment(file: &Path) -> anyhow::Result<[(&'static str, PathBuf); 5]> {
    Ok([
        ("LD_PRELOAD", library()?),
        ("FAKETIME_TIMESTAMP_FILE", file.to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
        // Disable libfaketime's workaround for timed waits. With the workaround, waits on the
        // monotonic clock return immediately.
        ("FAKETIME_FORCE_MONOTONIC_FIX", "0".into()),
        ("FAKETIME_NO_CACHE", "1".into()),
    ])
}

/// Sets the clock of all processes that use `file` this far ahead of the true time.
pub(super) fn set(file: &Path, ahead_seconds: i64) -> anyhow::Result<()> {
    let new = file.with_extension("new");
    std::fs::write(&new, format!("{ahead_seconds:+}\n"))
        .and_then(|()| std::fs::rename(&new, file))
        .with_context(|| format!("{}", file.display()))
}
