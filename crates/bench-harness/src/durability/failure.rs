//! The kinds of failure that a run can test.

use std::collections::BTreeSet;

/// Defines [`Failure`] from the name and the description of each kind.
macro_rules! failures {
    ($($kind:ident: $description:literal,)+) => {
        /// A kind of failure. A report lists those that its run has not tested.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Failure {
            $(#[doc = $description] $kind,)+
        }

        const DESCRIPTIONS: &[(Failure, &str)] = &[$((Failure::$kind, $description)),+];
    };
}

failures! {
    Crash: "a broker's crash",
    CrashOfAll: "a crash of all brokers",
    Pause: "a paused broker",
    Restart: "graceful restarts",
    Isolation: "an isolated broker",
    PartialPartition: "partitions between two brokers",
    OneWayPartition: "one-way partitions",
    DegradedNetwork: "degraded networks",
    LostDisk: "lost or corrupt disks",
    PowerLoss: "power loss of one machine",
    PowerLossOfAll: "power loss of all machines",
    SlowDisk: "slow disks",
    FailingDisk: "failing or full disks",
    ClockJump: "clock jumps",
    RepeatedRequests: "repeated requests",
    Reassignment: "faults during reassignments",
    Overlap: "overlapping faults",
}

impl Failure {
    /// Describes each kind that is not among `tested`.
    pub fn untested(tested: &BTreeSet<Failure>) -> Vec<&'static str> {
        let untested = DESCRIPTIONS.iter().filter(|it| !tested.contains(&it.0));
        untested.map(|it| it.1).collect()
    }
}
