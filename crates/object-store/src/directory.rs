//! A directory as an object store, usually on a network mount.
//!
//! An upload is written and synced in [`UPLOADS`], and then renamed. A crash leaves the old object
//! or the new one, and possibly a temporary file that a later upload removes. Reads and listings
//! change nothing. The root is never created: if it is missing, the mount may be missing.

use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufWriter, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, TryStreamExt};

use crate::threads::Threads;
use crate::{Backend, Call, Listed, StoreError};

/// The folder of unfinished uploads.
pub(crate) const UPLOADS: &str = ".uploads";
/// The suffix of temporary files. No other file is removed from [`UPLOADS`].
const TEMPORARY: &str = ".drave-upload";
/// A temporary file of this age is abandoned. If its upload is still running, the rename fails.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);

pub(crate) struct Directory {
    root: PathBuf,
    threads: Threads,
}

impl Directory {
    pub(crate) fn new(root: PathBuf, threads: Threads) -> Directory {
        Directory { root, threads }
    }

    /// Calls `work` with the root and the key.
    fn run<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
    ) -> Call<'_, T> {
        let (root, key) = (self.root.clone(), key.to_owned());
        let work: Box<dyn FnOnce() -> Result<T, StoreError> + Send> =
            Box::new(move || work(&root, &key).map_err(|error| failure(&root, key, &error)));
        Box::pin(async move { self.threads.run(work).await? })
    }
}

impl Backend for Directory {
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>, _: Option<u32>) -> Call<'a, ()> {
        self.run(key, move |root, key| upload(root, key, &parts))
    }

    fn get<'a>(&'a self, key: &'a str, bytes_max: usize) -> Call<'a, Bytes> {
        self.run(key, move |root, key| {
            let file = File::open(root.join(key))?;
            match file.metadata()?.len() {
                bytes if bytes > bytes_max as u64 => Err(ErrorKind::UnexpectedEof.into()),
                bytes => read(file, 0..bytes),
            }
        })
    }

    fn get_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> Call<'a, Bytes> {
        self.run(key, |root, key| read(File::open(root.join(key))?, range))
    }

    fn size<'a>(&'a self, key: &'a str) -> Call<'a, u64> {
        self.run(key, |root, key| Ok(fs::metadata(root.join(key))?.len()))
    }

    fn delete<'a>(&'a self, key: &'a str) -> Call<'a, ()> {
        self.run(key, |root, key| fs::remove_file(root.join(key)))
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxStream<'a, Result<Listed, StoreError>> {
        let pages = stream::try_unfold(vec![folder.to_owned()], move |mut pending| async move {
            let Some(folder) = pending.pop() else {
                return Ok::<_, StoreError>(None);
            };
            let (objects, folders) = match self.run(&folder, children).await {
                Err(StoreError::NotFound(_)) => Default::default(),
                outcome => outcome?,
            };
            pending.extend(folders);
            Ok(Some((stream::iter(objects.into_iter().map(Ok)), pending)))
        });
        Box::pin(pages.try_flatten())
    }
}

fn failure(root: &Path, key: String, error: &io::Error) -> StoreError {
    let message = format!("{}: {error}", root.join(&key).display());
    match error.kind() {
        ErrorKind::NotFound if root.is_dir() => StoreError::NotFound(key),
        ErrorKind::NotFound => StoreError::Invalid(format!(
            "directory {} does not exist: create or mount it",
            root.display()
        )),
        ErrorKind::UnexpectedEof => StoreError::WrongSize(key),
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => StoreError::Denied(message),
        _ => StoreError::Unavailable(message),
    }
}

fn read(mut file: File, range: Range<u64>) -> io::Result<Bytes> {
    if file.metadata()?.len() < range.end {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    let mut bytes = vec![0; range.end.saturating_sub(range.start) as usize];
    file.seek(SeekFrom::Start(range.start))?;
    file.read_exact(&mut bytes)?;
    Ok(bytes.into())
}

fn upload(root: &Path, key: &str, parts: &[Bytes]) -> io::Result<()> {
    let uploads = root.join(UPLOADS);
    create_folder(&uploads)?;
    if uploads.is_symlink() {
        return Err(io::Error::other(format!(
            "{UPLOADS} is a symbolic link: remove it"
        )));
    }
    let temporary = uploads.join(format!(
        "{:016x}{TEMPORARY}",
        RandomState::new().hash_one(key)
    ));
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o660)
        .open(&temporary)?;
    // Use the new file's modification time as the current time, because the file server's clock may
    // differ from the broker's.
    remove_abandoned(&uploads, file.metadata()?.modified()?);
    let outcome = write(file, parts).and_then(|()| publish(&temporary, root, key));
    outcome.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

fn write(file: File, parts: &[Bytes]) -> io::Result<()> {
    let mut writer = BufWriter::new(file);
    for part in parts {
        writer.write_all(part)?;
    }
    writer.into_inner()?.sync_all()
}

fn publish(temporary: &Path, root: &Path, key: &str) -> io::Result<()> {
    let mut folders = vec![root.to_owned()];
    folders.extend(
        key.match_indices('/')
            .map(|(end, _)| root.join(&key[..end])),
    );
    for folder in &folders[1..] {
        create_folder(folder)?;
    }
    fs::rename(temporary, root.join(key))?;
    // Sync existing folders too: the broker that created them may not have synced them.
    for folder in folders.iter().rev() {
        match File::open(folder)?.sync_all() {
            // Some network file systems cannot sync a directory, and rename synchronously.
            Err(error) if error.kind() == ErrorKind::InvalidInput => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

fn create_folder(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o770).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        outcome => outcome,
    }
}

fn remove_abandoned(uploads: &Path, now: SystemTime) {
    for entry in fs::read_dir(uploads).into_iter().flatten().flatten() {
        let modified = entry.metadata().and_then(|it| it.modified());
        let is_temporary = entry.file_name().to_string_lossy().ends_with(TEMPORARY);
        if is_temporary && modified.is_ok_and(|it| it < now - ABANDONED_AFTER) {
            drop(fs::remove_file(entry.path()));
        }
    }
}

/// The objects and the folders in a folder.
fn children(root: &Path, folder: &str) -> io::Result<(Vec<Listed>, Vec<String>)> {
    let (mut objects, mut folders) = (Vec::new(), Vec::new());
    for entry in fs::read_dir(root.join(folder))? {
        let entry = entry?;
        let key = Path::new(folder)
            .join(entry.file_name())
            .to_string_lossy()
            .into_owned();
        match entry.metadata() {
            Ok(_) if key == UPLOADS => {}
            Ok(metadata) if metadata.is_dir() => folders.push(key),
            Ok(metadata) => objects.push(Listed {
                key,
                bytes: metadata.len(),
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok((objects, folders))
}
