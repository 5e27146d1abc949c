//! All fixed limits of this crate on bytes and counts, with assertions for the limits that depend
//! on each other. Timeouts and intervals are defined where they are used.

use std::time::Duration;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

// Peer connections.

/// Maximum concurrent incoming handshakes. Beyond this, the oldest connection is closed.
pub const PEER_HANDSHAKES_MAX: usize = 256;
/// Maximum tracked handshake errors, so that each is logged once a minute.
pub(crate) const HANDSHAKE_FAULTS_LOGGED_MAX: usize = 1024;
/// Maximum bytes of the optional fields of a hello, read before the sender is known.
pub(crate) const HELLO_FIELDS_BYTES_MAX: usize = 4 * KIB;
/// Maximum bytes of a frame, without its length field. The limit is low in a simulation, so that a
/// message that grows with the state exceeds it.
pub(crate) const FRAME_BYTES_MAX: usize = if cfg!(feature = "simulation") {
    32 * KIB
} else {
    64 * MIB
};
/// Size of a connection's read buffer, which small frames share.
pub(crate) const READ_BUFFER_BYTES: usize = 64 * KIB;
/// The buffer is replaced when it has less free space than this.
pub(crate) const READ_BUFFER_FREE_BYTES_MIN: usize = 4 * KIB;
/// Larger frames get a buffer of their own.
pub(crate) const SHARED_FRAME_BYTES_MAX: usize = 32 * KIB;
/// Maximum bytes allocated for a large frame before its data has arrived.
pub(crate) const FRAME_PREALLOCATED_BYTES_MAX: usize = MIB;
/// Maximum bytes queued for one connection.
pub(crate) const OUTBOX_BYTES_MAX: usize = 64 * MIB;
/// Control frames may exceed [`OUTBOX_BYTES_MAX`] by this much, so that bulk frames can't starve
/// them.
pub(crate) const OUTBOX_CONTROL_BYTES_EXTRA: usize = 8 * MIB;
/// The size of a padded heartbeat. It exceeds a jumbo frame, and fits into TCP's
/// initial congestion window. A simulation scales it down with the other sizes.
pub(crate) const LINK_PROBE_BYTES: usize = if cfg!(feature = "simulation") {
    2 * KIB
} else {
    12 * KIB
};
/// On a slower link, appends time out before they have arrived.
pub(crate) const LINK_BYTES_PER_SECOND_MIN: usize = 100_000;
/// A batch of frames is written once it has this many bytes, which bounds the wait of control
/// frames.
pub(crate) const WRITE_BATCH_BYTES: usize = MIB;
/// Maximum frames in one write batch.
pub(crate) const WRITE_BATCH_FRAMES_MAX: usize = 1024;
/// Smaller pieces of a frame are copied into one buffer, which is cheaper than a slice of `writev`.
pub(crate) const WRITE_COPY_BYTES_MAX: usize = 512;
/// Maximum slices in one `writev`.
pub(crate) const WRITE_SLICES_MAX: usize = 128;
/// Maximum requests of one connection that wait for their replies.
pub(crate) const REQUESTS_PENDING_MAX: usize = 1 << 20;

const _: () = assert!(HELLO_FIELDS_BYTES_MAX <= u16::MAX as usize);
const _: () = assert!(FRAME_BYTES_MAX <= u32::MAX as usize);
const _: () = assert!(FRAME_BYTES_MAX <= OUTBOX_BYTES_MAX);
const _: () = assert!(SHARED_FRAME_BYTES_MAX + READ_BUFFER_FREE_BYTES_MIN <= READ_BUFFER_BYTES);
const _: () = assert!(SHARED_FRAME_BYTES_MAX < FRAME_PREALLOCATED_BYTES_MAX);
const _: () = assert!(WRITE_BATCH_BYTES <= OUTBOX_BYTES_MAX);

// Replication.

