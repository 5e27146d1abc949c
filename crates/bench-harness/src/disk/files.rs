//! A file of the disk: its content, and the backing file while it is open.

use super::content::{Content, Shared};
use super::space::Space;
use crate::poison::Unpoisoned;
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// A file, independent of its names.
#[derive(Debug, Default)]
pub(super) struct FileNode {
    content: Mutex<Content>,
    /// `Some` while any process has the file open.
    open: Mutex<Option<Arc<File>>>,
}

/// Opens a backing file for reading and writing.
fn open(path: &Path) -> io::Result<Arc<File>> {
    Ok(Arc::new(File::options().read(true).write(true).open(path)?))
}

impl FileNode {
    /// Loads an existing backing file.
    pub(super) fn existing(path: &Path, space: &Space) -> io::Result<Self> {
        let content = Content::of(&*open(path)?, space)?;
        Ok(Self {
            content: Mutex::new(content),
            open: Mutex::default(),
        })
    }

    /// Opens the backing file and keeps it open.
    pub(super) fn open_backing(&self, path: &Path) -> io::Result<()> {
        let mut held = self.open.lock().unpoisoned();
        if held.is_none() {
            *held = Some(open(path)?);
        }
        Ok(())
    }

    pub(super) fn close_backing(&self) {
        *self.open.lock().unpoisoned() = None;
    }

    /// Returns the backing file of an open file. Fails if the file is not open.
    pub(super) fn open_file(&self) -> io::Result<Arc<File>> {
        Ok(self.open.lock().unpoisoned().clone().ok_or(Errno::BADF)?)
    }

    /// Returns the backing file, which is opened temporarily if the file is not open.
    pub(super) fn backing(&self, path: &Path) -> io::Result<Arc<File>> {
        match self.open.lock().unpoisoned().clone() {
            Some(file) => Ok(file),
            None => open(path),
        }
    }

    /// Locks the content for `work`.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Content) -> T) -> T {
        work(&mut self.content.lock().unpoisoned())
    }

    /// Drops the saved pages of a deleted file and frees its space.
    pub(super) fn remove(&self, shared: &Shared) {
        let mut content = self.content.lock().unpoisoned();
        content.forget(&shared.images);
        content.free_all(&shared.space);
    }
}
