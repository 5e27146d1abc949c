//! Membership changes that an operator requests: adding or removing a metadata voter, and
//! unregistering a broker.
//!
//! The controller executes them. It refuses a change that would leave the voters without a live
//! majority, because that change could never be undone.

use std::time::Duration;

use drave_raft::{Group, GroupStatus, PeerStatus, ReplicaId};
use kafka_protocol::ResponseError;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::info;

use crate::Metadata;
use crate::controller::propose::{catch_up, propose};
use crate::controller::request::{MemberChange, Response};
use crate::controller::voter_selection;
use crate::state::command::{Command, Reply};
use crate::state::image::METADATA_GROUP;
use crate::state::machine::MetadataMachine;

/// How often to check whether a future voter has caught up.
const POLL: Duration = Duration::from_millis(50);
/// Maximum time until every broker notices that another broker has stopped.
const STOP_NOTICED: Duration = Duration::from_millis(1_500);
/// Maximum time between the fencing of a broker that shuts down and its exit.
const SHUTDOWN: Duration = Duration::from_secs(10);

/// The error is the response to a change that has failed.
type Changed = Result<(), Response>;

/// Executes a membership change as the controller. Only one change runs at a time.
pub(crate) async fn change(
    metadata: &Metadata,
    group: &Group<MetadataMachine>,
    change: MemberChange,
    timeout: Duration,
) -> Response {
    // Responds before the caller's attempt times out.
    let deadline = Instant::now() + timeout * 3 / 4;
    let Ok(_changing) = timeout_at(deadline, metadata.changing_members.lock()).await else {
        return Response::NotLeader;
    };
    if catch_up(metadata, group, timeout).await.is_none() {
        return Response::NotLeader;
    }
    info!(
        ?change,
        "changing the cluster's members at an operator's request"
    );
    let chooses = match &change {
        MemberChange::AddVoter { .. } => true,
        MemberChange::RemoveVoter { broker, .. } => !metadata.image().is_cordoned(*broker),
        MemberChange::ForgetBroker { .. } => false,
    };
    let members = Members {
        metadata,
        group,
        deadline,
    };
    let changed = match change {
        MemberChange::AddVoter { broker, directory } => members.add_voter(broker, directory).await,
        MemberChange::RemoveVoter { broker, directory } => {
            members.remove_voter(broker, directory).await
        }
        MemberChange::ForgetBroker { broker } => members.forget(broker).await,
    };
    if changed.is_ok() {
        let voters: Vec<u32> = voters(&group.status()).iter().map(|it| it.broker).collect();
        voter_selection::note_choice(metadata, group, &voters, chooses).await;
    }
    let reply = match changed {
        Ok(()) => Reply::Done,
        Err(Response::Reply { reply, .. }) => reply,
        Err(failed) => return failed,
    };
    let index = group.status().applied.unwrap_or(0);
    Response::Reply { index, reply }
}

/// One change to the members of the metadata group.
struct Members<'a> {
    metadata: &'a Metadata,
    group: &'a Group<MetadataMachine>,
    deadline: Instant,
}

