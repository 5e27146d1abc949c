//! The controller's periodic duties. One task on every broker, active while that broker leads the
//! metadata group.
//!
//! The task sets the cluster id and the cluster's secret, fences dead brokers, unfences brokers
//! that have returned, and removes expired delegation tokens. In a new cluster it also sets the
//! highest common feature level and places the coordinator groups. It decides from the image and
//! the transport's view of the peers, and proposes every change as a command.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use drave_primitives::CollectTree;
use drave_raft::PeerStatus;
use tokio::time::{Instant, interval};
use tracing::{info, warn};
use uuid::Uuid;

use crate::Metadata;
use crate::controller::capacity::Disks;
use crate::controller::load::Load;
use crate::controller::placement;
use crate::controller::upgrade;
use crate::state::command::{Command, Reply};
use crate::state::feature_level::FeatureLevel;
use crate::state::image::Image;
use crate::state::names::kafka_uuid;
use crate::state::tokens::Secret;

/// A new leader waits this long for its peers to connect before it fences any broker.
const FENCING_GRACE: Duration = Duration::from_millis(1_000);
/// After this time, coordinators are placed without the brokers that have not registered.
const COORDINATORS_WAIT: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_millis(500);

/// Runs the duties whenever the image or a peer changes, and every [`TICK`].
pub(crate) async fn run(metadata: Arc<Metadata>) {
    let mut image = metadata.watch();
    let mut peers = metadata.raft.watch_peers();
    let mut tick = interval(TICK);
    let mut leading_since: Option<Instant> = None;
    loop {
        tokio::select! {
            changed = image.changed() => if changed.is_err() { return },
            changed = peers.changed() => if changed.is_err() { return },
            _ = tick.tick() => {}
        }
        if metadata.leading().is_none() {
            leading_since = None;
            continue;
        }
        let since = *leading_since.get_or_insert_with(Instant::now);
        let statuses = peers.borrow_and_update().clone();
        image.borrow_and_update();
        for command in decide(&metadata, &metadata.image(), &statuses, since.elapsed()) {
            if !submit(&metadata, command).await {
                break;
            }
        }
    }
}

/// Returns `false` if this broker may have lost the leadership, so that its decisions are stale.
async fn submit(metadata: &Metadata, command: Command) -> bool {
    match &command {
        Command::FormCluster { cluster_id } => {
            info!(
                cluster_id = kafka_uuid(*cluster_id),
                "setting the cluster id"
            );
        }
        Command::FenceBroker { broker, .. } => warn!(broker, "fencing a dead broker"),
        Command::UnfenceBroker { broker, .. } => {
            info!(broker, "unfencing a broker that has returned")
        }
        Command::RemoveExpiredTokens { .. } => info!("removing expired delegation tokens"),
        Command::RaiseFeatureLevel(level) => {
            info!(level = level.0, "setting the feature level");
        }
        Command::CreateCoordinators { replicas } => {
            info!(groups = replicas.len(), "placing the coordinator groups");
        }
        _ => {}
    }
    match metadata.submit_as_controller(command).await {
        Ok(Reply::Refused(refusal)) => {
            warn!(%refusal, "the controller's metadata change was rejected; re-evaluating")
        }
        Ok(_) => {}
        Err(error) => {
            warn!(%error, "the controller's metadata change was not confirmed");
            return false;
        }
    }
    true
}

/// Returns the commands that the controller must propose now.
fn decide(
    metadata: &Metadata,
    image: &Image,
    peers: &[PeerStatus],
    leading_for: Duration,
) -> Vec<Command> {
    if image.cluster_id.is_nil() {
        return vec![Command::FormCluster {
            cluster_id: Uuid::new_v4(),
        }];
    }
    let mut commands = fencing(image, peers, leading_for >= FENCING_GRACE);
    commands.retain(|command| match *command {
        Command::UnfenceBroker {
            broker,
            incarnation,
        } => !metadata.stopping.contains(broker, incarnation),
        _ => true,
    });
    let now_ms = metadata.raft.clock().now_ms();
    if image.tokens.expired(now_ms).next().is_some() {
        commands.push(Command::RemoveExpiredTokens { now_ms });
    }
    if image.secret.is_none() {
        let random = [Uuid::new_v4(), Uuid::new_v4()].map(Uuid::into_bytes);
        commands.push(Command::SetSecret(Secret(random.concat())));
    }
    let settings = &metadata.settings;
    // This broker's `peers` setting may list only some of the cluster's brokers.
    let mut expected: BTreeSet<u32> = settings.peers.iter().map(|(id, _)| *id).collect_tree();
    expected.extend(metadata.quorum().voters.iter().map(|voter| voter.broker));
    let expected: Vec<u32> = expected.into_iter().collect();
    let late = leading_for >= COORDINATORS_WAIT;
    let factor = settings.internal_replicas(expected.len());
    let groups = settings.coordinator_groups;
    if let Some(create) = coordinators(image, &expected, groups, factor, late) {
        // The cluster is new: it has no data in an older format, and no broker with an older
        // version.
        let highest = match upgrade::highest(image, peers) {
            Ok(level) => Some(level),
            Err(_) if !late => return commands,
            // A stopped broker is ignored, like a broker that has never started.
            Err(_) => peers
                .iter()
                .filter(|it| it.alive)
                .map(|it| FeatureLevel(it.levels.max))
                .min(),
        };
        let highest = highest.filter(|level| *level > image.feature_level);
        commands.extend(highest.map(Command::RaiseFeatureLevel));
        commands.push(create);
    }
    commands
}

