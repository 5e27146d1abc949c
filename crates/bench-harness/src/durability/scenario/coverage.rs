//! Which kind of failure each scenario tests, and what it needs from a deployed cluster.

use super::Scenario;
use crate::durability::brokers::BROKERS;
use crate::durability::deployment::{Deployment, Faults};
use crate::durability::verb::Verb;

impl Scenario {
    /// The kinds of failure that none of these scenarios tests.
    pub fn untested(tested: &[Scenario]) -> Vec<&'static str> {
        let mut kinds = Vec::new();
        for kind in Scenario::all().iter().filter_map(|it| it.failure()) {
            if !kinds.contains(&kind) && !tested.iter().any(|it| it.failure() == Some(kind)) {
                kinds.push(kind);
            }
        }
        kinds
    }

    /// `None` if the scenario's faults are random or unknown.
    fn failure(self) -> Option<&'static str> {
        use Scenario::*;
        Some(match self {
            Calm | Mix | Ageing | Given => return None,
            KillLeader | KillFollower | KillRolling | Compaction | JobQueue => "a broker's crash",
            KillAll => "a crash of all brokers",
            PauseLeader => "a paused broker",
            RollingRestart => "graceful restarts",
            IsolateLeader | Bridge | OneWayLoss | OldLeaderReturns => "network partitions",
            LossyNetwork | SlowNetwork | StalledConnection | DistantRebuild => "degraded networks",
            WipedDisk | RestoredDisk | FlippedBits | Snapshots => "lost or corrupt disks",
            PowerCut => "power loss of one machine",
            PowerCutAll => "power loss of all machines",
            SlowSync | SaturatedKill | HungDisk | SlowDisk => "slow disks",
            FailingSync | FullDisk => "failing or full disks",
            ClockJump => "clock jumps",
            ClientRequests => "repeated requests",
            Move | MoveAndKill => "faults during reassignments",
        })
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
        let Faults::Driver(program) = &deployment.faults else {
            return Some("it needs --driver".to_owned());
        };
        let harm = self.harm(voters).filter(|_| !is_named);
        let harm = harm.map(|harm| format!("it {harm}, so it runs only if --scenario names it"));
        verbs.iter().find_map(|it| program.refusal(*it)).or(harm)
    }

    /// The faults that a driver must support, or why the scenario needs local brokers.
    fn verbs(self) -> Result<&'static [Verb], &'static str> {
        use Scenario::*;
        match self {
            Calm | Given => Ok(&[]),
            KillLeader | KillFollower | KillAll | KillRolling | Compaction => Ok(&[Verb::Kill]),
            PauseLeader => Ok(&[Verb::Pause]),
            RollingRestart => Ok(&[Verb::Stop]),
            IsolateLeader => Ok(&[Verb::Isolate]),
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
            _ => (voters < BROKERS as usize).then_some(majority),
        }
    }
}
