//! Collects the cluster state that the placement planner needs, using Kafka's protocol.

use std::collections::{BTreeMap, BTreeSet};

use drave_client::Cluster;
use drave_config::Config;
use drave_metadata::placement::{Broker, Disk, Load, Partition, Planner, Reassignment};
use drave_primitives::CollectTree;
use kafka_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use kafka_protocol::messages::{DescribeLogDirsRequest, MetadataResponse};

use crate::inspect::overview::{BrokerLine, Overview, State, call_live, is_coordinators, overview};
use crate::inspect::reassignment_progress::{self, ReassignmentProgress};
use crate::operate::reassignments::broker_ids;

pub(super) type PartitionName = (String, i32);

/// The origin of a reassignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Initiator {
    /// `drave cluster balance`, which also uses a broker that an operator emptied earlier.
    Operator,
    /// The automatic balancer, which places no replicas on a broker that an operator emptied.
    Balancer,
}

/// The brokers, partitions and reassignments of a cluster at one moment.
pub(super) struct Survey {
    /// A planner that accounts for all partitions and all reassignments in flight.
    pub planner: Planner,
    /// Partitions that can be reassigned now.
    pub partitions: Vec<Partition>,
    /// The names of `partitions`, in the same order.
    pub names: Vec<PartitionName>,
    /// Partitions that can be reassigned only if they were recovered.
    pub without_majority: Vec<(PartitionName, Partition)>,
    /// The id of each topic, by name.
    pub topic_ids: BTreeMap<String, u128>,
    /// The target replicas of the reassignments in flight.
    pub targets: BTreeMap<PartitionName, Vec<i32>>,
    /// Reassignments in flight, except those of coordinator groups.
    pub in_flight: BTreeMap<PartitionName, Reassignment>,
    /// Bytes that the reassignments in flight will remove, by broker.
    pub leaving_bytes: BTreeMap<u32, u64>,
    /// A live broker that did not report its disk usage, if any.
    pub silent_broker: Option<i32>,
    /// A live broker that is starting or cannot be reached, if any.
    pub unreached_broker: Option<i32>,
}

impl Survey {
    pub(super) async fn take(cluster: &Cluster, initiator: Initiator) -> anyhow::Result<Survey> {
        let overview = overview(cluster).await?;
        // List reassignments before and after the Metadata request: they can start or end
        // meanwhile.
        let mut moving = reassignment_progress::by_partition(cluster).await?;
        let metadata = cluster.metadata_with_retry(None).await?;
        moving.extend(reassignment_progress::by_partition(cluster).await?);
        // Disk usage is read last, so that it includes every completed reassignment.
        let directories = log_directories(cluster, &overview).await;
        let brokers = overview.brokers.iter().filter_map(|line| {
            let id = u32::try_from(line.id).ok()?;
            let is_emptied = line.emptied && initiator == Initiator::Balancer;
            let disk = directories.get(&line.id).and_then(|it| disk(line, it));
            let broker = Broker {
                rack: line.rack.clone(),
                is_up: disk.is_some(),
                accepts_replicas: !is_emptied && !overview.cordoned.contains(&id),
                disk,
                load: Load::default(),
            };
            Some((id, broker))
        });
        let up = overview.brokers.iter().filter(|it| it.state == State::Up);
        let mut survey = Survey {
            silent_broker: up.map(|it| it.id).find(|id| !directories.contains_key(id)),
            unreached_broker: (overview.brokers.iter())
                .find(|it| it.state == State::NoAnswer)
                .map(|it| it.id),
            planner: Planner::new(brokers),
            partitions: Vec::new(),
            names: Vec::new(),
            without_majority: Vec::new(),
            topic_ids: BTreeMap::new(),
            targets: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            leaving_bytes: BTreeMap::new(),
        };
        survey.count(&metadata, &moving, &replica_sizes(&directories));
        Ok(survey)
    }

