//! [`Capacity`]: the size of a small disk, whose free space follows the bytes that it holds.

use std::sync::atomic::{AtomicBool, Ordering};

use drave_storage::memory::MemoryDisk;
use drave_storage::{DiskSpace, LogStore};

/// The size of a node's disk. It is preserved across crashes.
#[derive(Debug)]
pub struct Capacity {
    pub bytes: u64,
    /// The bytes that producers must leave free.
    pub reserve_bytes: u64,
    /// Only the entries and the runs of the groups from this id on take space.
    pub first_group: u64,
    /// While this is set, another program has taken all free space.
    pub is_filled: AtomicBool,
}

impl Capacity {
    /// The space that the file system reports.
    pub(crate) fn space(&self, store: &MemoryDisk) -> DiskSpace {
        let free = if self.is_filled.load(Ordering::Relaxed) {
            0
        } else {
            self.bytes.saturating_sub(self.used_bytes(store))
        };
        DiskSpace {
            total: self.bytes,
            free,
        }
    }

    /// The bytes of the entries and the runs in `store`, synced or not.
    pub(crate) fn used_bytes(&self, store: &MemoryDisk) -> u64 {
        let mut groups = store.groups().unwrap();
        groups.retain(|group| group.0 >= self.first_group);
        let mut bytes = 0;
        for group in groups {
            let log = store.log(group).unwrap();
            bytes += log.size_on_disk();
            for run in log.runs().unwrap() {
                let records = log.read_run(run, 0, usize::MAX).unwrap();
                bytes += records.iter().map(|it| it.bytes.len() as u64).sum::<u64>();
            }
        }
        bytes
    }
}
