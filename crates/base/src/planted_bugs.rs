//! Bugs of this crate that a test build can switch on, to check that the tests find them; see
//! [`drave_planted_bugs`].

use drave_planted_bugs::PlantedBug;
use rustix::process::{Signal, getpid, kill_process};

/// A leader serves records that are not committed.
pub const READ_UNCOMMITTED: PlantedBug = PlantedBug::named("read-uncommitted");

/// A new leader has lost the state of idempotent producers.
pub const FORGET_PRODUCERS: PlantedBug = PlantedBug::named("forget-producers");

/// A batch that times out in the append queue does not keep its producer's next batch out of the log.
pub const OVERTAKE_FAILED_BATCHES: PlantedBug = PlantedBug::named("overtake-failed-batches");

/// The end of a transaction counts as written in a partition before its marker is committed there.
pub const ACKNOWLEDGE_MARKER_EARLY: PlantedBug = PlantedBug::named("acknowledge-marker-early");

/// A delayed marker ends the producer's next transaction in a partition.
pub const LATE_MARKERS: PlantedBug = PlantedBug::named("late-markers");

/// A delayed marker commits or drops the offsets of the producer's next transaction.
pub const LATE_OFFSET_MARKERS: PlantedBug = PlantedBug::named("late-offset-markers");

/// The controller applies every copy of a retried request.
pub const REPEAT_REQUESTS: PlantedBug = PlantedBug::named("repeat-requests");

/// A planned reassignment is applied although its premises no longer hold.
pub const IGNORE_PREMISES: PlantedBug = PlantedBug::named("ignore-premises");

/// A transaction's offset commits are visible before the transaction commits or aborts.
pub const SHOW_PENDING_OFFSETS: PlantedBug = PlantedBug::named("show-pending-offsets");

/// A fenced producer can still write in transactions.
pub const ACCEPT_ZOMBIES: PlantedBug = PlantedBug::named("accept-zombies");

/// A transactional offset commit checks its member before the transaction is verified, not after.
pub const CHECK_COMMITTER_EARLY: PlantedBug = PlantedBug::named("check-committer-early");

/// A leader delivers records to a paused share group if its metadata is older than the pause.
pub const IGNORE_PAUSE_FENCE: PlantedBug = PlantedBug::named("ignore-pause-fence");

/// The first compaction removes a tombstone, before slow consumers have read it.
pub const FORGET_DELETIONS: PlantedBug = PlantedBug::named("forget-deletions");

/// The leader lets tombstones expire although other replicas still serve the deleted values.
pub const SETTLE_ALONE: PlantedBug = PlantedBug::named("settle-alone");

/// A replica keeps its own compacted records, and copies only the later ones from another replica.
pub const MIX_SOURCES: PlantedBug = PlantedBug::named("mix-sources");

/// Share consumers get a response to their acknowledgements before these are committed.
pub const ACKNOWLEDGE_SHARES_EARLY: PlantedBug = PlantedBug::named("acknowledge-shares-early");