impl Members<'_> {
    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Returns the broker's replica, if the broker is alive.
    fn live_replica(&self, broker: u32) -> Option<ReplicaId> {
        let peers = self.metadata.raft.peers();
        let mut peers = peers.iter().filter(|peer| peer.alive);
        peers.find(|peer| peer.broker == broker)?.replica
    }

    async fn add_voter(&self, broker: u32, directory: Option<u128>) -> Changed {
        let live = self.live_replica(broker);
        let Some(replica) = live.filter(|live| directory.is_none_or(|id| id == live.directory))
        else {
            return refuse(
                ResponseError::PolicyViolation,
                format!("broker {broker} is not up: only a live broker can become a voter"),
            );
        };
        let mut voters = voters(&self.group.status());
        if voters.contains(&replica) && self.metadata.image().voters_follow() {
            // The controller has already added this voter automatically.
            return Ok(());
        }
        if voters.contains(&replica) {
            return refuse(
                ResponseError::DuplicateVoter,
                format!("broker {broker} is already a voter"),
            );
        }
        let leader_term = self.group.leader_term()?;
        leader_term
            .add_learners(vec![replica], self.time_left())
            .await?;
        while !self.group.status().caught_up.contains(&replica) {
            if self.time_left().is_zero() {
                return refuse(
                    ResponseError::PolicyViolation,
                    format!(
                        "broker {broker} has not caught up with the metadata yet: try again later"
                    ),
                );
            }
            sleep(POLL).await;
        }
        voters.retain(|voter| voter.broker != broker);
        voters.push(replica);
        Ok(leader_term.change_voters(voters, self.time_left()).await?)
    }

    async fn remove_voter(&self, broker: u32, directory: Option<u128>) -> Changed {
        let mut voters = voters(&self.group.status());
        let matches = |voter: &&ReplicaId| {
            voter.broker == broker && directory.is_none_or(|id| id == voter.directory)
        };
        let Some(voter) = voters.iter().find(matches).copied() else {
            let image = self.metadata.image();
            let is_fenced = image.brokers.get(&broker).is_some_and(|it| it.fenced);
            if image.voters_follow() && (image.is_cordoned(broker) || is_fenced) {
                return Ok(()); // Another broker has replaced this voter.
            }
            return refuse(
                ResponseError::VoterNotFound,
                format!("broker {broker} is not a voter"),
            );
        };
        voters.retain(|other| *other != voter);
        if let Some(fault) = majority_fault(&voters, |other| {
            self.live_replica(other.broker) == Some(other)
        }) {
            return refuse(
                ResponseError::PolicyViolation,
                format!(
                    "broker {broker} must remain a voter: without it {fault}; start a voter that \
                     is down, or add a voter with `drave cluster add-voter`"
                ),
            );
        }
        if voter == self.metadata.raft.replica() {
            // The next leader removes this broker.
            let transfer = self.metadata.raft.transfer_group_leadership(
                METADATA_GROUP,
                None,
                self.time_left(),
            );
            transfer.await;
            return Err(Response::NotLeader);
        }
        let leader_term = self.group.leader_term()?;
        if self.live_replica(broker) == Some(voter) {
            leader_term.demote_voter(voter, self.time_left()).await?
        } else {
            leader_term.change_voters(voters, self.time_left()).await?
        }
        Ok(())
    }

    async fn forget(&self, broker: u32) -> Changed {
        let image = self.metadata.image();
        let status = self.group.status();
        let replicas_of = |members: &[ReplicaId]| -> Vec<ReplicaId> {
            let members = members.iter().filter(|member| member.broker == broker);
            members.copied().collect()
        };
        let known = image.brokers.get(&broker);
        let votes = !replicas_of(&voters(&status)).is_empty();
        if known.is_none() && !votes && replicas_of(&status.learners).is_empty() {
            // An earlier controller may have failed between the two steps.
            self.uncordon(broker).await;
            return refuse(
                ResponseError::BrokerIdNotRegistered,
                format!("broker {broker} is not registered"),
            );
        }
        // A broker also counts as up if only other brokers can reach it.
        let mut peers = self.metadata.raft.watch_peers();
        let is_up = |peer: &PeerStatus| peer.broker == broker && (peer.alive || peer.present);
        let stopped = peers.wait_for(|peers| !peers.iter().any(is_up));
        let is_fenced = known.is_some_and(|known| known.fenced);
        let patience = if is_fenced { SHUTDOWN } else { STOP_NOTICED };
        if !matches!(
            timeout(patience.min(self.time_left()), stopped).await,
            Ok(Ok(_))
        ) {
            return refuse(
                ResponseError::PolicyViolation,
                format!("broker {broker} is up: stop it first"),
            );
        }
        if let Some(fault) = image.remaining_replicas_error(broker) {
            return refuse(ResponseError::PolicyViolation, fault);
        }
        if votes {
            self.remove_voter(broker, None).await?;
        }
        let learners = replicas_of(&self.group.status().learners);
        if !learners.is_empty() {
            self.group
                .leader_term()?
                .remove_learners(learners, self.time_left())
                .await?;
        }
        let Some(incarnation) = known.map(|known| known.incarnation) else {
            return Ok(());
        };
        // The controller's own task fences the dead broker.
        let mut image = self.metadata.watch();
        let fenced = image.wait_for(|image| {
            let known = image.brokers.get(&broker);
            known.is_none_or(|known| known.fenced)
        });
        if !matches!(timeout_at(self.deadline, fenced).await, Ok(Ok(_))) {
            return Err(Response::NotLeader);
        }
        // No request may plan replicas for the broker while it is being removed.
        let placing = timeout_at(self.deadline, self.metadata.placing.lock()).await;
        let _placing = placing.map_err(|_| Response::NotLeader)?;
        let command = Command::ForgetBroker {
            broker,
            incarnation,
        };
        match propose(self.group, command, self.time_left()).await {
            Response::Reply {
                reply: Reply::Done, ..
            } => {
                // Until this point, a failed removal leaves the broker cordoned.
                self.uncordon(broker).await;
                Ok(())
            }
            failed => Err(failed),
        }
    }

    /// Makes an unregistered broker count as a new broker if it returns.
    async fn uncordon(&self, broker: u32) {
        let image = self.metadata.image();
        if image.is_cordoned(broker) || image.fill(broker).is_some() {
            let uncordon = Command::set_cordon(broker, false);
            propose(self.group, uncordon, self.time_left()).await;
        }
    }
}

/// Returns the current voters, or the new voters if a change is in progress.
pub(crate) fn voters(status: &GroupStatus) -> Vec<ReplicaId> {
    let to_be = status.next_voters.clone();
    to_be.unwrap_or_else(|| status.voters.clone())
}

/// Explains why these voters have no live majority. Returns `None` if a majority is alive.
fn majority_fault(voters: &[ReplicaId], is_alive: impl Fn(ReplicaId) -> bool) -> Option<String> {
    let alive = voters.iter().filter(|voter| is_alive(**voter)).count();
    match voters.len() {
        0 => Some("no voters remain".to_owned()),
        count if alive <= count / 2 => Some(format!(
            "only {alive} of {count} voters are up, which is not a majority"
        )),
        _ => None,
    }
}

fn refuse(error: ResponseError, message: String) -> Changed {
    Err(Response::refused(error, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::replacement::tests::on;

    #[test]
    fn a_majority_of_the_remaining_voters_must_be_alive() {
        let fault = |of: &[u32], alive: &[u32]| {
            majority_fault(&on(of), |voter| alive.contains(&voter.broker))
        };
        assert_eq!(fault(&[1, 2], &[1, 2]), None);
        assert_eq!(fault(&[1, 2, 3], &[1, 2]), None);
        let lost = fault(&[1, 2], &[1]).expect("one of two is no majority");
        assert_eq!(lost, "only 1 of 2 voters are up, which is not a majority");
        assert!(fault(&[1, 2, 3, 4], &[1, 2]).is_some());
        assert_eq!(fault(&[], &[]).expect("a fault"), "no voters remain");
    }
}
