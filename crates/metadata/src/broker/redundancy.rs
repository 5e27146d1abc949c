//! Decides whether a broker can safely discard its data.
//!
//! A broker with a corrupt data directory may quarantine it and replicate the data again, but only
//! if the other brokers have all of the data. In every group placed on that broker, a live majority
//! of the voters, not counting the broker, must have every entry that the leader has.
//!
//! Consent is not recorded. A broker requests consent before it starts, so no majority includes it.
//! If two brokers of a group are corrupt at the same time, neither counts towards the other's
//! majority.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use drave_primitives::CollectTree;
use drave_raft::{
    FormatError, GroupId, GroupStatus, Guest, HostPort, PeerStatus, RaftNode, Replica, ReplicaId,
};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::Metadata;
use crate::limits::REDUNDANCY_CHECKS_MAX;
use crate::peer_calls::{self, PeerRequest, Service};
use crate::state::image::METADATA_GROUP;

/// Time for this broker's image to catch up with the controller.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for a leader to check all its groups.
const LEADER_TIMEOUT: Duration = Duration::from_secs(6);
/// Time for the voters of one group to respond.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(20);
/// How long a broker retries its request for consent, because the other brokers may have to elect
/// leaders first.
const CONSENT_WAIT_MAX: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(250);
/// Consent expires after this time, because other brokers may have failed since.
const CONSENT_TTL: Duration = Duration::from_secs(10);

/// Sent between brokers: never reorder the variants.
#[derive(Debug, Serialize, Deserialize)]
enum Request {
    /// Requests consent to discard the data of `broker`.
    DiscardData { broker: u32 },
    /// Queries a leader for its groups that have a live, up-to-date majority without `broker`.
    GroupsWithout { broker: u32 },
}

/// Sent between brokers: never reorder the variants.
#[derive(Debug, Serialize, Deserialize)]
enum Response {
    Granted,
    /// The data may still be needed, for this reason.
    Refused(String),
    /// Ids of groups.
    Groups(Vec<u64>),
}

impl PeerRequest for Request {
    type Response = Response;
    const SERVICE: Service = Service::Redundancy;

    fn refuse(error: Option<FormatError>) -> Response {
        let stopping = "the broker that received the request is shutting down".to_owned();
        Response::Refused(error.map_or(stopping, String::from))
    }
}

/// Registers the service that other brokers call.
pub(crate) fn serve(metadata: &Arc<Metadata>) {
    metadata.serve(|metadata, _, request| async move {
        match request {
            Request::DiscardData { broker } => match check_discard(&metadata, broker).await {
                Ok(()) => Response::Granted,
                Err(reason) => Response::Refused(reason),
            },
            Request::GroupsWithout { broker } => {
                Response::Groups(groups_without(&metadata, broker).await)
            }
        }
    });
}

/// Checks that the other brokers have all of `broker`'s data. The error gives the reason.
async fn check_discard(metadata: &Metadata, broker: u32) -> Result<(), String> {
    let caught_up = metadata.catch_up(CONTROLLER_TIMEOUT).await;
    caught_up.map_err(|_| "there is no controller".to_owned())?;
    let image = metadata.image();
    if !image.brokers.contains_key(&broker) {
        return Err("the broker is not registered in the cluster".to_owned());
    }
    if is_running(&metadata.raft, broker) {
        return Err("another process with this broker id is still running".to_owned());
    }
    let mut needed: BTreeSet<u64> = placed_on(metadata, broker).collect_tree();
    let mut responses = JoinSet::new();
    for peer in metadata.raft.peers().into_iter().filter(|peer| peer.alive) {
        let raft = metadata.raft.clone();
        responses.spawn(async move {
            let request = Request::GroupsWithout { broker };
            peer_calls::call(&raft, peer.broker, &request, LEADER_TIMEOUT).await
        });
    }
    for response in responses.join_all().await {
        if let Ok(Response::Groups(groups)) = response {
            for group in groups {
                needed.remove(&group);
            }
        }
    }
    let Some(first) = needed.first() else {
        info!(
            broker,
            "the other brokers have all of that broker's data; allowing it to discard its data \
             directory"
        );
        return Ok(());
    };
    let (count, first) = (needed.len(), image.describe(GroupId(*first)));
    Err(format!(
        "without this broker, {count} of its groups have no live majority with all records, \
         including {first}"
    ))
}

