//! Quarantines a corrupt or outdated data directory. The directory stays locked while the broker
//! checks that the other brokers have all its data.
//!
//! Nothing is deleted. The directory is renamed to `data.damaged-TIME`, next to the new directory.
//! If it cannot be renamed, because it is a mount point or its parent is not writable, its files
//! are moved to `damaged-TIME` inside the new directory.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::directory::identity::{IDENTITY, Identity, cluster_of, refused};
use crate::directory::layout::{QUARANTINE_PREFIX, STORE, is_kept, lock, pin};
use crate::error::StorageError;
use crate::files::sync_directory;
use crate::pinned::PinnedDirectory;

/// An unusable data directory. It stays locked against other processes until this is dropped.
#[derive(Debug)]
pub struct UnusableDirectory {
    pinned: Arc<PinnedDirectory>,
    /// The configured path, without symbolic links.
    path: PathBuf,
    cluster_id: Option<u128>,
    _lock: File,
}

impl UnusableDirectory {
    /// Locks the directory of this broker. Fails if it is in use or belongs to another broker.
    pub fn lock(path: &Path, broker_id: u32) -> Result<UnusableDirectory, StorageError> {
        let pinned = pin(path)?;
        let lock = lock(&pinned.path)?;
        let cluster_id = cluster_of(&pinned.path, broker_id)?;
        // A symbolic link stays in place; its target is moved.
        let path = fs::canonicalize(path)
            .map_err(|error| refused(path, format!("can't be found: {error}")))?;
        Ok(UnusableDirectory {
            pinned,
            path,
            cluster_id,
            _lock: lock,
        })
    }

    /// The directory's cluster id, if it is still readable.
    pub fn cluster_id(&self) -> Option<u128> {
        self.cluster_id
    }

    /// Bytes that the directory's store occupies on disk.
    pub fn bytes(&self) -> io::Result<u64> {
        store_bytes(&self.pinned.path)
    }

    /// Quarantines the contents and durably leaves an empty directory. Returns the new path.
    pub fn quarantine(self, time: u64) -> Result<PathBuf, StorageError> {
        // A directory can be renamed only by its path.
        self.pinned.check()?;
        let moved = self.move_beside(time).or_else(|beside| {
            tracing::info!(error = %beside, "the data directory can't be renamed, moving its files instead");
            self.move_inside(time)
        });
        moved.map_err(|error| refused(&self.path, format!("cannot be quarantined: {error}")))
    }

    fn move_beside(&self, time: u64) -> io::Result<PathBuf> {
        let mut name = self.path.file_name().unwrap_or_default().to_owned();
        name.push(format!(".{QUARANTINE_PREFIX}{time}"));
        let beside = self.path.with_file_name(name);
        fs::rename(&self.path, &beside)?;
        fs::create_dir(&self.path)?;
        sync_directory(self.path.parent().unwrap_or(&self.path))?;
        Ok(beside)
    }

