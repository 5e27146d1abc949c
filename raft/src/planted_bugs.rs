//! Deliberate bugs of this crate, for tests; see [`drave_planted_bugs`].

use drave_planted_bugs::PlantedBug;
use drave_storage::planted_bugs::ACKNOWLEDGE_BEFORE_SYNC;

/// The bugs of Raft and storage that a broker process accepts.
pub const IN_BROKER: [PlantedBug; 3] = [ACKNOWLEDGE_BEFORE_SYNC, FORGET_VOTE, REUSE_REPLICA_ID];

/// A replica loses its vote and its term when it is opened.
pub const FORGET_VOTE: PlantedBug = PlantedBug::named("forget-vote");

/// A replica that returns to a broker reuses its former id.
pub const REUSE_REPLICA_ID: PlantedBug = PlantedBug::named("reuse-replica-id");

/// Windows admit every write, so votes queue behind all waiting records.
pub const UNBOUNDED_QUEUES: PlantedBug = PlantedBug::named("unbounded-queues");

/// A broker with a hung disk keeps its leaderships.
pub const IGNORE_STALLED_DISKS: PlantedBug = PlantedBug::named("ignore-stalled-disks");

/// A peer is alive while any of its heartbeats arrive, even if only one connection works.
pub const TRUST_HEARTBEATS: PlantedBug = PlantedBug::named("trust-heartbeats");

/// A follower denies pre-votes for a live leader, even if that leader reaches no majority.
pub const KEEP_CUT_OFF_LEADERS: PlantedBug = PlantedBug::named("keep-cut-off-leaders");

/// A broker whose disk has a low transfer rate keeps its leaderships.
pub const IGNORE_SLOW_DISKS: PlantedBug = PlantedBug::named("ignore-slow-disks");

/// Saturating producers never pause for a follower that is as fast as the majority.
pub const OUTRUN_FOLLOWERS: PlantedBug = PlantedBug::named("outrun-followers");

/// A purge waits for a live follower, however slow that follower is.
pub const POSTPONE_PURGES: PlantedBug = PlantedBug::named("postpone-purges");

/// A leader resumes its term after a crash, as it does after it was parked.
pub const RESUME_TERM_AFTER_CRASH: PlantedBug = PlantedBug::named("resume-term-after-crash");

/// A leader ignores that a follower has lost acknowledged entries.
pub const IGNORE_LOST_ENTRIES: PlantedBug = PlantedBug::named("ignore-lost-entries");

/// An incarnation changes only with a restart.
pub const TAKE_NO_STEPS: PlantedBug = PlantedBug::named("take-no-steps");

/// A step of the incarnation is announced before it is durable.
pub const ANNOUNCE_UNSYNCED_STEPS: PlantedBug = PlantedBug::named("announce-unsynced-steps");