/// A fetch by one member of a share group releases the record locks of all other members.
pub const FORGET_LOCKS: PlantedBug = PlantedBug::named("forget-locks");
/// A share group redelivers a failed record without its retry backoff.
pub const IGNORE_BACKOFF: PlantedBug = PlantedBug::named("ignore-backoff");
/// A share group delivers a key's next record before the previous record is settled.
pub const FREE_KEY_AT_DELIVERY: PlantedBug = PlantedBug::named("free-key-at-delivery");
/// A share group delivers a record before its timestamp.
pub const IGNORE_TIMESTAMPS: PlantedBug = PlantedBug::named("ignore-timestamps");
/// A mirror checks the sequence numbers of imported batches, which have gaps after compaction.
pub const CHECK_IMPORTED_SEQUENCES: PlantedBug = PlantedBug::named("check-imported-sequences");
/// A mirror copies group offsets with the source's leader epochs.
pub const COPY_SOURCE_EPOCHS: PlantedBug = PlantedBug::named("copy-source-epochs");
/// A mirrored partition that is copied again begins with the first leader epoch.
pub const RESET_EPOCH_AT_RESYNC: PlantedBug = PlantedBug::named("reset-epoch-at-resync");
/// A mirror discards a partition copy that had caught up, as if it were the initial copy.
pub const RESTART_COMPLETE_COPY: PlantedBug = PlantedBug::named("restart-complete-copy");
/// A promoted partition remembers the source's producers.
pub const KEEP_IMPORTED_PRODUCERS: PlantedBug = PlantedBug::named("keep-imported-producers");
/// A promotion takes the source's high watermark for the end of its log.
pub const IGNORE_SOURCE_LOG_END: PlantedBug = PlantedBug::named("ignore-source-log-end");
/// A mirror ignores the offsets that groups commit in the source for a promoted topic.
pub const IGNORE_LATE_COMMITS: PlantedBug = PlantedBug::named("ignore-late-commits");
/// A mirror ignores the source's share groups.
pub const IGNORE_SHARE_GROUPS: PlantedBug = PlantedBug::named("ignore-share-groups");
/// A new controller ignores a mirror's stored comparison with its source.
pub const FORGET_COMPARISON: PlantedBug = PlantedBug::named("forget-comparison");
/// A backup uploads the positions of connectors together with their records.
pub const UNORDERED_POSITIONS: PlantedBug = PlantedBug::named("unordered-positions");
/// The collector ignores the uploaded positions that a catalog holds back.
pub const COLLECT_HELD_POSITIONS: PlantedBug = PlantedBug::named("collect-held-positions");

/// Local records are deleted when their upload has only been prepared.
pub const EVICT_BEFORE_COMMIT: PlantedBug = PlantedBug::named("evict-before-commit");
/// An upload that was prepared in an earlier term can be committed.
pub const COMMIT_LATE_UPLOAD: PlantedBug = PlantedBug::named("commit-late-upload");
/// A repacked page keeps the object stamps of the original page, so the garbage collector misses
/// its new blocks.
pub const REPACK_KEEPS_STAMPS: PlantedBug = PlantedBug::named("repack-keeps-stamps");
/// The collector deletes a sparse object when it requests the repack.
pub const DELETE_BEFORE_REPACK: PlantedBug = PlantedBug::named("delete-before-repack");
/// A backup takes the new log of a resynced partition for a continuation of the old log.
pub const IGNORE_RESYNC: PlantedBug = PlantedBug::named("ignore-resync");
/// A backup reads all group offsets while transaction commits are paused.
pub const READ_OFFSETS_IN_PAUSE: PlantedBug = PlantedBug::named("read-offsets-in-pause");
/// A snapshot of group offsets includes the commits that follow it.
pub const LEAK_INTO_SNAPSHOT: PlantedBug = PlantedBug::named("leak-into-snapshot");
/// Retention deletes records up to a step before they expire.
pub const EXPIRE_A_STEP_EARLY: PlantedBug = PlantedBug::named("expire-a-step-early");

/// Retention deletes records that a backup has pinned for its consistent point.
pub const EXPIRE_PINNED: PlantedBug = PlantedBug::named("expire-pinned");
/// The account of a restore omits the records that groups read again after a rewind.
pub const IGNORE_REWINDS: PlantedBug = PlantedBug::named("ignore-rewinds");
/// A backup takes its consistent snapshot of offsets without pausing transaction commits.
pub const SKIP_COMMIT_PAUSE: PlantedBug = PlantedBug::named("skip-commit-pause");
/// A restore leaves the input that groups have yet to read to the topic's usual retention.
pub const EXPIRE_RESTORED_INPUT: PlantedBug = PlantedBug::named("expire-restored-input");
/// Retention ignores a group of `retention.groups` while its coordinator does not respond.
pub const IGNORE_SILENT_GROUPS: PlantedBug = PlantedBug::named("ignore-silent-groups");
/// The newest catalog is selected from the bucket listing alone.
pub const TRUST_LISTING: PlantedBug = PlantedBug::named("trust-listing");

/// Crash points after each step of compaction.
pub mod last_step {
    use super::PlantedBug;

