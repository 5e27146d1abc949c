//! Adds replicas of the coordinators and of the schema registry, and metadata voters, as the
//! cluster grows. Replaces those of a broker that the balancer considers lost.
//!
//! One task on every broker, active while that broker is the controller. The task tracks each
//! broker's uptime, and [`plan`] decides what to add. Replicas are added by ordinary
//! reassignments. The voters change only if an operator has not chosen their number
//! ([`QUORUM_AUTO_JOIN`]).

mod plan;
mod single_points_of_failure;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_raft::{Group, PeerStatus, ReplicaId};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::{info, warn};

use self::plan::{Host, Presence, STEADY_AFTER};
pub use self::single_points_of_failure::describe_shared_address;
use crate::controller::placement::replication_factor_default;
use crate::controller::planning::planned_from;
use crate::controller::propose::catch_up;
use crate::controller::request::Response;
use crate::controller::service::{begin_placing, move_replicas};
use crate::state::command::Reply;
use crate::state::image::{BrokerRegistration, Image, METADATA_GROUP};
use crate::state::machine::MetadataMachine;
use crate::state::topic_configs::QUORUM_AUTO_JOIN;
use crate::{Metadata, Settings};

const TICK: Duration = Duration::from_secs(1);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

impl Settings {
    /// The default replication factor of a topic.
    pub(crate) fn default_replicas(&self, brokers: usize) -> usize {
        match usize::from(self.default_replication_factor) {
            0 => replication_factor_default(brokers),
            factor => factor.min(brokers),
        }
    }

    /// The replication factor of coordinator groups: the topic default, but at least 3 if there are
    /// 3 brokers.
    pub(crate) fn internal_replicas(&self, brokers: usize) -> usize {
        let default = replication_factor_default(brokers);
        self.default_replicas(brokers).max(default)
    }
}

impl Image {
    /// Whether the controller chooses the voters of the metadata.
    pub(crate) fn voters_follow(&self) -> bool {
        let value = self.broker_config("", QUORUM_AUTO_JOIN);
        value.is_none_or(|value| !value.eq_ignore_ascii_case("false"))
    }

    /// Whether the controller would keep these voters while all brokers are up.
    pub(crate) fn would_keep_voters(&self, voters: &[u32]) -> bool {
        let hosts = self.brokers.iter().map(|(&broker, known)| Host {
            broker,
            rack: known.rack.clone(),
            is_cordoned: self.is_cordoned(broker),
            is_to_fill: false,
            disk: None,
            presence: Presence::Steady(STEADY_AFTER),
        });
        plan::plan_voters(voters, &hosts.collect::<Vec<Host>>()).is_none()
    }
}

/// Periodically adds missing replicas and voters, until the task is aborted.
pub(crate) async fn run(metadata: Arc<Metadata>) {
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut seen = Seen::default();
    loop {
        tick.tick().await;
        let Some(group) = metadata.leading() else {
            seen = Seen::default();
            continue;
        };
        if !plan::is_unsettled(&seen.hosts(&metadata)) {
            follow_with_replicas(&metadata, &group, &mut seen).await;
            follow_with_voters(&metadata, &group, &mut seen).await;
        }
    }
}

async fn follow_with_replicas(
    metadata: &Metadata,
    group: &Group<MetadataMachine>,
    seen: &mut Seen,
) {
    let image = metadata.image();
    let placements = plan::internal_groups(&image).into_iter().map(|(_, it)| it);
    let recovered = metadata.recovered_groups(placements.collect()).await;
    let mut plan = || {
        let (image, hosts) = (metadata.image(), seen.hosts(metadata));
        let factor = metadata.settings.internal_replicas(hosts.len());
        let mut groups = plan::internal_groups(&image);
        // A group without a quorum could not complete a reassignment.
        groups.retain(|(_, placed)| {
            let has_quorum =
                metadata.has_assigned_majority(placed) || recovered.contains(&placed.group);
            has_quorum && metadata.has_leader(placed)
        });
        planned_from(&image, plan::plan_replicas(&groups, &hosts, factor))
    };
    if plan().is_empty() {
        return;
    }
    let Some(_placing) = begin_placing(metadata, group, CHANGE_TIMEOUT).await else {
        return;
    };
    let moves = plan();
    info!(groups = moves.len(), "reassigning internal groups");
    let moved = move_replicas(metadata, group, None, moves, CHANGE_TIMEOUT).await;
    let refusal = match moved {
        Response::Reply {
            reply: Reply::Moves(outcomes),
            ..
        } => outcomes.into_iter().find_map(Result::err),
        Response::Reply {
            reply: Reply::Refused(refusal),
            ..
        } => Some(refusal),
        _ => None,
    };
    let outcome = refusal.as_ref().map_or(Ok(()), Err);
    metadata
        .raft
        .retries()
        .report("the placement of internal groups", None, &outcome);
    if let Some(refusal) = refusal {
        warn!(%refusal, "cannot reassign internal groups; retrying");
    }
}