/// Maximum bytes of entries in one append request; a larger entry gets a request of its own. The
/// limit is low in a simulation, whose logs are short, so that faults hit replicas with a partial
/// log.
pub(crate) const APPEND_BYTES_MAX: usize = if cfg!(feature = "simulation") {
    16 * KIB
} else {
    MIB
};
/// Maximum entries in one append request.
pub(crate) const APPEND_ENTRIES_MAX: u64 = 1024;
/// Maximum append requests of one group that a leader has in flight to one follower.
pub(crate) const APPENDS_IN_FLIGHT_MAX: usize = 16;
/// The size of append requests under the smallest window.
pub(crate) const APPEND_BYTES_MIN: usize = APPEND_BYTES_MAX / 32;
/// Default limit on the bytes in flight to a node, and on the bytes in flight from it, across all
/// windows.
pub(crate) const FLOW_BUDGET_BYTES_DEFAULT: usize = 256 * APPEND_BYTES_MAX;
/// Maximum committed bytes that one replication stream may send as live traffic in a burst.
pub(crate) const LIVE_ALLOWANCE_BYTES_MAX: usize = 32 * APPEND_BYTES_MAX;
/// A replica has caught up if it has all entries that were committed this long ago.
pub(crate) const CAUGHT_UP_LAG: Duration = Duration::from_secs(1);
/// Smaller commands, such as transaction markers and deletions, are proposed without credit.
pub(crate) const CONTROL_COMMAND_BYTES_MAX: usize = APPEND_BYTES_MAX / 64;
/// Writes up to this size continue while larger ones pause for a follower that is catching up.
pub(crate) const SMALL_WRITE_BYTES_MAX: usize = APPEND_BYTES_MAX / 64;
/// A write is a sample of the unloaded latency if at most this many bytes were queued with it.
pub(crate) const UNLOADED_BYTES_MAX: u64 = APPEND_BYTES_MAX as u64 / 16;
/// Maximum concurrent disk reads by the groups of a node, to replicate or to apply entries.
pub(crate) const LOG_READS_MAX: usize = 8;
/// Bytes of a snapshot in one message. The snapshot itself has no limit.
pub(crate) const SNAPSHOT_PIECE_BYTES: usize = APPEND_BYTES_MAX;
/// Maximum pieces of one snapshot that a leader has in flight.
pub(crate) const SNAPSHOT_PIECES_IN_FLIGHT_MAX: usize = 4;
/// Maximum snapshot pieces queued on a follower. Exceeding this fails the transfer.
pub(crate) const SNAPSHOT_PIECES_QUEUED_MAX: usize = 4 * SNAPSHOT_PIECES_IN_FLIGHT_MAX;
/// A follower that installs a snapshot more slowly is sent the snapshot again.
pub(crate) const SNAPSHOT_INSTALL_BYTES_PER_SECOND_MIN: usize = MIB;
/// Maximum queued append requests per group and leader on a follower. The leader resends any
/// excess.
pub(crate) const APPENDS_QUEUED_MAX: usize = 64;
/// Maximum append requests of one group and leader that openraft processes concurrently on a
/// follower.
pub(crate) const APPENDS_IN_RAFT_MAX: usize = 48;
/// Largest command. Its append request must fit into a frame.
pub(crate) const COMMAND_BYTES_MAX: usize = FRAME_BYTES_MAX / 64 * 63;
/// A smaller append request holds no record batch, and is accepted even when the disk is full.
pub(crate) const RECORDS_APPEND_BYTES_MIN: u64 = 68;
/// Maximum overhead that the space ledger adds to an append request for small entries.
pub(crate) const SMALL_ENTRIES_EXTRA_BYTES: u64 = 256 * KIB as u64;
/// Smaller append requests may use more of the disk's reserve, so that the group stays available.
pub(crate) const BULK_APPEND_BYTES_MIN: u64 = 4 * KIB as u64;
/// Maximum bytes of entries read at once to apply them.
pub(crate) const APPLY_READ_BYTES_MAX: usize = 4 * MIB;
/// Maximum calls, and notifications, that wait for the openraft task of one group.
pub(crate) const RAFT_CALLS_QUEUED_MAX: u64 = 4096;
/// Maximum commands that wait for the state machine task of one group.
pub(crate) const RAFT_APPLIES_QUEUED_MAX: u64 = 1024;

