//! Bugs of this crate that a test build can switch on, to check that the tests find them; see
//! [`drave_storage::planted_bugs`].

use drave_storage::planted_bugs::PlantedBug;
use rustix::process::{Signal, getpid, kill_process};

/// A leader serves records that are not committed.
pub const READ_UNCOMMITTED: PlantedBug = PlantedBug::named("read-uncommitted");

/// A new leader has lost the state of idempotent producers.
pub const FORGET_PRODUCERS: PlantedBug = PlantedBug::named("forget-producers");

/// The end of a transaction counts as written in a partition before its marker is committed there.
pub const ACKNOWLEDGE_MARKER_EARLY: PlantedBug = PlantedBug::named("acknowledge-marker-early");

/// Offsets that are committed in a transaction are visible before it is committed, or aborted.
pub const SHOW_PENDING_OFFSETS: PlantedBug = PlantedBug::named("show-pending-offsets");

/// A producer can still write in transactions after another one with its transactional id was initialised.
pub const ACCEPT_ZOMBIES: PlantedBug = PlantedBug::named("accept-zombies");

/// A record that deletes its key goes with its first round of cleaning, before slow consumers have read it.
pub const FORGET_DELETIONS: PlantedBug = PlantedBug::named("forget-deletions");

/// Broker 1 reads, besides what a round of cleaning has left, the values that the former one had left.
pub const MIX_ROUNDS: PlantedBug = PlantedBug::named("mix-rounds");

/// Members of a share group are told that records are settled before that is committed.
pub const ACKNOWLEDGE_SHARES_EARLY: PlantedBug = PlantedBug::named("acknowledge-shares-early");

/// A member of a share group that fetches ends the locks of all others.
pub const FORGET_LOCKS: PlantedBug = PlantedBug::named("forget-locks");

/// Steps of a round of cleaning. Each can be the last thing that a broker does.
pub mod last_step {
    use super::PlantedBug;

    /// As the leader, the broker has ordered the round.
    pub const ORDERED: PlantedBug = PlantedBug::named("end-after-order");
    /// It has read the keys that the round cleans.
    pub const READ: PlantedBug = PlantedBug::named("end-after-keys");
    /// It has written some of the batches that are left.
    pub const WRITTEN: PlantedBug = PlantedBug::named("end-after-batches");
    /// It has written all of them, and that they are complete.
    pub const COMPLETE: PlantedBug = PlantedBug::named("end-after-prefix");
    /// As the leader, it knows that a majority has the same.
    pub const AGREED: PlantedBug = PlantedBug::named("end-after-digests");
    /// It knows from the log that the round is confirmed.
    pub const CONFIRMED: PlantedBug = PlantedBug::named("end-after-confirmation");
    /// It reads what the round has left.
    pub const REPLACED: PlantedBug = PlantedBug::named("end-after-replacement");
    /// It has deleted what the former round had left.
    pub const DELETED: PlantedBug = PlantedBug::named("end-after-deletion");

    #[cfg(feature = "planted-bugs")]
    pub(super) const ALL: [PlantedBug; 8] = [
        ORDERED, READ, WRITTEN, COMPLETE, AGREED, CONFIRMED, REPLACED, DELETED,
    ];
}

/// Ends this process as kill -9 does, if this is to be its last step.
pub fn end_after(step: PlantedBug) {
    if step.is_planted() {
        let killed = kill_process(getpid(), Signal::KILL);
        unreachable!("the process survived SIGKILL: {killed:?}");
    }
}

/// Builds without the feature have no planted bugs.
#[cfg(not(feature = "planted-bugs"))]
pub fn check() -> anyhow::Result<()> {
    Ok(())
}

/// Prints the bug that is switched on; an unknown name is an error.
#[cfg(feature = "planted-bugs")]
pub fn check() -> anyhow::Result<()> {
    use drave_raft::planted_bugs::{FORGET_VOTE, REUSE_REPLICA_ID};
    use drave_storage::planted_bugs::{ACKNOWLEDGE_BEFORE_SYNC, chosen};

    let bugs = [
        ACKNOWLEDGE_BEFORE_SYNC,
        FORGET_VOTE,
        REUSE_REPLICA_ID,
        READ_UNCOMMITTED,
        FORGET_PRODUCERS,
        ACKNOWLEDGE_MARKER_EARLY,
        SHOW_PENDING_OFFSETS,
        ACCEPT_ZOMBIES,
        FORGET_DELETIONS,
        MIX_ROUNDS,
        ACKNOWLEDGE_SHARES_EARLY,
        FORGET_LOCKS,
    ];
    let all = [&bugs[..], &last_step::ALL].concat();
    let all: Vec<_> = all.into_iter().map(PlantedBug::name).collect();
    match chosen() {
        Some(name) if all.contains(&name) => eprintln!("planted bug is active: {name}"),
        Some(name) => anyhow::bail!(
            "DRAVE_PLANTED_BUG: unknown bug `{name}`, expected one of {}",
            all.join(", ")
        ),
        None => {}
    }
    Ok(())
}
