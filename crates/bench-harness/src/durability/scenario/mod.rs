//! Scenarios of the durability benchmark: each has one kind of fault, except `overlap`, `mix` and
//! `ageing`.

mod ageing;
pub(super) mod cleaner;
mod clocks;
mod coverage;
mod degraded;
mod disks;
mod given;
mod links;
mod mix;
mod overlap;
mod processes;
mod reassignments;
mod rebuild;
mod requests;
mod schedule;
mod single_replica;
mod snapshots;
mod stopwatch;

use std::time::Duration;

use crate::disk::Options;
use crate::history::Doubt;
use crate::network::{Link, Network};
use clap::ValueEnum;
use tokio::time::sleep;

use super::brokers::{BROKERS, FaultInjection, disk};
use super::testbed::Testbed;
use super::{memory, wall_clock};

/// A scenario. The documentation of each is its description in the report and in `--help`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// No faults: the baseline for the other scenarios
    Calm,
    /// Repeated kill -9 of the leader
    KillLeader,
    /// Repeated kill -9 of a follower
    KillFollower,
    /// kill -9 of all brokers at once
    KillAll,
    /// kill -9 of each broker in turn
    KillRolling,
    /// SIGSTOP of the leader for 10 s
    PauseLeader,
    /// Graceful restart of each broker in turn
    RollingRestart,
    /// The leader is isolated from the other brokers; clients still reach it if the driver allows
    IsolateLeader,
    /// Two brokers can't reach each other; the third one reaches both
    Bridge,
    /// Packets from the leader to the other brokers are dropped, but not packets to the leader
    OneWayLoss,
    /// 10% packet loss between brokers
    LossyNetwork,
    /// Packets between brokers are delayed by 30 to 70 ms
    SlowNetwork,
    /// The leader is isolated; the other brokers elect a new leader, crash and rejoin the old one
    OldLeaderReturns,
    /// A broker restarts with an empty disk
    WipedDisk,
    /// A broker's disk is restored from an old backup while the only up-to-date broker is down
    RestoredDisk,
    /// Bits are flipped in the files of a stopped broker
    FlippedBits,
    /// The leader loses power: unsynced writes are lost or torn
    PowerCut,
    /// All brokers lose power at once
    PowerCutAll,
    /// Every sync of the leader takes 200 ms longer
    SlowSync,
    /// The leader's syncs fail
    FailingSync,
    /// All disks fill up, then space is freed
    FullDisk,
    /// The leader's wall clock jumps an hour ahead, then two hours back
    ClockJump,
    /// Client requests are delayed or duplicated, or their responses are dropped
    ClientRequests,
    /// kill -9 of each broker in turn during log compaction
    Compaction,
    /// Reassignment to three other brokers and back; with replication factor 1, it is throttled and
    /// brokers restart
    Move,
    /// kill -9 of the leader, a target replica or the controller during a reassignment, with
    /// replication factors 1 and 3
    MoveAndKill,
    /// All machines are lost and restored from snapshots that were taken at different times
    Snapshots,
    /// Random overlapping faults of all kinds, which can stop a majority
    Mix,
    /// Small disks are overwritten many times under retention, compaction and deletion, with kills, pauses and power cuts
    Ageing,
    /// kill -9 of the leader while producers saturate all disks; writes must resume within 3 s
    SaturatedKill,
    /// The leader's writes and syncs hang; other brokers must lead within 10 s
    HungDisk,
    /// kill -9 of the leader while every sync takes 600 ms; writes must resume within 15 s
    SlowDisk,
    /// One connection between two brokers stalls; it must be replaced within 3 s
    StalledConnection,
    /// Replicas are rebuilt over a link with a 30 ms round trip; the rebuild must finish, and its
    /// time and the p99 produce latency are reported
    DistantRebuild,
    /// kill -9 of each broker in turn under a share group with backoff, order by key and scheduled
    /// delivery
    JobQueue,
    /// The scenario of a deployed cluster without a driver.
    #[value(skip)]
    Given,
    /// Random faults that overlap and strike during recoveries, but never take a majority
    Overlap,
}

