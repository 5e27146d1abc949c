//! [`DiskHealth`]: the one verdict on a broker's disk, from which all decisions about it follow.

/// The health of a broker's disk. Each broker judges its own disk, and its heartbeats carry the
/// verdict. A disk in any state but `Healthy` is *stalled*: its broker should lead no group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskHealth {
    /// The disk is not far slower than most others, or its broker is down.
    #[default]
    Healthy,
    /// The disk writes far fewer bytes than most others, but completes small writes in time.
    LowRate,
    /// The slow syncs of a peer's disk have ended. The verdict outlasts them, so that leadership
    /// does not flap. The peer itself still has the verdict `SlowSyncs`.
    Recovering,
    /// For several seconds, syncs have taken far longer than on most other disks.
    SlowSyncs,
    /// One sync has taken so long that the other disks do not matter.
    Hung,
}

impl DiskHealth {
    /// Whether the broker should lead no group.
    pub fn is_stalled(self) -> bool {
        self != DiskHealth::Healthy
    }

    /// Whether even a small write would wait for a long time.
    pub fn delays_writes(self) -> bool {
        matches!(self, DiskHealth::SlowSyncs | DiskHealth::Hung)
    }
}
