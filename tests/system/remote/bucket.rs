//! Inspects the directory behind a `file://` URL, and injects faults into it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use drave_remote::catalog::Catalog;
use drave_remote::format::{CATALOG_FOLDER, Key};

use crate::cluster::corruption::files;
use crate::cluster::kafka::eventually;

#[derive(Clone)]
pub(super) struct Bucket(pub PathBuf);

impl Bucket {
    pub(super) fn create(parent: &Path) -> Bucket {
        let path = parent.join("bucket");
        fs::create_dir_all(&path).unwrap();
        Bucket(path)
    }

    pub(super) fn url(&self) -> String {
        format!("file://{}", self.0.display())
    }

    /// The checksum of every file. No broker may be writing.
    pub(super) fn fingerprint(&self) -> BTreeMap<PathBuf, u32> {
        let entry = |path: PathBuf| {
            (
                path.clone(),
                crc_fast::crc32_iscsi(&fs::read(path).unwrap()),
            )
        };
        files(&self.0).into_iter().map(entry).collect()
    }

    /// The complete data objects that contain `text`, each with the position of the text.
    pub(super) fn find(&self, text: &str) -> Vec<(PathBuf, u64)> {
        let list = |folder: PathBuf| {
            fs::read_dir(folder)
                .into_iter()
                .flatten()
                .flatten()
                .map(|it| it.path())
        };
        let objects = list(self.0.join("data")).flat_map(list);
        let complete = objects.filter(|it| it.is_file() && !it.to_string_lossy().contains('#'));
        complete
            .filter_map(|path| {
                let position = fs::read(&path)
                    .ok()?
                    .windows(text.len())
                    .position(|it| it == text.as_bytes())?;
                Some((path, position as u64))
            })
            .collect()
    }

    /// The catalogs that the collector has not deleted yet.
    pub(super) fn catalogs(&self) -> Vec<Catalog> {
        let read = |file: fs::DirEntry| match Key::parse(&format!(
            "{CATALOG_FOLDER}/{}",
            file.file_name().display()
        ))? {
            Key::Catalog(id) => {
                Some(Catalog::decode(id, &fs::read(file.path()).ok()?, &[]).unwrap())
            }
            Key::Data(_) => None,
        };
        let files = fs::read_dir(self.0.join(CATALOG_FOLDER)).unwrap();
        files.flatten().filter_map(read).collect()
    }

    /// Waits until exactly one object contains `text`. A repeated upload leaves two for a while.
    pub(super) fn object_with(&self, text: &str) -> Object {
        let [(path, position)] = eventually(&format!("one object with {text}"), || {
            self.find(text).try_into().ok()
        });
        Object {
            content: fs::read(&path).unwrap(),
            path,
            position,
        }
    }

    pub(super) fn wait_deleted(&self, text: &str) {
        eventually(&format!("the deletion of the objects with {text}"), || {
            self.find(text).is_empty().then_some(())
        });
    }

    /// Adds an object that no partition references, and waits until the collector has deleted it.
    pub(super) fn wait_collection(&self) {
        let orphan = self.add_orphan();
        eventually("the deletion of an orphan", || {
            (!orphan.exists()).then_some(())
        });
    }

    pub(super) fn add_orphan(&self) -> PathBuf {
        let nonce = uuid::Uuid::new_v4().simple().to_string();
        let path = self
            .0
            .join(format!("data/{}/{:016x}-{nonce}", &nonce[..2], 1));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "orphan").unwrap();
        path
    }

    /// Makes every call fail with ENOTDIR, which unlike a missing permission also affects root.
    pub(super) fn disconnect(&self) {
        fs::rename(&self.0, self.0.with_extension("away")).unwrap();
        fs::write(&self.0, "").unwrap();
    }

    pub(super) fn reconnect(&self) {
        fs::remove_file(&self.0).unwrap();
        fs::rename(self.0.with_extension("away"), &self.0).unwrap();
    }
}

/// A data object with its original content.
pub(super) struct Object {
    pub path: PathBuf,
    /// The position of the search text within the object.
    pub position: u64,
    pub content: Vec<u8>,
}

impl Object {
    pub(super) fn name(&self) -> &str {
        self.path.file_name().unwrap().to_str().unwrap()
    }

    /// Replaces the object by a FIFO without a writer, so that a read never returns.
    pub(super) fn hang(&self) {
        fs::remove_file(&self.path).unwrap();
        assert!(
            Command::new("mkfifo")
                .arg(&self.path)
                .status()
                .unwrap()
                .success()
        );
    }

    pub(super) fn repair(&self) {
        let temporary = self.path.with_extension("repaired");
        fs::write(&temporary, &self.content).unwrap();
        fs::rename(temporary, &self.path).unwrap();
    }
}
