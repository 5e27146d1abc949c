//! The read leases that a replica has granted as a leader, or holds as a follower.
//! [`crate::requests::follower_fetch`] describes the protocol.

pub(crate) mod grant;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use self::grant::Grant;

/// A lease expires this long after its last renewal has arrived.
pub(crate) const LEASE_DURATION: Duration = Duration::from_secs(2);
/// A follower is lagging if it applies an entry more than this long after its leader.
pub(crate) const LAG_MAX: Duration = Duration::from_secs(1);

/// The leases of one partition, by the follower's broker.
#[derive(Default)]
pub(crate) struct Grants(pub(crate) Mutex<BTreeMap<u32, Grant>>);

/// The last lease that a replica has received or requested.
#[derive(Default)]
pub(crate) struct HeldLease(pub(crate) Mutex<Option<Box<Lease>>>);

#[derive(Default)]
pub(crate) struct Lease {
    /// `None` until the first renewal of a requested lease.
    pub(crate) leader: Option<u32>,
    pub(crate) leader_epoch: i32,
    /// `None` if the lease was revoked or declined.
    pub(crate) expires: Option<Instant>,
    /// The replica's count of restored checkpoints at the time when it last matched the leader's
    /// log start offset. A checkpoint can bring back deleted records without the index of their
    /// aborted transactions.
    pub(crate) trimmed_after: Option<u64>,
    pub(crate) is_used: bool,
    /// A read has failed, so the next renewal is declined.
    pub(crate) has_failed: bool,
    /// The lowest offset beyond the log end that a fetch has waited for, and when the wait began.
    pub(crate) awaited: Option<(i64, Instant)>,
    /// The last leader epoch in which this replica has requested a lease.
    pub(crate) requested_epoch: Option<i32>,
    /// The leader of this epoch has revoked the lease, or has a version without such requests.
    /// The leader may never offer a lease again, so the follower repeats its request after a while.
    pub(crate) refused: Option<(i32, Instant)>,
}
