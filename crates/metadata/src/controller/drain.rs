//! Plans the reassignments that drain a broker. Pure.

use std::collections::{BTreeMap, BTreeSet};

use drave_primitives::CollectTree;
use drave_raft::{GroupId, PeerStatus};
use kafka_protocol::ResponseError;

use crate::controller::capacity::DiskReport;
use crate::controller::placement::{brokers_of, planner};
use crate::controller::planning::RequestedMove;
use crate::limits::PARTITIONS_PER_COMMAND_MAX;
use crate::placement::{Load, NoTarget, Partition, Planner, Reassignment, majority};
use crate::state::command::Refusal;
use crate::state::image::{Image, Place, Placement};

/// Reports by broker id, with the sizes of replicas.
type Reports = BTreeMap<u32, DiskReport>;

/// Plans the reassignment of all replicas of a broker, or fails as a whole. A coordinator group
/// shrinks with the cluster: it loses a replica if no other broker is available.
///
/// Returns only as many reassignments as fit in one command. The client repeats its request when
/// they have finished.
pub(super) fn plan_drain(
    image: &Image,
    reports: &Reports,
    broker: u32,
    peers: &[PeerStatus],
    recovered: &BTreeSet<u64>,
) -> Result<Vec<RequestedMove>, Refusal> {
    if !image.brokers.contains_key(&broker) {
        let message = format!("broker {broker} is not registered");
        return Err(Refusal::new(ResponseError::BrokerIdNotRegistered, message));
    }
    let refuse = |message: String| Err(Refusal::new(ResponseError::PolicyViolation, message));
    let name = |placed: &Placement| image.describe(GroupId(placed.group));
    // A broker that has just died is not fenced yet.
    let count_up = |brokers: &[u32]| {
        let is_up = |id: &&u32| peers.iter().any(|peer| peer.broker == **id && peer.alive);
        brokers.iter().filter(is_up).count()
    };
    let mut hosted: Vec<(Place, &Placement)> = image.places().collect();
    hosted.retain(|(_, placed)| placed.replicas.iter().any(|it| it.broker == broker));
    let mut partitions = Vec::with_capacity(hosted.len());
    for (_, placed) in &hosted {
        let voters = brokers_of(placed.origin().unwrap_or(&placed.replicas));
        let (up, all) = (count_up(&voters), voters.len());
        // A recovered group has a quorum although most of its assigned replicas are lost.
        if up < majority(all) && !recovered.contains(&placed.group) {
            return refuse(format!(
                "{} can't be reassigned while only {up} of its {all} replicas are up: start the \
                 other brokers, delete the topic, or see `drave recover`",
                name(placed)
            ));
        }
        let replicas = brokers_of(&placed.replicas);
        partitions.push(Partition::new(replicas, size(reports, placed)));
    }
    let stranded = loaded_planner(image, reports).evacuate(&[broker].into(), &mut partitions);
    for it in stranded {
        let ((place, placed), partition) = (hosted[it.partition], &mut partitions[it.partition]);
        match it.reason {
            NoTarget::NoBroker if may_shrink(place, placed) => {
                partition.replicas.retain(|id| *id != broker);
            }
            NoTarget::NoBroker => {
                return refuse(format!(
                    "every other live broker already has a replica of {}: add a broker, or reduce \
                     the topic's replication factor",
                    name(placed)
                ));
            }
            NoTarget::NoCapacity => {
                return refuse(format!(
                    "not enough capacity: {} ({} MiB) fits on no other broker within \
                     balancer.disk.max.load: add a broker, delete data, or raise that limit",
                    name(placed),
                    partition.bytes.div_ceil(1 << 20)
                ));
            }
        }
    }
    let mut moves = Vec::with_capacity(hosted.len());
    for ((place, placed), partition) in hosted.into_iter().zip(partitions) {
        if count_up(&partition.replicas) < majority(partition.replicas.len()) {
            return refuse(format!(
                "without broker {broker}, no majority of the replicas of {} would be up: start \
                 the brokers that are down, or add a broker",
                name(placed)
            ));
        }
        moves.push(RequestedMove {
            place,
            brokers: Some(partition.replicas.iter().map(|id| *id as i32).collect()),
            changes_factor: may_shrink(place, placed),
        });
    }
    moves.truncate(PARTITIONS_PER_COMMAND_MAX);
    Ok(moves)
}

fn may_shrink(place: Place, placed: &Placement) -> bool {
    matches!(place, Place::Coordinator(_)) && placed.replicas.len() > 1
}

fn replica_bytes(reports: &Reports, broker: u32, placed: &Placement) -> u64 {
    let report = reports.get(&broker);
    let bytes = report.and_then(|report| report.replica_bytes.get(&placed.group));
    bytes.copied().unwrap_or(0)
}

/// Size of the group's largest replica.
fn size(reports: &Reports, placed: &Placement) -> u64 {
    let holders = placed.holders();
    let sizes = holders.map(|replica| replica_bytes(reports, replica.broker, placed));
    sizes.max().unwrap_or(0)
}

/// Creates a planner whose load includes all partitions and the reassignments in flight.
fn loaded_planner(image: &Image, reports: &Reports) -> Planner {
    let disks = reports.iter().map(|(id, report)| (*id, report.disk));
    let mut planner = planner(image, &disks.collect_tree(), |_| Load::default());
    for (place, placed) in image.places() {
        let bytes = size(reports, placed);
        if matches!(place, Place::Partition { .. }) {
            planner.count(&brokers_of(&placed.replicas), bytes);
        }
        let remaining = |id: u32| (id, bytes - replica_bytes(reports, id, placed));
        let remaining_bytes = placed
            .adding()
            .map(|it| remaining(it.broker))
            .collect_tree();
        planner.count_in_flight(&Reassignment { remaining_bytes });
    }
    planner
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use uuid::Uuid;

    use super::*;
    use crate::broker::replacement::tests::{new_topic, peers, replica, with_brokers};

    /// Plans a drain of broker 1 after `moved` of its `total` partitions have gone to broker 2.
    fn plan(total: usize, moved: usize) -> Vec<RequestedMove> {
        let placement = |index: usize| {
            let broker = if index < moved { 2 } else { 1 };
            Placement::new(index as u64 + 100, vec![replica(broker, 1)])
        };
        let topic = new_topic(Uuid::from_u128(1), "t", (0..total).map(placement).collect());
        let mut image = with_brokers(2);
        image.topics.insert("t".to_owned(), Arc::new(topic));
        let peers = peers(&[replica(1, 1), replica(2, 1)]);
        plan_drain(&image, &Reports::new(), 1, &peers, &BTreeSet::new()).unwrap()
    }

    #[test]
    fn a_drain_that_exceeds_one_command_is_planned_in_batches() {
        let total = PARTITIONS_PER_COMMAND_MAX + 1;
        assert_eq!(plan(total, 0).len(), PARTITIONS_PER_COMMAND_MAX);
        assert_eq!(plan(total, PARTITIONS_PER_COMMAND_MAX).len(), 1);
    }
}
