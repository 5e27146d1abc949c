//! A disk in temporary folders, for one test.

use drave_bench::disk::{Disk, Loss, NamesPolicy, Options, Torn};
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::PathBuf;
use tempfile::TempDir;

/// A mounted disk with its folders. The disk is dropped first.
pub(crate) struct Rig {
    pub(crate) disk: Disk,
    pub(crate) backing: TempDir,
    _at: TempDir,
}

/// Mounts a disk, or reports why that is not possible.
pub(crate) fn rig(options: Options) -> Option<Rig> {
    let folder = || tempfile::tempdir().expect("a temporary folder");
    let (backing, at) = (folder(), folder());
    match Disk::mount(backing.path(), at.path(), options) {
        Ok(disk) => Some(Rig {
            disk,
            backing,
            _at: at,
        }),
        Err(error) => {
            let usable = File::options().read(true).write(true).open("/dev/fuse");
            let forbidden = error.kind() == ErrorKind::PermissionDenied;
            assert!(usable.is_err() || forbidden, "mount: {error}");
            skipped(&error.to_string());
            None
        }
    }
}

/// Reports a skipped test on the process's standard error, which the test runner does not
/// capture.
pub(crate) fn skipped(why: &str) {
    let line = format!("\nskipped test: a disk that loses power: {why}\n");
    std::io::stderr()
        .write_all(line.as_bytes())
        .expect("stderr can be written to");
}

/// A disk that loses unsynced content, but no directory entries.
pub(crate) fn plain() -> Option<Rig> {
    rig(Options::default())
}

/// A disk that also loses unsynced directory entries.
pub(crate) fn strict() -> Option<Rig> {
    rig(Options {
        names: NamesPolicy::LostUnlessSynced,
        ..Options::default()
    })
}

/// A disk with torn writes.
pub(crate) fn torn(torn: Torn, seed: u64) -> Option<Rig> {
    rig(Options {
        seed,
        torn,
        ..Options::default()
    })
}

impl Rig {
    /// Path of a file on the disk.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.disk.path().join(name)
    }

    /// Cuts the power and turns it on again.
    pub(crate) fn cut(&self) -> Loss {
        let loss = self.disk.power_cut().expect("a power cut");
        self.disk.power_on().expect("power");
        loss
    }

    /// Creates a file with synced content; its directory entry is not synced.
    pub(crate) fn synced(&self, name: &str, bytes: &[u8]) -> File {
        let mut file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(self.path(name))
            .expect("a new file");
        file.write_all(bytes).expect("written");
        file.sync_all().expect("synced");
        file
    }

    pub(crate) fn sync_folder(&self, name: &str) {
        let folder = File::open(self.path(name)).expect("a folder");
        folder.sync_all().expect("synced");
    }

    pub(crate) fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).expect("a file that can be read")
    }

    /// Sorted names in a directory.
    pub(crate) fn names(&self, folder: &str) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(self.path(folder))
            .expect("a folder")
            .map(|entry| entry.expect("an entry").file_name())
            .map(|name| name.into_string().expect("a name in UTF-8"))
            .collect();
        names.sort();
        names
    }
}
