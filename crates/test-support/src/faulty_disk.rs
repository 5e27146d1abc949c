//! Disks that are slow, hang or have a bad sector. Needs a C compiler, but not root.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Cluster, drave};

/// The switches of the faults. They apply to every broker that runs [`FaultyDisk::binary`].
pub struct FaultyDisk {
    /// Runs the binary under test with `faulty_disk.c` preloaded.
    pub binary: PathBuf,
    /// While this file exists, a read of the text `<bad sector>` fails.
    pub bad_sector: PathBuf,
    /// While this file exists, syncs block.
    pub hung: PathBuf,
    /// While this file exists, each sync takes 300 ms.
    pub slow: PathBuf,
}

impl FaultyDisk {
    /// Creates its files in `dir`.
    pub fn new(dir: &Path) -> FaultyDisk {
        let [library, binary, bad_sector, hung, slow] =
            ["faults.so", "faulty", "bad", "hung", "slow"].map(|it| dir.join(it));
        // Checkouts share this library's build, so it must not contain the path of a checkout.
        let source = dir.join("faults.c");
        fs::write(&source, include_str!("faulty_disk.c")).expect("a writable folder");
        let compiled = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .status();
        assert!(compiled.expect("a C compiler").success());
        let variables =
            format!("LD_PRELOAD={library:?} BAD_SECTOR={bad_sector:?} HUNG={hung:?} SLOW={slow:?}");
        let script = format!("#!/bin/sh\n{variables} exec {:?} \"$@\"\n", drave());
        fs::write(&binary, script).expect("a writable folder");
        fs::set_permissions(&binary, Permissions::from_mode(0o755)).expect("an own file");
        FaultyDisk {
            binary,
            bad_sector,
            hung,
            slow,
        }
    }

    /// Starts `count` brokers whose disks fail together.
    pub fn cluster(count: u16) -> (Cluster, FaultyDisk) {
        let mut cluster = Cluster::prepared(count, &[]);
        let disk = FaultyDisk::new(cluster.dir());
        for node in cluster.nodes_mut() {
            node.set_binary(&disk.binary);
        }
        (cluster.start_all(), disk)
    }

    /// Blocks all syncs while `work` runs.
    pub fn hang_during<T>(&self, work: impl FnOnce() -> T) -> T {
        fs::write(&self.hung, "").expect("a writable folder");
        let result = work();
        fs::remove_file(&self.hung).expect("an own file");
        result
    }
}
