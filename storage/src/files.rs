//! Writes small files so that they survive a power cut.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

#[cfg(test)]
thread_local! {
    /// Simulates a full disk: [`replace_file`] fails on this thread while this file exists.
    pub(crate) static FULL_WHILE_EXISTS: std::cell::RefCell<Option<std::path::PathBuf>> =
        const { std::cell::RefCell::new(None) };
}

/// Replaces a file, durably. After a crash, either the old or the new file is there, complete.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    #[cfg(test)]
    if FULL_WHILE_EXISTS.with_borrow(|file| file.as_deref().is_some_and(Path::exists)) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let next = path.with_extension("new");
    let mut file = fs::File::create(&next)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&next, path)?;
    let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    sync_directory(parent)
}

/// Syncs a directory, so that files created or renamed in it survive a power cut.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    fs::File::open(path)?.sync_all()
}
