//! Deleting a topic makes writes resume on ext4 of any size, from 256 MiB to 16 TiB.

use crate::cluster::filler::check_deletion_frees_space;
use crate::cluster::small_disk::{self, FileSystem, MIB};

const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;

/// Another process uses all but `free_bytes` of the disk, so that the test writes little. The
/// broker still chooses its file sizes and its reserve by `disk_bytes`.
fn check(disk_bytes: u64, free_bytes: u64) {
    let _alone = crate::lock_machine();
    for (kept, deleted) in [(1, 9), (7, 1)] {
        let file_system = FileSystem::Ext4(disk_bytes);
        let Some((cluster, disk)) = small_disk::prepare(1, 1, file_system, &[]) else {
            return;
        };
        disk.leave_free(free_bytes);
        let (cluster, _disk) = (cluster.start_all(), disk);
        check_deletion_frees_space(&cluster, kept, deleted);
    }
}

#[test]
fn writes_resume_after_a_topic_deletion_on_a_256_mib_disk() {
    check(256 * MIB, 256 * MIB);
}

#[test]
fn writes_resume_after_a_topic_deletion_on_a_512_mib_disk() {
    check(512 * MIB, 512 * MIB);
}

#[test]
fn writes_resume_after_a_topic_deletion_on_a_1_gb_disk() {
    check(1_000_000_000, GIB);
}

#[test]
fn writes_resume_after_a_topic_deletion_on_a_1_5_tib_disk() {
    check(3 * TIB / 2, 6 * GIB);
}

/// The image is a file on ext4, whose file size limit is slightly below 16 TiB.
#[test]
fn writes_resume_after_a_topic_deletion_on_a_16_tib_disk() {
    check(16 * TIB - GIB, 6 * GIB);
}
