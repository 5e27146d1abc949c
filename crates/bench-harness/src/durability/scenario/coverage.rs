//! Which kind of failure each scenario tests, and what it needs from a deployed cluster.

use super::Scenario;
use crate::durability::brokers::BROKERS;
use crate::durability::deployment::Deployment;
use crate::durability::failure::Failure;
use crate::durability::verb::Verb;

impl Scenario {
    /// The kind of failure that the scenario tests. A random schedule reports its further kinds.
    pub fn failure(self) -> Option<Failure> {
        use Scenario::*;
        Some(match self {
            Calm | Ageing | Given => return None,
            KillLeader | KillFollower | KillRolling | Compaction | JobQueue => Failure::Crash,
            KillAll => Failure::CrashOfAll,
            PauseLeader => Failure::Pause,
            RollingRestart => Failure::Restart,
            IsolateLeader | OldLeaderReturns => Failure::Isolation,
            Bridge => Failure::PartialPartition,
            OneWayLoss => Failure::OneWayPartition,
            LossyNetwork | SlowNetwork | StalledConnection | DistantRebuild => {
                Failure::DegradedNetwork
            }
            WipedDisk | RestoredDisk | FlippedBits | Snapshots => Failure::LostDisk,
            PowerCut => Failure::PowerLoss,
            PowerCutAll => Failure::PowerLossOfAll,
            SlowSync | SaturatedKill | HungDisk | SlowDisk => Failure::SlowDisk,
            FailingSync | FullDisk => Failure::FailingDisk,
            ClockJump => Failure::ClockJump,
            ClientRequests => Failure::RepeatedRequests,
            Move | MoveAndKill => Failure::Reassignment,
            Mix | Overlap => Failure::Overlap,
        })
    }

    /// Whether the scenario can be repeated on one cluster for `--duration`.
    pub fn can_last(self) -> bool {
        self == Scenario::Mix || self != Scenario::Given && self.verbs().is_ok()
    }

    /// The reason why the scenario is skipped on a deployed cluster, if any.
    pub fn skipped_on(
        self,
        deployment: &Deployment,
        voters: usize,
        is_named: bool,
    ) -> Option<String> {
        let verbs = match self.verbs() {
            Ok([]) => return None,
            Ok(verbs) => verbs,
            Err(reason) => return Some(reason.to_owned()),
        };
        let harm = self.harm(voters).filter(|_| !is_named);
        let harm = harm.map(|harm| format!("it {harm}, so it runs only if --scenario names it"));
        verbs.iter().find_map(|it| deployment.refusal(*it)).or(harm)
    }

    /// The faults that a driver must support, or why the scenario needs local brokers.
    fn verbs(self) -> Result<&'static [Verb], &'static str> {
        use Scenario::*;
        match self {
            Calm | Given => Ok(&[]),
            KillLeader | KillFollower | KillAll | KillRolling | Compaction | Overlap => {
                Ok(&[Verb::Kill])
            }
            PauseLeader => Ok(&[Verb::Pause]),
            RollingRestart => Ok(&[Verb::Stop]),
            IsolateLeader => Ok(&[Verb::Isolate]),
            // A driver supports a cut for every peer or for none.
            Bridge => Ok(&[Verb::Cut { peer: 0 }]),
            OneWayLoss => Ok(&[Verb::Mute]),
            OldLeaderReturns => Ok(&[Verb::Isolate, Verb::Kill]),
            PowerCut | PowerCutAll => Ok(&[Verb::Reset]),
            WipedDisk | RestoredDisk | FlippedBits | Snapshots | FullDisk | Ageing => {
                Err("it would wipe, corrupt or fill a deployed disk")
            }
            Move | MoveAndKill | JobQueue => Err("it needs its own broker settings"),
            _ => Err("it needs the simulated disks, links or clocks of local brokers"),
        }
    }

    /// The harm that the scenario does to a cluster with this many voters, beyond one missing broker.
    pub fn harm(self, voters: usize) -> Option<&'static str> {
        use Scenario::*;
        let majority = "stops a majority";
        match self {
            Calm | Given => None,
            PowerCut => Some("resets a machine"),
            PowerCutAll => Some("resets all machines"),
            KillAll | OldLeaderReturns => Some(majority),
            _ if voters < BROKERS as usize => Some(majority),
            Overlap => Some("hits a broker again while it recovers"),
            _ => None,
        }
    }
}
