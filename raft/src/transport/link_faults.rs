//! [`LinkFault`]: why a broker that still runs counts as down on this node.

use std::time::Duration;

/// A fault is reported after this time. Connecting, starting and stopping take less.
const REPORTED_AFTER: Duration = Duration::from_secs(3);

/// A fault of the network between this node and one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// The peer connects to this node, but this node cannot connect to the peer.
    CannotDial,
    /// This node connects to the peer, but the peer does not connect to this node.
    NotDialed,
    /// Handshakes succeed, but the large frame that follows them does not arrive.
    LargePacketsLost,
    /// There is no connection, although another broker reaches the peer.
    Disconnected,
}

/// The latest fault of one link. Owned by the liveness task.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FaultPeriod {
    /// The fault, and since when the link has had any fault.
    current: Option<(LinkFault, u64)>,
}

impl FaultPeriod {
    pub(super) fn observe(&mut self, fault: Option<LinkFault>, now_ms: u64) {
        let since_ms = self.current.map_or(now_ms, |(_, since_ms)| since_ms);
        self.current = fault.map(|fault| (fault, since_ms));
    }

    /// The fault, if it has lasted long enough to be reported.
    pub(super) fn lasting(&self, now_ms: u64) -> Option<LinkFault> {
        let (fault, since_ms) = self.current?;
        (now_ms >= since_ms + REPORTED_AFTER.as_millis() as u64).then_some(fault)
    }
}
