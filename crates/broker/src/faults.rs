//! Describes the faults of this broker that need an operator, for `/health` and
//! `drave cluster health`. Nothing here touches the disk.

use drave_metadata::state::image::Image;
use drave_raft::{GroupId, StuckTask};
use drave_storage::Unpoisoned;

use crate::broker::Broker;

/// Describes this broker's disk if it is stalled.
pub(crate) fn disk_stall(broker: &Broker) -> Option<String> {
    let seconds = broker.raft.disk_stall()?.as_secs_f64();
    let (id, data) = (broker.config.node_id, broker.config.data.display());
    Some(format!(
        "broker {id}: the disk of {data} is stalled; its latest sync has taken {seconds:.1} s"
    ))
}

/// Describes an unreadable table, lost remote objects and stuck tasks, in one sentence each.
pub(crate) fn persistent(broker: &Broker) -> Vec<String> {
    let (id, image) = (broker.config.node_id, broker.metadata.image());
    let table = broker.unreadable_table.lock().unpoisoned().clone();
    let stuck = broker.raft.retries().stuck().into_iter();
    let lost = "objects are missing from remote storage: see `drave remote status`";
    let faults = table
        .into_iter()
        .chain(broker.remote.has_lost_objects().then(|| lost.to_owned()))
        .chain(stuck.map(|task| describe(&task, &image)));
    faults
        .map(|fault| format!("broker {id}: {fault}"))
        .collect()
}

fn describe(stuck: &StuckTask, image: &Image) -> String {
    let place = match (stuck.group, stuck.other_groups) {
        (None, _) => String::new(),
        (Some(group), 0) => format!(" in {}", name(group, image)),
        (Some(group), others) => format!(" in {} and {others} more", name(group, image)),
    };
    let (StuckTask { task, error, .. }, seconds) = (stuck, stuck.duration.as_secs());
    format!("{task} has been failing for {seconds} s{place}: {error}")
}

fn name(group: GroupId, image: &Image) -> String {
    let partition = image.all_topics().find_map(|topic| {
        let index = topic.partitions.iter().position(|it| it.group == group.0)?;
        Some(format!("{}-{index}", topic.name))
    });
    partition.unwrap_or_else(|| format!("Raft group {group}"))
}