    fn count(
        &mut self,
        metadata: &MetadataResponse,
        moving: &BTreeMap<PartitionName, ReassignmentProgress>,
        sizes: &BTreeMap<PartitionName, BTreeMap<u32, u64>>,
    ) {
        for topic in metadata.topics.iter().filter(|it| !is_coordinators(it)) {
            let topic_name = topic.name.as_ref().map_or("", |name| name.as_str());
            (self.topic_ids).insert(topic_name.to_owned(), topic.topic_id.as_u128());
            for partition in &topic.partitions {
                let name = (topic_name.to_owned(), partition.partition_index);
                // A partition of unknown size may be large, so it is not reassigned.
                let Some(sizes) = sizes.get(&name) else {
                    continue;
                };
                let bytes = sizes.values().copied().max().unwrap_or(0);
                if let Some(moving) = moving.get(&name) {
                    self.count_in_flight(name, moving, bytes, sizes);
                    continue;
                }
                let replicas: Vec<i32> = partition.replica_nodes.iter().map(|id| **id).collect();
                let replicas = broker_ids(&replicas);
                self.planner.count(&replicas, bytes);
                if partition.offline_replicas.len() * 2 < replicas.len() {
                    self.partitions.push(Partition::new(replicas, bytes));
                    self.names.push(name);
                } else {
                    self.without_majority
                        .push((name, Partition::new(replicas, bytes)));
                }
            }
        }
    }

    fn count_in_flight(
        &mut self,
        name: PartitionName,
        moving: &ReassignmentProgress,
        bytes: u64,
        sizes: &BTreeMap<u32, u64>,
    ) {
        let size = |id: u32| sizes.get(&id).copied().unwrap_or(0);
        let adding = broker_ids(&moving.adding).into_iter();
        let reassignment = Reassignment {
            remaining_bytes: adding.map(|id| (id, bytes - size(id))).collect_tree(),
        };
        for id in broker_ids(&moving.removing) {
            *self.leaving_bytes.entry(id).or_default() += size(id);
        }
        self.planner.count(&broker_ids(&moving.replicas), bytes);
        self.planner.count_in_flight(&reassignment);
        self.targets.insert(name.clone(), moving.replicas.clone());
        self.in_flight.insert(name, reassignment);
    }

    /// The reassignments in flight that add a replica on one of these brokers.
    pub(super) fn adding_to(&self, brokers: &BTreeSet<u32>) -> Vec<PartitionName> {
        let all = self.in_flight.iter();
        let adding = all.filter(|(_, it)| it.remaining_bytes.keys().any(|id| brokers.contains(id)));
        adding.map(|(name, _)| name.clone()).collect()
    }
}

/// The data directory of every broker that responds.
async fn log_directories(
    cluster: &Cluster,
    overview: &Overview,
) -> BTreeMap<i32, DescribeLogDirsResult> {
    let request = &DescribeLogDirsRequest::default().with_topics(None);
    let responses = call_live(cluster, &overview.brokers, request).await;
    let responses = responses.into_iter();
    let directories = responses.filter_map(|(id, it)| Some((id, it.results.into_iter().next()?)));
    directories.collect_tree()
}

fn disk(broker: &BrokerLine, directory: &DescribeLogDirsResult) -> Option<Disk> {
    let total = u64::try_from(directory.total_bytes).ok()?;
    let free = u64::try_from(directory.usable_bytes).ok()?;
    // Kafka reports no limit.
    let default = || Config::default().balancer_disk_max_load;
    Some(Disk::new(
        total.saturating_sub(broker.disk_privileged_bytes),
        free,
        broker.disk_max_load.unwrap_or_else(default),
        broker.is_disk_full,
    ))
}

/// Size of each replica, by partition and broker.
fn replica_sizes(
    directories: &BTreeMap<i32, DescribeLogDirsResult>,
) -> BTreeMap<PartitionName, BTreeMap<u32, u64>> {
    let mut sizes: BTreeMap<PartitionName, BTreeMap<u32, u64>> = BTreeMap::new();
    for (broker, directory) in directories {
        for topic in &directory.topics {
            for partition in &topic.partitions {
                let name = (topic.name.to_string(), partition.partition_index);
                let bytes = u64::try_from(partition.partition_size).unwrap_or(0);
                sizes.entry(name).or_default().insert(*broker as u32, bytes);
            }
        }
    }
    sizes
}
