//! Explains why there is no controller, for the log, `/health` and Metadata responses.
//!
//! One task on every broker records when a controller was last known, and logs when there is none.

use std::sync::Arc;
use std::time::Duration;

use drave_raft::ReplicaId;
use tokio::time::{Instant, interval};
use tracing::{info, warn};

use crate::Metadata;
use crate::broker::bootstrap::initial_voters;

const TICK: Duration = Duration::from_millis(250);
/// An outage is logged after this time. An election takes less.
const LOG_AFTER: Duration = Duration::from_secs(2);
/// Initial interval at which an unchanged outage is logged again. The interval doubles each time.
const REPEAT_MIN: Duration = Duration::from_secs(10);
const REPEAT_MAX: Duration = Duration::from_secs(600);

/// Formats broker ids as `broker 2` or `brokers 2, 3`.
pub fn name_brokers(ids: &[u32]) -> String {
    let names: Vec<String> = ids.iter().map(u32::to_string).collect();
    let plural = if ids.len() == 1 { "" } else { "s" };
    format!("broker{plural} {}", names.join(", "))
}

/// Why there is no controller, in this broker's view.
#[derive(Debug, PartialEq, Eq)]
enum Missing {
    /// The cluster is not bootstrapped yet, which requires every initial voter.
    InitialVoters {
        initial_voters: Vec<u32>,
        absent: Vec<u32>,
    },
    /// The data directory is empty, and this broker may have belonged to a cluster.
    Data { reason: String },
    /// The controller has not added this broker to the metadata group yet.
    Membership,
    /// The reachable voters are not a majority.
    Voters { voters: Vec<u32>, absent: Vec<u32> },
    /// A majority of the voters lost their disks.
    Disks { lost: Vec<u32> },
    /// A majority can be reached and has not elected a leader yet.
    Election { voters: Vec<u32> },
}

impl Missing {
    fn sentence(&self) -> String {
        match self {
            Missing::InitialVoters {
                initial_voters,
                absent,
            } => format!(
                "bootstrapping the cluster requires {}, but {} can't be reached",
                name_brokers(initial_voters),
                name_brokers(absent)
            ),
            Missing::Data { reason } => reason.clone(),
            Missing::Membership => "the cluster has not added this broker yet".to_owned(),
            Missing::Voters { voters, absent } => format!(
                "{} can't be reached, and a majority of {} is needed",
                name_brokers(absent),
                name_brokers(voters)
            ),
            Missing::Disks { lost } => format!(
                "{} lost their disks, so no majority of voters can elect a controller: check that \
                 their data disks are mounted, or see `drave recover`",
                name_brokers(lost)
            ),
            Missing::Election { voters } => {
                format!(
                    "no controller is elected yet by {}, or the controller can't connect to \
                     this broker's peer address",
                    name_brokers(voters)
                )
            }
        }
    }
}

impl Metadata {
    /// Brokers that elect the controller, as far as this broker knows.
    pub fn voters(&self) -> Vec<u32> {
        let voters = self.quorum().voters.into_iter();
        let mut voters: Vec<u32> = voters.map(|voter| voter.broker).collect();
        voters.sort_unstable();
        voters.dedup();
        voters
    }

    /// Explains why there is no controller; `None` while there is one.
    pub fn outage(&self) -> Option<String> {
        self.missing().map(|missing| missing.sentence())
    }

    fn missing(&self) -> Option<Missing> {
        if self.controller().is_some() {
            return None;
        }
        let peers = self.raft.peers();
        let is_absent = |id: &u32| !peers.iter().any(|peer| peer.alive && peer.broker == *id);
        let absent_of = |ids: &[u32]| ids.iter().copied().filter(is_absent).collect::<Vec<u32>>();
        let voters = self.voters();
        if voters.is_empty() {
            let initial_voters = initial_voters(self);
            let absent = absent_of(&initial_voters);
            let reason = self.settings.no_bootstrap_reason.clone();
            return Some(match (self.raft.cluster_id(), reason) {
                (None, Some(reason)) => Missing::Data { reason },
                (None, None) if !absent.is_empty() => Missing::InitialVoters {
                    initial_voters,
                    absent,
                },
                _ => Missing::Membership,
            });
        }
        let absent = absent_of(&voters);
        let lost_disk = |voter: &ReplicaId| {
            let alive = peers
                .iter()
                .find(|peer| peer.alive && peer.broker == voter.broker);
            alive.is_some_and(|peer| peer.replica.is_some_and(|node| !voter.is_on(node)))
        };
        let replicas = self.quorum().voters;
        let lost = replicas.iter().filter(|voter| lost_disk(voter));
        let lost: Vec<u32> = lost.map(|voter| voter.broker).collect();
        if lost.len() * 2 >= replicas.len() {
            return Some(Missing::Disks { lost });
        }
        Some(if absent.len() * 2 >= voters.len() {
            Missing::Voters { voters, absent }
        } else {
            Missing::Election { voters }
        })
    }
}

/// Records when a controller was last known, and logs the start and the end of outages.
pub(crate) async fn run(metadata: Arc<Metadata>) {
    let mut tick = interval(TICK);
    let mut since: Option<Instant> = None;
    let mut logged: Option<(Missing, Instant)> = None;
    let mut repeat_after = REPEAT_MIN;
    loop {
        tick.tick().await;
        if metadata.follows_controller() {
            metadata.last_contact.note();
        }
        let Some(missing) = metadata.missing() else {
            let lasted = since.take().map_or(Duration::ZERO, |since| since.elapsed());
            if logged.take().is_some() {
                let (controller, seconds) = (metadata.controller(), lasted.as_secs());
                info!(controller, seconds, "a controller is available again");
            }
            continue;
        };
        let since = *since.get_or_insert_with(Instant::now);
        let is_due = match &logged {
            None => since.elapsed() >= LOG_AFTER,
            Some((known, at)) => {
                let is_same = *known == missing;
                at.elapsed() >= if is_same { repeat_after } else { LOG_AFTER }
            }
        };
        if is_due {
            warn!(reason = missing.sentence(), "no controller");
            repeat_after = match logged {
                Some((known, _)) if known == missing => (repeat_after * 2).min(REPEAT_MAX),
                _ => REPEAT_MIN,
            };
            logged = Some((missing, Instant::now()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outage_message_names_the_unreachable_brokers() {
        let (all, absent) = (vec![1, 2, 3], vec![2, 3]);
        let voters = Missing::Voters {
            voters: all.clone(),
            absent,
        };
        assert_eq!(
            voters.sentence(),
            "brokers 2, 3 can't be reached, and a majority of brokers 1, 2, 3 is needed"
        );
        let initial_voters = Missing::InitialVoters {
            initial_voters: all,
            absent: vec![3],
        };
        assert_eq!(
            initial_voters.sentence(),
            "bootstrapping the cluster requires brokers 1, 2, 3, but broker 3 can't be reached"
        );
    }
}
