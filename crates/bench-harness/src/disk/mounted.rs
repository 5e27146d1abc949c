//! Mounts the file system and switches its power on and off.
//!
//! While the power is off, the file system stays mounted and fails every request. This prevents
//! accidental writes to the directory beneath the mount point.

use super::file_system::{Control, FileSystem};
use super::fuse::FuseHandler;
use super::{Loss, Options, Rate, Stats};
use crate::poison::Unpoisoned;
use fuser::{Config, Session, SessionACL};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use tracing::warn;

/// Threads that handle FUSE requests.
const THREADS: usize = 4;

/// Time limit for the FUSE threads to exit after an unmount.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// The thread that runs a FUSE session.
type SessionThread = JoinHandle<io::Result<()>>;

/// A simulated disk. Dropping it unmounts the file system. If the power is on, the backing
/// directory keeps everything that was written, durable or not.
#[derive(Debug)]
pub struct Disk {
    backing: PathBuf,
    at: PathBuf,
    options: Options,
    control: Arc<Control>,
    running: Mutex<Running>,
}

#[derive(Debug)]
struct Running {
    file_system: Arc<FileSystem>,
    session: Option<SessionThread>,
    rng: StdRng,
}

impl Disk {
    /// Mounts the directory `backing` at `at`, an empty directory outside of it. The content of
    /// `backing` is durable; no other process may change it while the power is on.
    ///
    /// # Errors
    ///
    /// Fails without access to /dev/fuse, which requires root, or if one of the directories can't
    /// be used.
    pub fn mount(backing: &Path, at: &Path, options: Options) -> io::Result<Self> {
        let backing = backing.canonicalize()?;
        if at.metadata().is_err_and(|error| is_abandoned(&error)) {
            unmount(at, UnmountFlags::DETACH)?;
        }
        let at = at.canonicalize()?;
        if at.starts_with(&backing) || backing.starts_with(&at) {
            return Err(invalid_input(
                &at,
                "and the backing directory must not contain each other",
            ));
        }
        if at.read_dir()?.next().is_some() {
            return Err(invalid_input(&at, "is not empty"));
        }
        if at.metadata()?.dev() != at.join("..").metadata()?.dev() {
            return Err(invalid_input(&at, "has a file system mounted on it"));
        }
        let control = Arc::new(Control::default());
        let file_system = Arc::new(FileSystem::load(&backing, options, Arc::clone(&control))?);
        let session = start(&file_system, &at)?;
        let running = Mutex::new(Running {
            file_system,
            session: Some(session),
            rng: StdRng::seed_from_u64(options.seed),
        });
        Ok(Self {
            backing,
            at,
            options,
            control,
            running,
        })
    }

    /// Reverts everything that is not durable. From now on every use of the disk fails with
    /// EIO, also through open files, until [`Disk::power_on`]. Meanwhile the backing directory
    /// may be read and changed.
    ///
    /// # Errors
    /// When the power is already off, and on errors of the backing directory.
    pub fn power_cut(&self) -> io::Result<Loss> {
        let mut running = self.running.lock().unpoisoned();
        let Running {
            file_system, rng, ..
        } = &mut *running;
        file_system.cut(rng)
    }

    /// Mounts the disk again after a power cut. Files opened before stay unusable: processes
    /// that use the disk should be restarted.
    ///
    /// # Errors
    /// When the power is already on, and when the disk can't be mounted.
    pub fn power_on(&self) -> io::Result<()> {
        let mut running = self.running.lock().unpoisoned();
        if running.file_system.is_on() {
            return Err(io::Error::other("the disk is already powered on"));
        }
        if let Some(session) = running.session.take() {
            // Removing the old mount drops the kernel's caches.
            detach(&self.at)?;
            join_threads(session);
        }
        let file_system = FileSystem::load(&self.backing, self.options, Arc::clone(&self.control))?;
        running.file_system = Arc::new(file_system);
        let started = start(&running.file_system, &self.at);
        if started.is_err() {
            running.file_system.end()?;
        }
        running.session = Some(started?);
        Ok(())
    }