/// Returns the commands that unfence live brokers and fence dead ones.
fn fencing(image: &Image, peers: &[PeerStatus], may_fence: bool) -> Vec<Command> {
    let mut commands = Vec::new();
    for (&broker, known) in &image.brokers {
        let peer = peers.iter().find(|peer| peer.broker == broker);
        let incarnation = known.incarnation;
        // A restarted broker unfences itself by registering again. A broker that the controller
        // cannot reach is not fenced while other brokers can reach it, because it keeps leading its
        // groups with their votes.
        let alive = peer.is_some_and(|peer| peer.present && peer.incarnation == incarnation);
        if !alive && !known.fenced && may_fence {
            commands.push(Command::FenceBroker {
                broker,
                incarnation,
            });
        }
        if alive && known.fenced {
            commands.push(Command::UnfenceBroker {
                broker,
                incarnation,
            });
        }
    }
    commands
}

/// Places the coordinator groups once all expected brokers have registered, or enough of them after
/// [`COORDINATORS_WAIT`]. Later they grow with the cluster
/// ([`crate::controller::internal_groups`]).
fn coordinators(
    image: &Image,
    expected: &[u32],
    groups: usize,
    factor: usize,
    late: bool,
) -> Option<Command> {
    let registered = |id: &&u32| image.brokers.get(*id).is_some_and(|broker| !broker.fenced);
    let alive = expected.iter().filter(registered).count();
    let enough = alive == expected.len() || (late && alive >= factor);
    if !image.coordinators.is_empty() || !enough {
        return None;
    }
    // The cluster is new: its disks hold nothing yet.
    let mut planner = Load::of(image).planner(&Disks::new());
    let replicas = placement::place(image, &mut planner, groups, factor).ok()?;
    Some(Command::CreateCoordinators { replicas })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::replacement::tests::{self as fixtures, registration, replica};
    use crate::state::image::BrokerRegistration;

    fn image(brokers: &[(u32, bool)]) -> Image {
        let registered = |&(broker, fenced): &(u32, bool)| {
            let registration = BrokerRegistration {
                incarnation: 7,
                fenced,
                ..registration(replica(broker, 1))
            };
            (broker, Arc::new(registration))
        };
        Image {
            brokers: brokers.iter().map(registered).collect(),
            ..Image::default()
        }
    }

    fn peer(broker: u32, alive: bool, incarnation: u64) -> PeerStatus {
        PeerStatus {
            replica: None,
            alive,
            present: alive,
            incarnation,
            ..fixtures::peer(replica(broker, 1))
        }
    }

    fn fence(broker: u32) -> Command {
        Command::FenceBroker {
            broker,
            incarnation: 7,
        }
    }

    #[test]
    fn dead_brokers_are_fenced_and_returning_brokers_are_unfenced() {
        let image = image(&[(1, false), (2, false), (3, true), (4, true)]);
        let peers = [
            peer(1, true, 7),
            peer(2, false, 7),
            peer(3, true, 7),
            peer(4, false, 7),
        ];
        let unfence = Command::UnfenceBroker {
            broker: 3,
            incarnation: 7,
        };
        assert_eq!(fencing(&image, &peers, true), [fence(2), unfence.clone()]);
        assert_eq!(
            fencing(&image, &peers, false),
            [unfence],
            "a new leader waits"
        );
    }

    #[test]
    fn a_broker_unreachable_only_from_the_controller_is_not_fenced() {
        let reached_by_others = |incarnation| PeerStatus {
            present: true,
            ..peer(1, false, incarnation)
        };
        assert_eq!(
            fencing(&image(&[(1, false)]), &[reached_by_others(7)], true),
            []
        );
        let restarted = fencing(&image(&[(1, false)]), &[reached_by_others(8)], true);
        assert_eq!(restarted, [fence(1)]);
    }

    #[test]
    fn a_restarted_broker_is_fenced_until_it_registers_again() {
        let peers = [peer(1, true, 8)];
        assert_eq!(fencing(&image(&[(1, false)]), &peers, true), [fence(1)]);
        assert_eq!(fencing(&image(&[(1, true)]), &peers, true), []);
    }

    #[test]
    fn coordinator_placement_waits_for_configured_brokers_until_a_timeout() {
        let placed = |brokers: &[(u32, bool)], configured: &[u32], late| match coordinators(
            &image(brokers),
            configured,
            8,
            configured.len().min(3),
            late,
        ) {
            Some(Command::CreateCoordinators { replicas }) => {
                assert_eq!(replicas.len(), 8);
                Some(replicas[0].len())
            }
            None => None,
            other => panic!("{other:?}"),
        };
        assert_eq!(placed(&[(1, false)], &[1], false), Some(1));
        assert_eq!(placed(&[(1, false), (2, false)], &[1, 2, 3], false), None);
        assert_eq!(
            placed(&[(1, false), (2, false)], &[1, 2, 3], true),
            None,
            "the replication factor is not reduced"
        );
        assert_eq!(
            placed(&[(1, false), (2, false), (3, false)], &[1, 2, 3], false),
            Some(3)
        );
        let four = [(1, false), (2, false), (3, false), (4, true)];
        assert_eq!(placed(&four, &[1, 2, 3, 4], false), None);
        assert_eq!(placed(&four, &[1, 2, 3, 4], true), Some(3));
    }
}