async fn follow_with_voters(metadata: &Metadata, group: &Group<MetadataMachine>, seen: &mut Seen) {
    let Ok(_changing) = metadata.changing_members.try_lock() else {
        return;
    };
    let Ok(leader_term) = group.leader_term() else {
        return;
    };
    let mut plan = || {
        let status = group.status();
        let follows = metadata.image().voters_follow() && status.next_voters.is_none();
        let present: Vec<u32> = status.voters.iter().map(|voter| voter.broker).collect();
        let wanted = plan::plan_voters(&present, &seen.hosts(metadata)).filter(|_| follows)?;
        Some((status, present, wanted))
    };
    // The image may lack an operator's latest choice of voters, or a cordon.
    if plan().is_none() || catch_up(metadata, group, CHANGE_TIMEOUT).await.is_none() {
        return;
    }
    let Some((status, present, wanted)) = plan() else {
        return;
    };
    let peers = metadata.raft.peers();
    let is_alive = |voter: &ReplicaId| peers.iter().any(|peer| peer.has_live(*voter));
    if !wanted.contains(&metadata.raft.replica().broker) {
        // The next controller continues the change, so it should be a voter that stays.
        let mut staying = (status.voters.iter().copied()).filter(|it| wanted.contains(&it.broker));
        let next = staying.find(|voter| is_alive(voter) && status.caught_up.contains(voter));
        let raft = &metadata.raft;
        (raft.transfer_group_leadership(METADATA_GROUP, next, CHANGE_TIMEOUT)).await;
        return;
    }
    let replica = |broker: &u32| {
        let mut peers = peers.iter().filter(|peer| peer.alive);
        let replica = peers.find(|peer| peer.broker == *broker)?.replica?;
        status.caught_up.contains(&replica).then_some(replica)
    };
    let new = wanted.iter().filter(|broker| !present.contains(broker));
    let Some(new) = new.map(replica).collect::<Option<Vec<ReplicaId>>>() else {
        return; // The new voters are still catching up.
    };
    info!(voters = ?wanted, "changing the metadata voters to match the cluster");
    // A live voter stays in the group as a learner, so it is demoted in a second step.
    let mut kept = status.voters.clone();
    kept.retain(|voter| wanted.contains(&voter.broker) || is_alive(voter));
    let all = kept.iter().copied().chain(new).collect();
    let mut changed = leader_term.change_voters(all, CHANGE_TIMEOUT).await;
    for voter in kept.iter().filter(|voter| !wanted.contains(&voter.broker)) {
        if changed.is_ok() {
            changed = leader_term.demote_voter(*voter, CHANGE_TIMEOUT).await;
        }
    }
    metadata
        .raft
        .retries()
        .report("the change of voters", None, &changed);
    if let Err(error) = changed {
        warn!(%error, "cannot change the metadata voters; retrying");
    }
}

/// Each broker's uptime, as the controller has observed it.
#[derive(Default)]
struct Seen(BTreeMap<u32, Uptime>);

struct Uptime {
    incarnation: u64,
    /// `None` while the broker is down.
    up_since: Option<Instant>,
    /// When the broker was last steady, or first observed.
    steady_at: Instant,
}

impl Seen {
    /// Records which registered brokers are up now.
    fn hosts(&mut self, metadata: &Metadata) -> Vec<Host> {
        let (image, peers, now) = (metadata.image(), metadata.raft.peers(), Instant::now());
        let disks = metadata.capacity.disks.load();
        let lost = metadata.capacity.lost_brokers.load();
        self.0
            .retain(|broker, _| image.brokers.contains_key(broker));
        let host = |(&broker, known): (&u32, &Arc<BrokerRegistration>)| Host {
            broker,
            rack: known.rack.clone(),
            is_cordoned: image.is_cordoned(broker),
            is_to_fill: image.fill(broker) == Some(true),
            disk: disks.get(&broker).copied(),
            presence: match self.presence(known, &peers, now) {
                _ if known.fenced && lost.contains(&broker) => Presence::Lost,
                presence => presence,
            },
        };
        image.brokers.iter().map(host).collect()
    }

    fn presence(
        &mut self,
        known: &BrokerRegistration,
        peers: &[PeerStatus],
        now: Instant,
    ) -> Presence {
        let (broker, incarnation) = (known.replica.broker, known.incarnation);
        let mut processes = peers.iter().filter(|peer| peer.broker == broker);
        let is_up = !known.fenced && processes.any(|it| it.alive && it.incarnation == incarnation);
        let sight = self.0.entry(broker).or_insert(Uptime {
            incarnation,
            up_since: None,
            steady_at: now,
        });
        if !is_up || sight.incarnation != incarnation {
            sight.up_since = None;
        }
        sight.incarnation = incarnation;
        let up_since = is_up.then(|| *sight.up_since.get_or_insert(now));
        match up_since.map(|since| now - since) {
            Some(time) if time >= STEADY_AFTER => {
                sight.steady_at = now;
                Presence::Steady(time)
            }
            _ => Presence::Unsteady(now - sight.steady_at),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::replacement::tests::{peers, registration, replica};

    #[test]
    fn a_restart_resets_the_observed_uptime_of_a_broker() {
        let registered = |incarnation| BrokerRegistration {
            incarnation,
            ..registration(replica(1, 1))
        };
        let begin = Instant::now();
        let mut seen = Seen::default();
        let mut at = |seconds, incarnation, is_up| {
            let mut peers = peers(&[replica(1, 1)]);
            peers[0].incarnation = incarnation;
            peers[0].alive = is_up;
            let now = begin + Duration::from_secs(seconds);
            seen.presence(&registered(incarnation), &peers, now)
        };
        let (steady, unsteady) = (
            |seconds| Presence::Steady(Duration::from_secs(seconds)),
            |seconds| Presence::Unsteady(Duration::from_secs(seconds)),
        );
        assert_eq!(at(0, 1, true), unsteady(0));
        assert_eq!(at(9, 1, true), unsteady(9));
        assert_eq!(at(20, 1, true), steady(20));
        assert_eq!(at(25, 2, true), unsteady(5), "another process");
        assert_eq!(at(30, 2, false), unsteady(10));
        assert_eq!(at(31, 2, true), unsteady(11));
        assert_eq!(at(42, 2, true), steady(11));
    }
}