    fn move_inside(&self, time: u64) -> io::Result<PathBuf> {
        let (directory, folder) = (&self.pinned.path, format!("{QUARANTINE_PREFIX}{time}"));
        let inside = directory.join(&folder);
        fs::create_dir(&inside)?;
        let names = fs::read_dir(directory)?.map(|file| Ok(file?.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.retain(|name| !is_kept(name));
        // The identity moves last, so that after a crash the remaining files are still recognised
        // as this broker's.
        names.sort_by_key(|name| name == IDENTITY);
        for name in names {
            fs::rename(directory.join(&name), inside.join(&name))?;
        }
        sync_directory(&inside)?;
        sync_directory(directory)?;
        Ok(self.path.join(folder))
    }
}

/// The quarantined data in and beside a data directory, each with the time in its name. Blocks.
pub fn quarantined(directory: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let directory = fs::canonicalize(directory)?;
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let beside = format!("{name}.{QUARANTINE_PREFIX}");
    let parent = directory.parent().unwrap_or(&directory);
    let mut found = Vec::new();
    for (folder, prefix) in [
        (directory.as_path(), QUARANTINE_PREFIX),
        (parent, beside.as_str()),
    ] {
        let files = match fs::read_dir(folder) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => continue,
            files => files?,
        };
        for file in files {
            let file = file?;
            let name = file.file_name().to_string_lossy().into_owned();
            let time = name
                .strip_prefix(prefix)
                .and_then(|it| it.parse::<u64>().ok());
            found.extend(time.map(|time| (file.path(), time)));
        }
    }
    Ok(found)
}

/// The part of [`quarantined`] that was outdated, as opposed to corrupt. Blocks.
pub fn quarantined_as_outdated(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = quarantined(directory)?.into_iter().map(|(path, _)| path);
    let outdated = paths.filter(|it| matches!(Identity::read(it), Ok(Some(it)) if it.outdated));
    Ok(outdated.collect())
}

/// Bytes that the store of a data directory occupies on disk. Blocks.
pub fn store_bytes(directory: &Path) -> io::Result<u64> {
    bytes_below(&directory.join(STORE))
}

fn bytes_below(folder: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for file in fs::read_dir(folder)? {
        let file = file?;
        if is_kept(&file.file_name()) {
            continue;
        }
        let metadata = file.metadata()?;
        bytes += if metadata.is_dir() {
            bytes_below(&file.path())?
        } else {
            metadata.blocks() * 512
        };
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DataDirectory;

    fn used_directory(path: &Path) -> u128 {
        let directory = DataDirectory::open_or_format(path, 3).unwrap();
        directory.set_cluster_id(9).unwrap();
        fs::create_dir_all(directory.store_path()).unwrap();
        fs::write(directory.store_path().join("synced"), [7; 10_000]).unwrap();
        directory.directory_id()
    }

    #[test]
    fn a_quarantined_directory_keeps_all_files_and_is_replaced_by_an_empty_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data");
        for inside in [false, true] {
            let before = used_directory(&path);
            if inside {
                fs::create_dir(path.join(".snapshot")).unwrap();
            }
            let held = UnusableDirectory::lock(&path, 3).unwrap();
            assert_eq!(held.cluster_id(), Some(9));
            assert!(held.bytes().unwrap() >= 10_000);
            let in_use = DataDirectory::open_or_format(&path, 3).unwrap_err();
            assert!(in_use.to_string().contains("in use"), "{in_use}");
            let quarantined = if inside {
                let quarantined = held.move_inside(5).unwrap();
                drop(held);
                quarantined
            } else {
                held.quarantine(4).unwrap()
            };
            let expected = ["data.damaged-4", "data/damaged-5"][usize::from(inside)];
            assert_eq!(
                quarantined,
                fs::canonicalize(folder.path().join(expected)).unwrap()
            );
            let new = DataDirectory::open_or_format(&path, 3).unwrap();
            assert_ne!(new.directory_id(), before);
            assert_eq!(
                path.join(".snapshot").exists(),
                inside,
                "`.snapshot` is never moved"
            );
            assert_eq!(new.cluster_id(), None);
            assert!(!new.store_path().exists());
            drop(new);
            let kept = DataDirectory::open_or_format(&quarantined, 3).unwrap();
            assert_eq!(kept.directory_id(), before);
            assert!(kept.store_path().join("synced").exists());
        }
    }

    #[test]
    fn a_directory_that_has_replaced_the_locked_one_is_not_quarantined() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data");
        used_directory(&path);
        let held = UnusableDirectory::lock(&path, 3).unwrap();
        fs::rename(&path, folder.path().join("renamed")).unwrap();
        let replacement = used_directory(&path);
        let refusal = held.quarantine(4).unwrap_err();
        assert!(refusal.to_string().contains("no longer"), "{refusal}");
        assert_eq!(used_directory(&path), replacement);
    }

    #[test]
    fn only_the_owning_broker_locks_a_directory_even_if_its_identity_is_corrupt() {
        let folder = tempfile::tempdir().unwrap();
        used_directory(folder.path());
        let of =
            |broker| UnusableDirectory::lock(folder.path(), broker).map(|held| held.cluster_id());
        assert!(of(4).unwrap_err().to_string().contains("broker 4"));
        let identity = folder.path().join(IDENTITY);
        let text = fs::read_to_string(&identity).unwrap();
        fs::write(&identity, text.replace("cluster_id", "cluster_ie")).unwrap();
        assert_eq!(of(3).unwrap(), None);
        assert!(of(4).is_err());
        fs::write(
            &identity,
            text.replace("\"broker_id\": 3", "\"broker_id\": 7"),
        )
        .unwrap();
        assert!(of(3).is_err());
    }
}
