//! Evicts files from the page cache. Other files of the machine stay cached.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use anyhow::Context;
use rustix::fs::Advice;

/// Syncs and evicts all files below `folder`. Pages that a process has mapped stay cached.
pub(crate) fn sync_and_evict(folder: &Path) -> anyhow::Result<()> {
    for_each_file(folder, &|file| {
        rustix::fs::fsync(file)?;
        evict_file(file)
    })
}

/// Evicts the clean pages of all files below `folder`, without waiting for the dirty ones.
pub(crate) fn evict(folder: &Path) -> anyhow::Result<()> {
    for_each_file(folder, &evict_file)
}

/// Evicts the clean pages of a file.
pub(crate) fn evict_file(file: &File) -> io::Result<()> {
    rustix::fs::fadvise(file, 0, None, Advice::DontNeed).map_err(io::Error::from)
}

type Action = dyn Fn(&File) -> io::Result<()>;

fn for_each_file(folder: &Path, action: &Action) -> anyhow::Result<()> {
    visit(folder, action).with_context(|| {
        let folder = folder.display();
        format!("cannot evict the files in {folder} from the page cache")
    })
}

/// Skips files and directories that a broker deletes meanwhile.
fn visit(folder: &Path, action: &Action) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let visited = match entry.file_type() {
            Ok(kind) if kind.is_dir() => visit(&entry.path(), action),
            Ok(kind) if kind.is_file() => File::open(entry.path()).and_then(|file| action(&file)),
            other => other.map(drop),
        };
        if let Err(error) = visited
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }
    }
    Ok(())
}
