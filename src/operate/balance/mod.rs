//! Moves replicas until brokers have about as much to do as each other. [`plan`] decides, and is pure.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use drave_client::Cluster;
use kafka_protocol::messages::MetadataResponse;
use serde::Serialize;
use tokio::time::sleep;

use self::plan::{Disk, Partition, plan, relieve, repair};
use super::reassignments::{self, Placements, elect_preferred};
use crate::disk::is_about_disk;
use crate::inspect::moving;
use crate::inspect::overview::{
    BrokerLine, Overview, State, is_coordinators, load_free_disk_space, overview,
};
use crate::inspect::sizes;

/// Partitions that are moved at a time. The others wait, so that clients have the brokers for themselves but for these.
const AT_ONCE: usize = 2;
const POLL: Duration = Duration::from_millis(200);

/// A partition that gets other replicas, or another order of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Change {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    /// The preferred leader first.
    pub(crate) replicas: Vec<i32>,
    pub(crate) replicas_before: Vec<i32>,
    /// What new replicas have to get.
    pub(crate) bytes: u64,
}

/// What moves are for.
#[derive(Clone, Debug)]
pub(crate) enum Aim {
    /// Brokers have as much as each other.
    Even,
    /// Others have what these brokers had.
    Repair(BTreeSet<i32>),
    /// The disk of a broker is less full than this, of 1.
    Relieve(i32, f64),
}

/// Decides what is to be moved. What somebody is moving stays out of it.
pub(crate) async fn make_plan(cluster: &Cluster, aim: &Aim) -> anyhow::Result<Vec<Change>> {
    let mut overview = overview(cluster).await?;
    load_free_disk_space(cluster, &mut overview.brokers).await;
    let metadata = cluster.metadata_with_retry(None).await?;
    let topics = metadata
        .topics
        .iter()
        .filter(|topic| !is_coordinators(topic));
    let names: Vec<&str> = topics
        .filter_map(|it| Some(it.name.as_ref()?.as_str()))
        .collect();
    let sizes = sizes::of_topics(cluster, &metadata, &names).await;
    let mut partitions = partitions(&metadata, &names, &sizes);
    let moving = moving::all(cluster).await?;
    partitions.retain(|it| !moving.contains(&(it.topic.clone(), it.index)));
    let able = able(&overview);
    let planned = match aim {
        Aim::Even => plan(&able, &partitions),
        Aim::Repair(gone) => repair(&able, gone, &partitions),
        Aim::Relieve(full, most) => relieve(&able, &disks(&overview), (*full, *most), &partitions),
    };
    let mut known: BTreeMap<&str, BTreeMap<i32, &Partition>> = BTreeMap::new();
    for it in &partitions {
        known.entry(&it.topic).or_default().insert(it.index, it);
    }
    let changes = planned.into_iter().filter_map(|it| {
        let before = known.get(it.topic.as_str())?.get(&it.index)?;
        let new = it
            .replicas
            .iter()
            .filter(|id| !before.replicas.contains(id));
        Some(Change {
            bytes: new.count() as u64 * it.bytes,
            topic: it.topic,
            partition: it.index,
            replicas: it.replicas,
            replicas_before: before.replicas.clone(),
        })
    });
    Ok(changes.collect())
}

/// Brokers that can take replicas, with their racks.
fn able(overview: &Overview) -> BTreeMap<i32, Option<String>> {
    let is_cordoned = |id: i32| {
        overview
            .cordoned
            .iter()
            .any(|it| i64::from(*it) == i64::from(id))
    };
    let has_room = |broker: &BrokerLine| !broker.refuses_because.iter().any(|it| is_about_disk(it));
    let brokers = overview.brokers.iter();
    let able = brokers.filter(|it| it.state == State::Up && has_room(it));
    let able = able.filter(|it| !is_cordoned(it.id));
    able.map(|it| (it.id, it.rack.clone())).collect()
}

fn disks(overview: &Overview) -> BTreeMap<i32, Disk> {
    let disks = overview.brokers.iter().filter_map(|broker| {
        let total = broker.disk_bytes?;
        let used = total.saturating_sub(broker.disk_free_bytes?);
        Some((broker.id, Disk { used, total }))
    });
    disks.collect()
}

fn partitions(
    metadata: &MetadataResponse,
    names: &[&str],
    sizes: &BTreeMap<String, BTreeMap<i32, u64>>,
) -> Vec<Partition> {
    let names: BTreeSet<&str> = names.iter().copied().collect();
    let mut partitions = Vec::new();
    for topic in &metadata.topics {
        let name = topic.name.as_ref().map_or("", |name| name.as_str());
        let all = topic.partitions.iter().filter(|_| names.contains(&name));
        // Without a majority its move would never end, and hold up all others.
        let all = all.filter(|it| it.offline_replicas.len() * 2 < it.replica_nodes.len());
        // One whose leader does not say how large it is may be large: it stays.
        partitions.extend(all.filter_map(|it| {
            Some(Partition {
                topic: name.to_owned(),
                index: it.partition_index,
                replicas: it.replica_nodes.iter().map(|id| **id).collect(),
                bytes: *sizes.get(name)?.get(&it.partition_index)?,
            })
        }));
    }
    partitions
}

/// Moves some partitions after the others, the largest last, and then has preferred leaders lead. When `goes_on` says no more, what is
/// under way goes back to where it was. Returns whether all is done.
pub(crate) async fn carry_out(
    cluster: &Cluster,
    planned: &[Change],
    goes_on: impl Fn(&[&Change]) -> bool,
) -> anyhow::Result<bool> {
    let mut rest: Vec<&Change> = planned.iter().collect();
    rest.sort_by_key(|it| it.bytes);
    for some in rest.chunks(AT_ONCE) {
        if !goes_on(some) {
            return Ok(false);
        }
        let mut topics: BTreeMap<&str, Placements> = BTreeMap::new();
        for it in some {
            let placements = topics.entry(&it.topic).or_default();
            placements.insert(it.partition, Some(it.replicas.clone()));
        }
        reassignments::begin(cluster, &topics).await?;
        loop {
            let moving = moving::all(cluster).await?;
            let is_left = |it: &&&Change| moving.contains(&(it.topic.clone(), it.partition));
            let left: Vec<&Change> = some.iter().filter(is_left).copied().collect();
            if left.is_empty() {
                break;
            }
            if !goes_on(&left) {
                cancel(cluster, &left).await?;
                return Ok(false);
            }
            sleep(POLL).await;
        }
    }
    let topics: BTreeSet<&str> = planned.iter().map(|it| &*it.topic).collect();
    for topic in topics {
        elect_preferred(cluster, topic).await?;
    }
    Ok(true)
}

async fn cancel(cluster: &Cluster, moving: &[&Change]) -> anyhow::Result<()> {
    let mut topics: BTreeMap<&str, Placements> = BTreeMap::new();
    for it in moving {
        topics
            .entry(&it.topic)
            .or_default()
            .insert(it.partition, None);
    }
    reassignments::begin(cluster, &topics).await
}
