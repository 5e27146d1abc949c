//! Translates FUSE requests into operations of the file system. The kernel's cache is
//! write-through; only data written through shared mappings arrives later, at msync or when the
//! kernel decides.

use super::file_system::{Change, Creation, Entry, FileSystem};
use super::saved_pages::PAGE_BYTES;
use crate::poison::Unpoisoned;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyLseek, ReplyOpen, ReplyStatfs,
    ReplyWrite, Request, SecurityContext, SetAttr, TimeOrNow, Whence, WriteFlags,
};
use rustix::fs::FallocateFlags;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant, SystemTime};
use tracing::warn;

/// How long the kernel may cache names and attributes. All changes go through the kernel, so
/// they are never stale.
const CACHE_TIMEOUT: Duration = Duration::from_secs(1);

const WRITE_BYTES_MAX: u32 = 1 << 20;

/// Limit for the kernel's background requests, such as read-ahead.
const BACKGROUND_MAX: u16 = 64;

/// The inode generation is constant, because node ids are not reused.
const GENERATION: Generation = Generation(0);

#[derive(Debug)]
pub(super) struct FuseHandler {
    file_system: Arc<FileSystem>,
    /// Entries of each open directory, as of the last time it was opened or rewound.
    listings: Mutex<HashMap<u64, Arc<Vec<Entry>>>>,
    last_listing: AtomicU64,
}

impl FuseHandler {
    pub(super) fn new(file_system: Arc<FileSystem>) -> Self {
        Self {
            file_system,
            listings: Mutex::default(),
            last_listing: AtomicU64::new(0),
        }
    }

    /// Syncs after the configured delay, without blocking other requests.
    fn sync(
        &self,
        reply: ReplyEmpty,
        sync: impl FnOnce(&FileSystem) -> io::Result<()> + Send + 'static,
    ) {
        let control = &self.file_system.control;
        let delay = *control.sync_delay.lock().unpoisoned()
            + control.device.lock().unpoisoned().synced(Instant::now());
        let file_system = Arc::clone(&self.file_system);
        let request = move || reply_empty(reply, sync(&file_system));
        if delay.is_zero() {
            return control.hang.submit(request);
        }
        let control = Arc::clone(control);
        let slowly = move || {
            thread::sleep(delay);
            control.hang.submit(request);
        };
        // Dropping the reply makes the sync fail.
        if let Err(error) = thread::Builder::new()
            .name("slow-sync".into())
            .spawn(slowly)
        {
            warn!(%error, "can't start a thread for a delayed sync");
        }
    }
}

fn reply_empty(reply: ReplyEmpty, result: io::Result<()>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error.into()),
    }
}

fn reply_entry(reply: ReplyEntry, result: io::Result<FileAttr>) {
    match result {
        Ok(attr) => reply.entry(&CACHE_TIMEOUT, &attr, GENERATION),
        Err(error) => reply.error(error.into()),
    }
}

fn reply_attr(reply: ReplyAttr, result: io::Result<FileAttr>) {
    match result {
        Ok(attr) => reply.attr(&CACHE_TIMEOUT, &attr),
        Err(error) => reply.error(error.into()),
    }
}

fn creation(owner: Owner, mode: Mode) -> Creation {
    let (mode, owner) = (mode.bits().into(), (owner.uid, owner.gid));
    Creation { mode, owner }
}

#[expect(
    clippy::disallowed_methods,
    reason = "file timestamps use the wall clock"
)]
fn time(time: TimeOrNow) -> SystemTime {
    match time {
        TimeOrNow::SpecificTime(time) => time,
        TimeOrNow::Now => SystemTime::now(),
    }
}

