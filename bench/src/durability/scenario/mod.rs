//! Scenarios of the durability benchmark: each has one kind of fault, except `mix` and `ageing`.

mod ageing;
mod clocks;
mod disks;
mod links;
mod lone;
mod mix;
mod moves;
mod plan;
mod processes;
mod requests;
mod snapshots;

use std::time::Duration;

use crate::disk::Options;
use crate::network::Network;
use clap::ValueEnum;
use tokio::time::sleep;

use super::brokers::{BROKERS, FaultInjection, disk};
use super::testbed::Testbed;
use super::wall_clock;

/// A scenario. The documentation of each is its description in the report and in `--help`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// Nothing happens: what the other scenarios are compared with
    Calm,
    /// kill -9 of the leader, again and again
    KillLeader,
    /// kill -9 of a follower, again and again
    KillFollower,
    /// kill -9 of all brokers at once
    KillAll,
    /// kill -9 of one broker after the other
    KillRolling,
    /// SIGSTOP of the leader for 10 s
    PauseLeader,
    /// Graceful stop and start of one broker after the other
    RollingRestart,
    /// The leader is cut off from the other brokers, not from its clients
    IsolateLeader,
    /// Two brokers can't reach each other; the third one reaches both
    Bridge,
    /// What the leader sends to the other brokers is lost; what they send arrives
    OneWayLoss,
    /// One packet in ten between brokers is lost
    LossyNetwork,
    /// Packets between brokers are under way for 30 to 70 ms
    SlowNetwork,
    /// Brokers that elected another leader, and crashed, come back to the one that was cut off
    OldLeaderReturns,
    /// A broker comes back with an empty disk
    WipedDisk,
    /// A broker gets its disk back from an older copy, while the one that knows better is down
    RestoredDisk,
    /// Bits are flipped in the files of a stopped broker
    FlippedBits,
    /// The leader loses power: what it had not synced is gone, but for torn pages
    PowerCut,
    /// All brokers lose power at once
    PowerCutAll,
    /// Every sync of the leader takes 200 ms longer
    SlowSync,
    /// The leader's syncs fail
    FailingSync,
    /// All disks are full, and then have room again
    FullDisk,
    /// The leader's wall clock jumps an hour ahead, then two hours back
    ClockJump,
    /// Requests of clients are delayed, lose their answers, or are delivered twice
    ClientRequests,
    /// kill -9 of one broker after the other, while a compacted topic is cleaned
    Compaction,
    /// The partitions move to three other brokers and back; with one replica each, slowly, while brokers restart
    Move,
    /// kill -9 of the leader, of a target or of the controller while the partitions move to other brokers, with one replica
    /// each and with three
    MoveAndKill,
    /// All machines are lost, and come back from snapshots that were made one after the other
    Snapshots,
    /// Several faults of all kinds at once, at random
    Mix,
    /// Small disks are overwritten many times under retention, compaction and deletion, with kills, pauses and power cuts
    Ageing,
}

impl Scenario {
    /// All scenarios, in the order of the report.
    pub fn all() -> &'static [Scenario] {
        Scenario::value_variants()
    }

    /// Name on the command line and in reports.
    pub fn name(self) -> String {
        let value = self.to_possible_value().expect("none is skipped");
        value.get_name().to_owned()
    }

    /// One sentence for reports.
    pub fn description(self) -> String {
        let value = self.to_possible_value().expect("none is skipped");
        value
            .get_help()
            .map(ToString::to_string)
            .unwrap_or_default()
    }

    /// Simulated parts that the scenario needs.
    pub(super) fn fault_injection(self, disk: Options) -> FaultInjection {
        let links = matches!(
            self,
            Scenario::IsolateLeader
                | Scenario::Bridge
                | Scenario::OneWayLoss
                | Scenario::LossyNetwork
                | Scenario::SlowNetwork
                | Scenario::OldLeaderReturns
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
        );
        let requests = matches!(self, Scenario::ClientRequests | Scenario::Mix);
        FaultInjection {
            links: links.then_some(disk.seed),
            disks: disks.then_some(disk),
            clocks: matches!(self, Scenario::ClockJump | Scenario::Mix),
            requests: requests.then_some(disk.seed),
            cleaning: false,
            disk_bytes: None,
            without_holes: None,
            more_brokers: match self {
                Scenario::Move | Scenario::MoveAndKill => moves::MORE_BROKERS,
                _ => 0,
            },
        }
    }

    /// Number of replicas that the partitions begin with.
    pub(super) fn replicas(self) -> u32 {
        match self {
            // Their logs begin with a single voter.
            Scenario::Move | Scenario::MoveAndKill => 1,
            _ => BROKERS,
        }
    }

    /// Why the scenario can't run on this machine, if it can't.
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
            .map(|error| format!("not possible here: {error:#}"))
    }

    /// Injects the scenario's faults and repairs them; faults of single moments are repeated
    /// `rounds` times.
    pub(super) async fn run(self, testbed: &mut Testbed<'_>, rounds: u32) -> anyhow::Result<()> {
        for _ in 0..if self.is_repeated() { rounds } else { 1 } {
            match self {
                Scenario::Calm => sleep(Duration::from_secs(10)).await,
                Scenario::KillLeader => processes::kill_leader(testbed).await?,
                Scenario::KillFollower => processes::kill_follower(testbed).await?,
                Scenario::KillAll => processes::kill_all(testbed).await?,
                Scenario::KillRolling | Scenario::Compaction => {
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
                Scenario::ClientRequests => requests::hurt(testbed).await?,
                Scenario::Move => {
                    lone::there_and_slowly_back(testbed, lone::Ending::Stopped).await?;
                    moves::there_and_back(testbed).await?;
                }
                Scenario::MoveAndKill => {
                    lone::there_and_slowly_back(testbed, lone::Ending::Killed).await?;
                    moves::with_kills(testbed).await?;
                }
                Scenario::Snapshots => snapshots::restore_all(testbed).await?,
                Scenario::Mix => mix::mix(testbed).await?,
                Scenario::Ageing => ageing::random_fault(testbed).await?,
            }
        }
        Ok(())
    }

    /// Whether the result depends on the exact moment of the fault, so that repetitions find
    /// more.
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
        )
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