/// Whether this broker or any reachable peer receives heartbeats from `broker`.
fn is_running(raft: &RaftNode, broker: u32) -> bool {
    let mut peers = raft.peers().into_iter();
    peers.any(|peer| peer.broker == broker && (peer.alive || peer.present))
}

fn placed_on(metadata: &Metadata, broker: u32) -> impl Iterator<Item = u64> + use<> {
    let image = metadata.image();
    let placed = image.placements().filter(|placed| placed.is_on(broker));
    let placed: Vec<u64> = placed.map(|placed| placed.group).collect();
    placed.into_iter().chain([METADATA_GROUP.0])
}

/// Lists the groups led by this broker that have a replica on `broker`, and a live, up-to-date
/// majority without it.
async fn groups_without(metadata: &Metadata, broker: u32) -> Vec<u64> {
    let raft = &metadata.raft;
    if is_running(raft, broker) {
        return Vec::new();
    }
    let placed = placed_on(metadata, broker).filter_map(|group| raft.group(GroupId(group)));
    let mut led = placed.filter(|group| group.ready_term().is_some());
    let mut groups = Vec::new();
    let mut checks = JoinSet::new();
    loop {
        while checks.len() < REDUNDANCY_CHECKS_MAX
            && let Some(group) = led.next()
        {
            let raft = raft.clone();
            checks.spawn(async move {
                let id = group.id().0;
                is_redundant(&raft, &group, broker).await.then_some(id)
            });
        }
        match checks.join_next().await {
            Some(checked) => groups.extend(checked.ok().flatten()),
            None => return groups,
        }
    }
}

async fn is_redundant(raft: &RaftNode, group: &Replica, broker: u32) -> bool {
    let give_up_at = Instant::now() + VOTERS_TIMEOUT;
    // A majority that excludes the broker confirms the read barrier. So there is no later leader,
    // and this log has every entry that was committed with the broker's acknowledgement.
    if group.read_barrier(VOTERS_TIMEOUT).await.is_err() {
        return false;
    }
    let Some(last) = group.status().last_index else {
        return false;
    };
    loop {
        let status = group.status();
        if !status.ready {
            return false;
        }
        let holders = holders_without(broker, last, &raft.peers(), &status);
        let confirm = |voter: ReplicaId| {
            let group = group.clone();
            async move { group.is_stored_on(voter, last, VOTERS_TIMEOUT).await }
        };
        if majority_confirms(holders, status.voters.len(), confirm).await {
            return true;
        }
        if Instant::now() >= give_up_at {
            return false;
        }
        sleep(POLL).await;
    }
}

/// The live voters, without `broker`, that have acknowledged the log up to `last`.
/// `peers` and `status` must come from the group's leader.
fn holders_without(
    broker: u32,
    last: u64,
    peers: &[PeerStatus],
    status: &GroupStatus,
) -> Vec<ReplicaId> {
    let holds = |voter: &&ReplicaId| {
        let mut peers = peers.iter();
        let mut matched = status.matched.iter();
        voter.broker != broker
            && peers.any(|peer| peer.has_live(**voter))
            && matched.any(|(replica, stored)| replica == *voter && *stored >= Some(last))
    };
    status.voters.iter().filter(holds).copied().collect()
}