impl Scenario {
    /// All scenarios, in the order of the report.
    pub fn all() -> &'static [Scenario] {
        Scenario::value_variants()
    }

    /// Name on the command line and in reports.
    pub fn name(self) -> String {
        let value = self.to_possible_value();
        value
            .as_ref()
            .map_or("given", |it| it.get_name())
            .to_owned()
    }

    /// One sentence for reports.
    pub fn description(self) -> String {
        let value = self.to_possible_value();
        let help = value.and_then(|it| it.get_help().map(ToString::to_string));
        help.unwrap_or_else(|| "Faults injected by the user".to_owned())
    }

    /// Returns the simulated components that the scenario needs.
    pub(super) fn fault_injection(self, disk: Options) -> FaultInjection {
        if self == Scenario::Overlap {
            return available_fault_injection(disk);
        }
        let links = matches!(
            self,
            Scenario::IsolateLeader
                | Scenario::Bridge
                | Scenario::OneWayLoss
                | Scenario::LossyNetwork
                | Scenario::SlowNetwork
                | Scenario::OldLeaderReturns
                | Scenario::StalledConnection
                | Scenario::DistantRebuild
                | Scenario::Mix
        );
        let disks = matches!(
            self,
            Scenario::PowerCut
                | Scenario::PowerCutAll
                | Scenario::SlowSync
                | Scenario::FailingSync
                | Scenario::FullDisk
                | Scenario::Mix
                | Scenario::Ageing
                | Scenario::SaturatedKill
                | Scenario::HungDisk
                | Scenario::SlowDisk
        );
        let requests = matches!(self, Scenario::ClientRequests | Scenario::Mix);
        FaultInjection {
            links: links.then_some(disk.seed),
            initial_link: match self {
                Scenario::DistantRebuild => rebuild::LINK,
                _ => Link::default(),
            },
            disks: disks.then_some(disk),
            clocks: matches!(self, Scenario::ClockJump | Scenario::Mix),
            requests: requests.then_some(disk.seed),
            memory_bytes: self.is_overload().then_some(memory::BUDGET_BYTES),
            rest: matches!(self, Scenario::RollingRestart | Scenario::KillRolling),
            more_brokers: match self {
                Scenario::Move | Scenario::MoveAndKill => reassignments::MORE_BROKERS,
                _ => 0,
            },
            ..FaultInjection::default()
        }
    }

    /// Whether the scenario checks the peak memory of drave's brokers.
    pub(super) fn is_overload(self) -> bool {
        matches!(
            self,
            Scenario::SaturatedKill
                | Scenario::HungDisk
                | Scenario::SlowDisk
                | Scenario::StalledConnection
                | Scenario::DistantRebuild
        )
    }

    /// The initial replication factor.
    pub(super) fn replicas(self) -> u32 {
        match self {
            // The logs of these partitions begin with a single voter.
            Scenario::Move | Scenario::MoveAndKill => 1,
            _ => BROKERS,
        }
    }

    /// Returns the reason why the scenario can't run on this machine, if any.
    pub fn unavailable_reason(self) -> Option<String> {
        let needed = self.fault_injection(Options::default());
        let links = (needed.links).map_or(Ok(()), |seed| Network::new(BROKERS, seed).map(drop));
        let disks = needed.disks.map_or(Ok(()), |_| check_disk_support());
        let clocks = if needed.clocks {
            wall_clock::library().map(drop)
        } else {
            Ok(())
        };
        let tried = links.map_err(Into::into).and(disks).and(clocks);
        tried
            .err()
            .map(|error| format!("not supported on this machine: {error:#}"))
    }

    /// Injects the scenario's faults and repairs them. Timing-sensitive faults are repeated
    /// `rounds` times.
    pub(super) async fn run(self, testbed: &mut Testbed<'_>, rounds: u32) -> anyhow::Result<()> {
        for _ in 0..if self.is_repeated() { rounds } else { 1 } {
            match self {
                Scenario::Calm => sleep(Duration::from_secs(10)).await,
                Scenario::Given => given::inject(testbed, rounds).await?,
                Scenario::KillLeader => processes::kill_leader(testbed).await?,
                Scenario::KillFollower => processes::kill_follower(testbed).await?,
                Scenario::KillAll => processes::kill_all(testbed).await?,
                Scenario::KillRolling | Scenario::Compaction | Scenario::JobQueue => {
                    processes::kill_rolling(testbed).await?;
                }
                Scenario::PauseLeader => processes::pause_leader(testbed).await?,
                Scenario::RollingRestart => processes::rolling_restart(testbed).await?,
                Scenario::IsolateLeader => links::isolate_leader(testbed).await?,
                Scenario::Bridge => links::bridge(testbed).await?,
                Scenario::OneWayLoss => links::one_way_loss(testbed).await?,
                Scenario::LossyNetwork => links::lossy(testbed).await?,
                Scenario::SlowNetwork => links::slow(testbed).await?,
                Scenario::OldLeaderReturns => links::old_leader_returns(testbed).await?,
                Scenario::WipedDisk => disks::wiped_disk(testbed).await?,
                Scenario::RestoredDisk => disks::restored_disk(testbed).await?,
                Scenario::FlippedBits => disks::flipped_bits(testbed).await?,
                Scenario::PowerCut => disks::power_cut_leader(testbed).await?,
                Scenario::PowerCutAll => disks::power_cut_all(testbed).await?,
                Scenario::SlowSync => disks::slow_sync(testbed).await?,
                Scenario::FailingSync => disks::failing_sync(testbed).await?,
                Scenario::FullDisk => disks::full_disk(testbed).await?,
                Scenario::ClockJump => clocks::clock_jump(testbed).await?,
                Scenario::ClientRequests => requests::inject(testbed).await?,
                Scenario::Move => {
                    single_replica::reassign_with_restart(testbed, single_replica::Ending::Stopped)
                        .await?;
                    reassignments::there_and_back(testbed).await?;
                }
                Scenario::MoveAndKill => {
                    single_replica::reassign_with_restart(testbed, single_replica::Ending::Killed)
                        .await?;
                    reassignments::with_kills(testbed).await?;
                }
                Scenario::Snapshots => snapshots::restore_all(testbed).await?,
                Scenario::Mix => mix::mix(testbed).await?,
                Scenario::Overlap => overlap::round(testbed).await?,
                Scenario::Ageing => ageing::random_fault(testbed).await?,
                Scenario::SaturatedKill => degraded::saturated_kill(testbed).await?,
                Scenario::HungDisk => degraded::hung_disk(testbed).await?,
                Scenario::SlowDisk => degraded::slow_disk(testbed).await?,
                Scenario::StalledConnection => {
                    degraded::stalled_connection(testbed).await?;
                }
                Scenario::DistantRebuild => rebuild::distant_rebuild(testbed).await?,
            }
        }
        Ok(())
    }

    /// The reason why the faults so far prove nothing, if any.
    pub(super) fn doubt(self, testbed: &Testbed<'_>) -> Option<Doubt> {
        match self {
            Scenario::Overlap => overlap::doubt(testbed),
            _ => None,
        }
    }

    /// Whether the result depends on the timing of the fault, so that repeated runs can find more
    /// bugs.
    fn is_repeated(self) -> bool {
        matches!(
            self,
            Scenario::KillLeader
                | Scenario::KillFollower
                | Scenario::KillAll
                | Scenario::FlippedBits
                | Scenario::PowerCut
                | Scenario::PowerCutAll
                | Scenario::MoveAndKill
                | Scenario::Mix
                | Scenario::Overlap
        )
    }
}

/// All simulated components that this machine supports. Without root, it supports few.
fn available_fault_injection(disk: Options) -> FaultInjection {
    FaultInjection {
        links: Network::new(BROKERS, disk.seed)
            .is_ok()
            .then_some(disk.seed),
        disks: check_disk_support().is_ok().then_some(disk),
        clocks: wall_clock::library().is_ok(),
        requests: Some(disk.seed),
        ..FaultInjection::default()
    }
}

/// Checks whether a simulated disk can be mounted.
fn check_disk_support() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    disk(
        folder.path(),
        &folder.path().join("mount"),
        Options::default(),
    )
    .map(drop)
}
