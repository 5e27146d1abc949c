//! Pins a directory, so that its files stay the same if its path is mounted over, unmounted,
//! renamed or relinked.
//!
//! RocksDB accepts only paths, so all files are accessed through `/proc/self/fd/N`. The descriptor
//! stays open until the process exits: the threads of the store and of RocksDB can outlive any
//! owner, and a reused number would lead them into another directory. Messages pass through
//! [`with_configured_paths`].

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{self, Path, PathBuf};
use std::sync::{Arc, Mutex};

use drave_primitives::Unpoisoned;

const PREFIX: &str = "/proc/self/fd/";

/// All pinned directories, with the most recently opened one last. A broker pins its data
/// directory and its store. The lock is not held during disk I/O.
static PINNED: Mutex<Vec<Arc<PinnedDirectory>>> = Mutex::new(Vec::new());

/// An open directory.
#[derive(Debug)]
pub struct PinnedDirectory {
    file: File,
    /// The path for all file access.
    pub(crate) path: PathBuf,
    /// The path for messages.
    pub(crate) configured: PathBuf,
    /// A relative path would miss a mount over the working directory.
    absolute: PathBuf,
    parent: Option<Arc<PinnedDirectory>>,
}

/// The path of a data directory has changed its target.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} is no longer the directory that this broker opened: it was mounted over, unmounted, \
     renamed, relinked or deleted. Check that the right disk is mounted, and start the broker again",
    .0.display()
)]
pub struct DirectoryReplaced(PathBuf);

impl PinnedDirectory {
    pub(crate) fn open(configured: &Path) -> io::Result<Arc<PinnedDirectory>> {
        PinnedDirectory::open_at(configured, configured, None)
    }

    /// Pins a subdirectory, which can be a mount point or a link too.
    pub(crate) fn child(self: &Arc<Self>, name: &str) -> io::Result<Arc<PinnedDirectory>> {
        let (at, configured) = (self.path.join(name), self.configured.join(name));
        PinnedDirectory::open_at(&at, &configured, Some(self.clone()))
    }

    fn open_at(
        at: &Path,
        configured: &Path,
        parent: Option<Arc<PinnedDirectory>>,
    ) -> io::Result<Arc<PinnedDirectory>> {
        let mut options = File::options();
        let file = (options.read(true).custom_flags(libc::O_DIRECTORY)).open(at)?;
        let mut path = PathBuf::from(format!("{PREFIX}{}", file.as_raw_fd()));
        if !leads_to(&path, &file).unwrap_or(false) {
            tracing::warn!(
                "/proc is not mounted, so the broker could overwrite a disk that is mounted over \
                 its data directory; mount /proc"
            );
            path = configured.to_owned();
        }
        let mut known = PINNED.lock().unpoisoned().clone().into_iter();
        let known = known
            .find(|it| it.configured == configured && leads_to(&path, &it.file).unwrap_or(false));
        let pinned = known.unwrap_or(Arc::new(PinnedDirectory {
            file,
            path,
            configured: configured.to_owned(),
            absolute: path::absolute(configured)?,
            parent,
        }));
        let mut all = PINNED.lock().unpoisoned();
        all.retain(|it| !Arc::ptr_eq(it, &pinned));
        all.push(pinned.clone());
        Ok(pinned)
    }

    /// Fails if the configured path leads to another directory, or to none. Other errors, such as
    /// those of a failing disk, do not show a change. Blocks.
    pub fn check(&self) -> Result<(), DirectoryReplaced> {
        self.parent.as_ref().map_or(Ok(()), |it| it.check())?;
        match leads_to(&self.absolute, &self.file).map_err(|error| error.kind()) {
            Ok(false) | Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Err(DirectoryReplaced(self.configured.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Checks the directory that this process has opened last. Blocks.
    pub fn check_latest() -> Result<(), DirectoryReplaced> {
        let latest = PINNED.lock().unpoisoned().last().cloned();
        latest.map_or(Ok(()), |it| it.check())
    }
}

/// Reads both inode numbers each time, because an overlay file system can change them.
fn leads_to(path: &Path, file: &File) -> io::Result<bool> {
    let (found, open) = (fs::metadata(path)?, file.metadata()?);
    Ok((found.dev(), found.ino()) == (open.dev(), open.ino()))
}

/// Replaces the pinned paths in a message with the paths that the operator has configured.
pub fn with_configured_paths(message: &dyn Display) -> String {
    let message = message.to_string();
    let mut parts = message.split(PREFIX);
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|it: char| it.is_ascii_digit());
        let path = PathBuf::from(format!("{PREFIX}{}", &part[..part.len() - rest.len()]));
        let all = PINNED.lock().unpoisoned();
        let pinned = all.iter().find(|it| it.path == path);
        shown += &pinned.map_or(&path, |it| &it.configured).to_string_lossy();
        shown += rest;
    }
    shown
}