impl Filesystem for FuseHandler {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let wanted = InitFlags::FUSE_PARALLEL_DIROPS | InitFlags::FUSE_ASYNC_DIO;
        let refused = |_| io::Error::other("the kernel rejected the FUSE settings");
        let offered = config.capabilities() & wanted;
        config.add_capabilities(offered).map_err(|_| refused(0))?;
        config.set_max_write(WRITE_BYTES_MAX).map_err(refused)?;
        let background = config.set_max_background(BACKGROUND_MAX);
        background.map_err(|_| refused(0))?;
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        reply_entry(reply, self.file_system.lookup(parent.0, name));
    }

    fn forget(&self, _: &Request, _: INodeNo, _: u64) {}

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply_attr(reply, self.file_system.getattr(ino.0));
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        new: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let change = Change {
            mode: new.mode.map(|it| it.bits().into()),
            uid: new.uid,
            gid: new.gid,
            size: new.size,
            accessed: new.atime.map(time),
            modified: new.mtime.map(time),
        };
        reply_attr(reply, self.file_system.setattr(ino.0, change));
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        match self.file_system.readlink(ino.0) {
            Ok(to) => reply.data(to.as_os_str().as_bytes()),
            Err(error) => reply.error(error.into()),
        }
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        _: Mode,
        _: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        if kind != FileType::RegularFile {
            return reply.error(Errno::EPERM);
        }
        let new = creation(owner, mode);
        reply_entry(reply, self.file_system.mknod(parent.0, name, new));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let new = creation(owner, mode);
        reply_entry(reply, self.file_system.mkdir(parent.0, name, new));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(reply, self.file_system.unlink(parent.0, name));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(reply, self.file_system.rmdir(parent.0, name));
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        reply_entry(reply, self.file_system.symlink(parent.0, name, target));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !(flags - RenameFlags::RENAME_NOREPLACE).is_empty() {
            return reply.error(Errno::EINVAL);
        }
        let (from, to) = ((parent.0, name), (newparent.0, newname));
        reply_empty(reply, self.file_system.rename(from, to, flags.is_empty()));
    }

    fn link(
        &self,
        _: &Request,
        ino: INodeNo,
        newparent: INodeNo,
        newname: &OsStr,
        reply: ReplyEntry,
    ) {
        reply_entry(reply, self.file_system.link(ino.0, newparent.0, newname));
    }

    fn open(&self, _: &Request, ino: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        match self.file_system.open(ino.0) {
            Ok(()) => reply.opened(FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE),
            Err(error) => reply.error(error.into()),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let new = creation(owner, mode);
        match self.file_system.create(parent.0, name, new) {
            Ok(attr) => {
                let flags = FopenFlags::FOPEN_KEEP_CACHE;
                reply.created(&CACHE_TIMEOUT, &attr, GENERATION, FileHandle(0), flags);
            }
            Err(error) => reply.error(error.into()),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.file_system.read(ino.0, offset, size) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        // For `O_SYNC` and `O_DSYNC`, the kernel sends a sync after the write.
        let write = move |file_system: &FileSystem, data: &[u8]| match file_system
            .write(ino.0, offset, data)
        {
            Ok(written) => reply.written(written),
            Err(error) => reply.error(error.into()),
        };
        let hang = &self.file_system.control.hang;
        if !hang.is_active() {
            return write(&self.file_system, data);
        }
        let (file_system, data) = (Arc::clone(&self.file_system), data.to_vec());
        hang.submit(move || write(&file_system, &data));
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.error(Errno::ENOSYS);
    }

    fn release(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        reply_empty(reply, self.file_system.close(ino.0));
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.sync(reply, move |file_system| file_system.sync(ino.0));
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.sync(reply, move |file_system| file_system.sync_folder(ino.0));
    }

    fn opendir(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        match self.file_system.entries(ino.0) {
            Ok(entries) => {
                let handle = self.last_listing.fetch_add(1, Ordering::Relaxed);
                self.listings
                    .lock()
                    .unpoisoned()
                    .insert(handle, Arc::new(entries));
                reply.opened(FileHandle(handle), FopenFlags::empty());
            }
            Err(error) => reply.error(error.into()),
        }
    }

    fn readdir(
        &self,
        _: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        if offset == 0 {
            match self.file_system.entries(ino.0) {
                Ok(entries) => {
                    let entries = Arc::new(entries);
                    self.listings.lock().unpoisoned().insert(handle.0, entries);
                }
                Err(error) => return reply.error(error.into()),
            }
        }
        let Some(entries) = self.listings.lock().unpoisoned().get(&handle.0).cloned() else {
            return reply.error(Errno::EBADF);
        };
        for ((id, kind, name), next) in entries.iter().zip(1..).skip(offset as usize) {
            if reply.add(INodeNo(*id), next, *kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.listings.lock().unpoisoned().remove(&handle.0);
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        const FILES: u64 = 1 << 30;
        const NAME_BYTES_MAX: u32 = 255;
        let page = PAGE_BYTES as u32;
        match self.file_system.capacity() {
            Ok((pages, free)) => {
                reply.statfs(pages, free, free, FILES, FILES, page, NAME_BYTES_MAX, page);
            }
            Err(error) => reply.error(error.into()),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let mode = FallocateFlags::from_bits_retain(mode.bits() as u32);
        reply_empty(
            reply,
            self.file_system.fallocate(ino.0, mode, offset, length),
        );
    }

    fn lseek(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        match self.file_system.seek(ino.0, offset, whence == Whence::Data) {
            Ok(found) => reply.offset(found),
            Err(error) => reply.error(error.into()),
        }
    }

    fn getxattr(&self, _: &Request, _: INodeNo, _: &OsStr, _: u32, reply: fuser::ReplyXattr) {
        reply.error(Errno::ENOSYS);
    }

    fn access(&self, _: &Request, _: INodeNo, _: fuser::AccessFlags, reply: ReplyEmpty) {
        reply.error(Errno::ENOSYS);
    }
}