    /// Makes all earlier writes durable, as a kernel's writeback does after some time (30 s on
    /// Linux). Tools that set up a cluster may sync nothing; after this call, a power cut does not
    /// undo their work.
    ///
    /// # Errors
    ///
    /// Fails if the power is off, if syncs are set to fail, and on errors of the backing directory.
    pub fn sync_all(&self) -> io::Result<()> {
        let running = self.running.lock().unpoisoned();
        // Data written through shared mappings is still in the kernel, and syncfs(2) does not
        // wait for it on FUSE file systems.
        for path in running.file_system.in_use()? {
            match File::open(self.at.join(path)) {
                Ok(file) => file.sync_data()?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        running.file_system.sync_all()
    }

    /// Delays every sync by this time. The default is zero, as on a disk with a battery-backed
    /// cache.
    pub fn set_sync_delay(&self, delay: Duration) {
        *self.control.sync_delay.lock().unpoisoned() = delay;
    }

    /// Limits the disk's throughput and IOPS, so that syncs wait for earlier writes. `None` removes
    /// the limits.
    pub fn set_rate(&self, rate: Option<Rate>) {
        self.control.device.lock().unpoisoned().rate = rate;
    }

    /// Blocks all writes and syncs, or completes the blocked ones. Reads and directory operations
    /// continue, as if they were cached. A process with a blocked request cannot exit.
    pub fn set_hung(&self, is_hung: bool) {
        if is_hung {
            self.control.hang.begin();
        } else {
            self.control.hang.end();
        }
    }

    /// Makes every sync fail with EIO. As in Linux, the affected pages are marked clean:
    /// readers still see them, later syncs succeed without writing them, and a power cut
    /// reverts them unless they were written again.
    pub fn fail_syncs(&self, fail: bool) {
        self.control.fail_syncs.store(fail, Ordering::Relaxed);
    }

    /// Makes hole punching fail with EOPNOTSUPP, as on file systems that don't support it.
    pub fn refuse_holes(&self, refuse: bool) {
        self.control.refuse_holes.store(refuse, Ordering::Relaxed);
    }

    /// Limits the capacity, rounded down to whole pages. With `None`, the capacity is the free
    /// space of the backing file system. Files use space when they are written or preallocated.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.control.space.set_capacity(bytes);
    }

    /// Counters since the disk was mounted.
    pub fn stats(&self) -> Stats {
        Stats {
            syncs: self.control.syncs.load(Ordering::Relaxed),
            bytes_written: self.control.bytes_written.load(Ordering::Relaxed),
            bytes_not_durable: self
                .running
                .lock()
                .unpoisoned()
                .file_system
                .bytes_not_durable(),
        }
    }

    /// Mount point, as an absolute path.
    pub fn path(&self) -> &Path {
        &self.at
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let resumed = catch_unwind(AssertUnwindSafe(|| self.set_hung(false)));
        if resumed.is_err() || self.running.is_poisoned() {
            // A panic here would leave the mount behind.
            if let Err(error) = detach(&self.at) {
                warn!(%error, at = %self.at.display(), "can't unmount a disk");
            }
            return;
        }
        let running = self.running.get_mut().unpoisoned();
        if let Some(session) = running.session.take() {
            // A plain unmount first writes back data from shared mappings.
            let unmounted = unmount(&self.at, UnmountFlags::empty())
                .or_else(|_| detach(&self.at).map_err(|_| Errno::IO));
            if let Err(error) = unmounted {
                warn!(%error, at = %self.at.display(), "can't unmount a disk");
            }
            join_threads(session);
        }
        if let Err(error) = running.file_system.end() {
            warn!(%error, backing = %self.backing.display(), "can't remove the hidden directory of a disk");
        }
    }
}

fn invalid_input(path: &Path, what: &str) -> io::Error {
    let text = format!("{} {what}", path.display());
    io::Error::new(io::ErrorKind::InvalidInput, text)
}

/// Whether the error means that the process that served the mount point was killed.
fn is_abandoned(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::NOTCONN.raw_os_error())
}

/// Mounts the file system and starts the threads that handle requests.
fn start(file_system: &Arc<FileSystem>, at: &Path) -> io::Result<SessionThread> {
    let fuse = File::options().read(true).write(true).open("/dev/fuse");
    let fuse = fuse.map_err(|error| io::Error::new(error.kind(), format!("/dev/fuse: {error}")))?;
    let data = format!(
        "fd={},rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions",
        fuse.as_raw_fd()
    );
    let data = CString::new(data)?;
    let flags = MountFlags::NODEV | MountFlags::NOSUID | MountFlags::NOATIME;
    mount("drave-disk", at, "fuse", flags, data.as_c_str()).map_err(|error| {
        let text = format!(
            "can't mount a FUSE file system at {}: {error}",
            at.display()
        );
        io::Error::new(io::Error::from(error).kind(), text)
    })?;
    let mut config = Config::default();
    config.n_threads = Some(THREADS);
    let served = FuseHandler::new(Arc::clone(file_system));
    let session = Session::from_fd(served, OwnedFd::from(fuse), SessionACL::All, config);
    // Only the threads keep /dev/fuse open. If they all panic, requests fail instead of blocking
    // the brokers forever.
    let spawned = session.and_then(|it| thread::Builder::new().spawn(move || it.run()));
    spawned.inspect_err(|_| {
        if let Err(error) = detach(at) {
            warn!(%error, at = %at.display(), "can't unmount a disk");
        }
    })
}

/// Unmounts a file system that is in use, and drops the kernel's caches.
fn detach(at: &Path) -> io::Result<()> {
    Ok(unmount(at, UnmountFlags::FORCE | UnmountFlags::DETACH)?)
}

/// Waits until the threads have exited, at most [`END_TIMEOUT`].
fn join_threads(session: SessionThread) {
    let begun = Instant::now();
    while !session.is_finished() && begun.elapsed() < END_TIMEOUT {
        thread::sleep(Duration::from_millis(1));
    }
    if !session.is_finished() {
        warn!("a disk is still in use after it was unmounted");
        return;
    }
    match session.join() {
        Ok(Ok(())) => {}
        Ok(Err(error)) => warn!(%error, "the FUSE session of a disk failed"),
        Err(_) => warn!("the FUSE session of a disk panicked"),
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    #[test]
    fn dropping_a_disk_with_a_poisoned_lock_does_not_abort() {
        let (backing, at) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (options, control) = (Options::default(), Arc::new(Control::default()));
        let file_system = FileSystem::load(backing.path(), options, Arc::clone(&control)).unwrap();
        // The disk is not mounted, because that would require root.
        let disk = Disk {
            backing: backing.path().to_owned(),
            at: at.path().to_owned(),
            options,
            control,
            running: Mutex::new(Running {
                file_system: Arc::new(file_system),
                session: None,
                rng: StdRng::seed_from_u64(0),
            }),
        };
        let unwound = catch_unwind(AssertUnwindSafe(|| {
            let _running = disk.running.lock().unpoisoned();
            panic!("a bug in a power cut");
        }));
        assert!(unwound.is_err() && disk.running.is_poisoned());
        // An abort here fails the test.
        assert!(catch_unwind(AssertUnwindSafe(|| disk.stats())).is_err());
        drop(disk);
    }
}