    /// The leader has committed a permit.
    pub const PERMITTED: PlantedBug = PlantedBug::named("end-after-permit");
    /// The broker has read the keys of a pass.
    pub const READ: PlantedBug = PlantedBug::named("end-after-keys");
    /// The broker has written a piece.
    pub const WRITTEN: PlantedBug = PlantedBug::named("end-after-batches");
    /// The broker serves reads from a new piece.
    pub const REPLACED: PlantedBug = PlantedBug::named("end-after-replacement");
    /// The broker has deleted a replaced piece.
    pub const DELETED: PlantedBug = PlantedBug::named("end-after-deletion");
    /// The broker has stored its new clean point.
    pub const COMPLETE: PlantedBug = PlantedBug::named("end-after-pass");
    /// The leader knows that all members have completed a permit.
    pub const COLLECTED: PlantedBug = PlantedBug::named("end-after-reports");

    #[cfg(feature = "planted-bugs")]
    pub(super) const ALL: [PlantedBug; 7] = [
        PERMITTED, READ, WRITTEN, REPLACED, DELETED, COMPLETE, COLLECTED,
    ];
}

/// Kills the process as `kill -9` does, if this crash point is enabled.
pub fn crash_after(step: PlantedBug) {
    if step.is_planted() {
        let killed = kill_process(getpid(), Signal::KILL);
        unreachable!("the process survived SIGKILL: {killed:?}");
    }
}

/// Builds without the feature have no planted bugs.
#[cfg(not(feature = "planted-bugs"))]
pub fn check(_: &[PlantedBug]) -> anyhow::Result<()> {
    Ok(())
}

/// Prints the enabled bug. Fails if the bug's name is declared neither in this file nor in
/// `others`.
#[cfg(feature = "planted-bugs")]
pub fn check(others: &[PlantedBug]) -> anyhow::Result<()> {
    let bugs = [
        READ_UNCOMMITTED,
        FORGET_PRODUCERS,
        OVERTAKE_FAILED_BATCHES,
        ACKNOWLEDGE_MARKER_EARLY,
        LATE_MARKERS,
        REPEAT_REQUESTS,
        IGNORE_PREMISES,
        LATE_OFFSET_MARKERS,
        SHOW_PENDING_OFFSETS,
        ACCEPT_ZOMBIES,
        CHECK_COMMITTER_EARLY,
        IGNORE_PAUSE_FENCE,
        FORGET_DELETIONS,
        SETTLE_ALONE,
        MIX_SOURCES,
        ACKNOWLEDGE_SHARES_EARLY,
        FORGET_LOCKS,
        IGNORE_BACKOFF,
        FREE_KEY_AT_DELIVERY,
        IGNORE_TIMESTAMPS,
        CHECK_IMPORTED_SEQUENCES,
        COPY_SOURCE_EPOCHS,
        RESET_EPOCH_AT_RESYNC,
        RESTART_COMPLETE_COPY,
        KEEP_IMPORTED_PRODUCERS,
        IGNORE_SOURCE_LOG_END,
        IGNORE_LATE_COMMITS,
        IGNORE_SHARE_GROUPS,
        FORGET_COMPARISON,
        UNORDERED_POSITIONS,
        COLLECT_HELD_POSITIONS,
        EVICT_BEFORE_COMMIT,
        COMMIT_LATE_UPLOAD,
        REPACK_KEEPS_STAMPS,
        DELETE_BEFORE_REPACK,
        IGNORE_RESYNC,
        READ_OFFSETS_IN_PAUSE,
        LEAK_INTO_SNAPSHOT,
        EXPIRE_PINNED,
        IGNORE_REWINDS,
        SKIP_COMMIT_PAUSE,
        EXPIRE_RESTORED_INPUT,
        EXPIRE_A_STEP_EARLY,
        IGNORE_SILENT_GROUPS,
        TRUST_LISTING,
    ];
    let all = [others, &bugs[..], &last_step::ALL[..]].concat();
    let all: Vec<_> = all.into_iter().map(PlantedBug::name).collect();
    match drave_planted_bugs::chosen() {
        Some(name) if all.contains(&name) => eprintln!("planted bug is active: {name}"),
        Some(name) => anyhow::bail!(
            "DRAVE_PLANTED_BUG: unknown bug `{name}`, expected one of {}",
            all.join(", ")
        ),
        None => {}
    }
    Ok(())
}