const _: () = assert!(APPEND_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(COMMAND_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(SNAPSHOT_PIECE_BYTES < FRAME_BYTES_MAX);
const _: () = assert!(BULK_APPEND_BYTES_MIN < APPEND_BYTES_MAX as u64);
const _: () = assert!(APPENDS_IN_FLIGHT_MAX <= APPENDS_IN_RAFT_MAX);
const _: () = assert!(APPENDS_IN_RAFT_MAX <= APPENDS_QUEUED_MAX);

// Leadership.

/// Maximum concurrent campaigns of this node's groups on a local network. Further groups wait.
pub(crate) const CAMPAIGNS_MAX: usize = 128;
/// Maximum leaderships per announcement message. Longer lists are split.
pub(crate) const LEADERSHIPS_PER_MESSAGE_MAX: usize = 4096;
/// Maximum number of won-election notifications queued for a slow receiver. Beyond this limit, the
/// receiver gets `Lagged`.
pub(crate) const GROUPS_WON_QUEUED_MAX: usize = 1024;
/// Maximum groups that a node transfers back to their preferred leaders in one round.
pub(crate) const PREFERRED_TRANSFERS_PER_ROUND_MAX: usize = 100;
/// Maximum tracked groups for which a peer's request arrived before the group was open.
pub(crate) const REQUESTED_GROUPS_MAX: usize = 16_384;
/// Maximum groups whose stalled replication a node restarts in one round.
pub(crate) const NUDGES_PER_ROUND_MAX: usize = 50;

// Parking.

/// The memory that is charged for a running openraft instance.
pub(crate) const INSTANCE_BYTES: usize = 160 * KIB;
/// Maximum parked replicas that one background job wakes at a time.
pub(crate) const BACKGROUND_WAKES_MAX: usize = 256;

// Checkpoints, purges and repairs.

/// The number of a group's newest checkpoints that are all retained. Older checkpoints are thinned
/// out.
pub(crate) const CHECKPOINTS_RECENT_MAX: usize = 16;
/// Maximum terms of purged entries that a log retains, for comparisons with replicas that were
/// offline.
pub(crate) const TERMS_REMEMBERED_MAX: usize = 256;
/// Maximum groups in one request for committed history.
pub(crate) const HISTORY_REQUEST_GROUPS_MAX: usize = 256;
/// Maximum queued purges. Excess requests are dropped, and repeated at the group's next checkpoint.
pub(crate) const PURGES_QUEUED_MAX: usize = 1024;
/// Maximum bytes of entries sent to a peer to repair its log; a larger entry is sent alone.
pub(crate) const REPAIR_BYTES_MAX: usize = APPEND_BYTES_MAX;
/// Maximum number of entries sent to a peer to repair its log. The entries are read under the
/// group's lock.
pub(crate) const REPAIR_ENTRIES_MAX: u64 = 256;
/// Maximum repair responses that are read from disk concurrently. Further requests are dropped.
pub(crate) const REPAIR_READS_MAX: usize = 4;
/// Maximum concurrent repairs per group. All but one of these repairs wait for an entry that no
/// peer can supply.
pub(crate) const REPAIRS_PER_GROUP_MAX: usize = 16;
/// Maximum bytes of entries read at once from the store of a stopped node.
pub(crate) const OFFLINE_READ_BYTES_MAX: usize = 4 * MIB;

const _: () = assert!(REPAIR_BYTES_MAX < FRAME_BYTES_MAX);
