//! The faults that a driver can inject.

/// A fault of one broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Kill,
    Stop,
    Pause,
    /// The broker is cut off from all its peers.
    Isolate,
    /// The broker is cut off from one peer.
    Cut {
        peer: u32,
    },
    /// The broker's packets to its peers are lost, but their packets arrive.
    Mute,
    /// A loss of power.
    Reset,
}

impl Verb {
    /// The arguments with which a driver program injects and repairs the fault.
    pub(super) fn names(self) -> [&'static str; 2] {
        match self {
            Verb::Kill => ["kill", "start"],
            Verb::Stop => ["stop", "start"],
            Verb::Pause => ["pause", "resume"],
            Verb::Isolate => ["isolate", "heal"],
            Verb::Cut { .. } => ["cut", "heal"],
            Verb::Mute => ["mute", "heal"],
            Verb::Reset => ["reset", "start"],
        }
    }
}