/// Whether enough `holders` for a majority of the voters confirm their acknowledgement. An
/// acknowledgement alone does not suffice, because the disk may have lost synced writes since.
async fn majority_confirms<F>(
    holders: Vec<ReplicaId>,
    voter_count: usize,
    confirm: impl Fn(ReplicaId) -> F,
) -> bool
where
    F: Future<Output = bool> + Send + 'static,
{
    let mut missing = voter_count / 2 + 1;
    if holders.len() < missing {
        return false;
    }
    let mut responses = JoinSet::new();
    for holder in holders {
        responses.spawn(confirm(holder));
    }
    while missing > 0
        && let Some(response) = responses.join_next().await
    {
        missing -= usize::from(matches!(response, Ok(true)));
    }
    missing == 0
}

/// No broker has consented to discarding the data; holds the reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoConsent(String);

/// Requests the other brokers' consent to discard this broker's data, before the broker starts.
/// Returns the time at which the consent expires, or the reason for the refusal.
pub async fn request_discard(
    guest: Guest,
    others: &[(u32, HostPort)],
) -> Result<Instant, NoConsent> {
    let request = Request::DiscardData {
        broker: guest.broker,
    };
    let give_up_at = Instant::now() + CONSENT_WAIT_MAX;
    let mut reason = String::new();
    let mut refused = false;
    loop {
        for peer in others {
            let called_at = Instant::now();
            let response = guest
                .call(peer, Request::SERVICE as u8, request.encode())
                .await;
            match response.map(|response| Request::decode_response(&response)) {
                Ok(Ok(Response::Granted)) => return Ok(called_at + CONSENT_TTL),
                Ok(Ok(Response::Refused(why))) => (refused, reason) = (true, why),
                Ok(Ok(Response::Groups(_)) | Err(_)) => {
                    reason = format!("broker {} runs a different version", peer.0);
                }
                // Keep an earlier refusal, which is more informative than an RPC error.
                Err(error) if !refused => {
                    reason = format!("broker {} can't be reached: {error}", peer.0);
                }
                Err(_) => {}
            }
        }
        if Instant::now() >= give_up_at {
            return Err(NoConsent(reason));
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::replacement::tests::{peers, replica};

    const A: ReplicaId = replica(1, 1);
    const B: ReplicaId = replica(2, 1);
    const C: ReplicaId = replica(3, 1);

    fn status(stored: &[(ReplicaId, u64)]) -> GroupStatus {
        GroupStatus {
            ready: true,
            last_index: Some(9),
            voters: stored.iter().map(|(replica, _)| *replica).collect(),
            matched: (stored.iter().map(|(replica, last)| (*replica, Some(*last)))).collect(),
            ..GroupStatus::default()
        }
    }

    #[test]
    fn data_can_be_discarded_if_a_live_majority_of_other_voters_has_every_entry() {
        let can_discard = |there: &[ReplicaId], stored: &[(ReplicaId, u64)]| {
            holders_without(1, 9, &peers(there), &status(stored)).len() * 2 > stored.len()
        };
        let all = [(A, 9), (B, 9), (C, 9)];
        assert!(can_discard(&[B, C], &all));
        assert!(!can_discard(&[C], &all), "another voter is down");
        let renewed = [replica(2, 2), C];
        assert!(!can_discard(&renewed, &all), "a voter has a new disk");
        // The entry was acknowledged by the broker and one other voter.
        assert!(!can_discard(&[B, C], &[(A, 9), (B, 8), (C, 9)]));
        assert!(!can_discard(&[B], &[(A, 9), (B, 9)]), "one of two voters");
        assert!(!can_discard(&[], &[(A, 9)]), "the only voter");
    }

    #[tokio::test]
    async fn a_voter_that_has_lost_acknowledged_entries_does_not_count() {
        let sound = |_: ReplicaId| std::future::ready(true);
        let b_is_stale = |voter: ReplicaId| std::future::ready(voter != B);
        assert!(majority_confirms(vec![B, C], 3, sound).await);
        assert!(!majority_confirms(vec![B], 2, sound).await);
        assert!(!majority_confirms(vec![B, C], 3, b_is_stale).await);
        let four = vec![B, C, replica(4, 1), replica(5, 1)];
        assert!(majority_confirms(four, 5, b_is_stale).await);
    }
}
