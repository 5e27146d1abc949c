//! Mounts size-limited file systems for a broker's data directory.
//!
//! Mounting requires root; otherwise the tests are skipped with a message.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Cluster, Node};

pub const MIB: u64 = 1 << 20;

/// A file system, with its size in bytes.
#[derive(Clone, Copy, Debug)]
pub enum FileSystem {
    Tmpfs(u64),
    /// Backed by a sparse file, so it may be larger than the machine's disk.
    Ext4(u64),
}

/// A mounted file system, unmounted on drop.
pub struct SmallDisk {
    root: PathBuf,
}

impl SmallDisk {
    /// Mounts an empty file system on `root`; `None` where that is not possible.
    fn mount(root: &Path, file_system: FileSystem) -> Option<SmallDisk> {
        fs::create_dir_all(root).expect("a mount point");
        let mounted = match file_system {
            FileSystem::Tmpfs(bytes) => {
                let size = format!("size={bytes}");
                run(
                    "mount",
                    &["-t", "tmpfs", "-o", &size, "drave-test"],
                    &[root],
                )
            }
            FileSystem::Ext4(bytes) => mount_ext4(root, bytes),
        };
        if let Err(error) = mounted {
            super::skipped(
                "a full disk",
                &format!("can't mount {file_system:?}: {error}"),
            );
            return None;
        }
        Some(SmallDisk {
            root: root.to_owned(),
        })
    }

    /// Puts the data directory of a broker that has not started yet on a new file system.
    pub fn under(node: &Node, file_system: FileSystem) -> Option<SmallDisk> {
        let data = node.data();
        let disk = SmallDisk::mount(&data.with_file_name("disk"), file_system)?;
        fs::create_dir(disk.root.join("data")).expect("a data directory");
        std::os::unix::fs::symlink(disk.root.join("data"), data).expect("a link to it");
        Some(disk)
    }

    /// Changes the size of a tmpfs.
    pub fn resize(&self, bytes: u64) {
        let options = format!("remount,size={bytes}");
        run("mount", &["-o", &options], &[&self.root]).expect("a resized tmpfs");
    }

    /// Free bytes according to the file system.
    pub fn free_bytes(&self) -> u64 {
        let printed = run("stat", &["-f", "-c", "%a %S"], &[&self.root]).expect("statfs");
        let numbers = printed
            .split_whitespace()
            .map(|it| it.parse::<u64>().expect("a number"));
        numbers.product()
    }

    /// Fills the disk as another process would, until about `bytes` are free.
    pub fn leave_free(&self, bytes: u64) {
        let file = self.foreign_file();
        let taken = fs::metadata(&file).map_or(0, |file| file.len());
        let more = self.free_bytes().saturating_sub(bytes);
        if more > 0 {
            let (offset, length) = (taken.to_string(), more.to_string());
            run("fallocate", &["-o", &offset, "-l", &length], &[&file]).expect("a large file");
        }
    }

    /// Fills the disk as another process would, until a write fails.
    pub fn fill_completely(&self) {
        self.leave_free(4 * MIB);
        let file = File::options()
            .create(true)
            .append(true)
            .open(self.foreign_file());
        let mut file = file.expect("a file");
        let error = (0..16 * MIB / 4096).find_map(|_| file.write_all(&[1; 4096]).err());
        assert_eq!(
            error.map(|error| error.kind()),
            Some(ErrorKind::StorageFull)
        );
    }

    fn foreign_file(&self) -> PathBuf {
        self.root.join("another-program")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A lazy unmount, since a broker that is exiting may still have open files.
        run("umount", &["-l"], &[&self.root]).ok();
    }
}

fn mount_ext4(root: &Path, bytes: u64) -> std::io::Result<String> {
    let image = root.with_extension("image");
    File::create(&image)?.set_len(bytes)?;
    let lazy = "lazy_itable_init=1,lazy_journal_init=1,nodiscard";
    let inodes = (bytes / (4 * MIB)).max(4_096).to_string();
    let format = [
        "-q", "-m0", "-b4096", "-N", &inodes, "-J", "size=16", "-E", lazy,
    ];
    let mounted = run("mkfs.ext4", &format, &[&image])
        .and_then(|_| run("mount", &["-o", "loop,noinit_itable"], &[&image, root]));
    // The loop device keeps the file until the unmount.
    fs::remove_file(&image)?;
    mounted
}

/// Runs a program and returns its output.
fn run(program: &str, flags: &[&str], paths: &[&Path]) -> std::io::Result<String> {
    let output = Command::new(program).args(flags).args(paths).output()?;
    if !output.status.success() {
        let printed = String::from_utf8_lossy(&output.stderr);
        return Err(std::io::Error::other(format!(
            "{program}: {}",
            printed.trim()
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Configures brokers without starting them. Broker `id` has its data on a new file system.
/// Destructure the result in order, so that the disk is unmounted before its folder is deleted.
pub fn prepare(
    count: u16,
    id: i32,
    file_system: FileSystem,
    flags: &[&str],
) -> Option<(Cluster, SmallDisk)> {
    let cluster = Cluster::prepared(count, flags);
    let disk = SmallDisk::under(cluster.node(id), file_system)?;
    Some((cluster, disk))
}

/// Starts a single broker on a new file system.
pub fn start(file_system: FileSystem, flags: &[&str]) -> Option<(Cluster, SmallDisk)> {
    let (cluster, disk) = prepare(1, 1, file_system, flags)?;
    Some((cluster.start_all(), disk))
}
