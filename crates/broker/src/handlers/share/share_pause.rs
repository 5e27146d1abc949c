//! The status of a paused share group, from its coordinator and its partition leaders.

use std::collections::BTreeSet;

use drave_api::upgrade_fields::group_pause::PauseStatus;
use drave_groups::group_type::GroupType;
use drave_primitives::CollectTree;
use kafka_protocol::ResponseError;

use crate::broker::Broker;

/// The group is drained once the leaders of its partitions have stored the pause, and all acquired
/// records are acknowledged or released.
pub(super) async fn status(broker: &Broker, group: &str) -> Result<PauseStatus, ResponseError> {
    let coordinator = broker.groups.coordinator(group)?;
    let mut status = coordinator.pause_status(group)?;
    if !status.paused {
        return Ok(status);
    }
    let described = coordinator.describe_assigned(group, GroupType::Share)?;
    let described = described.ok_or(ResponseError::GroupIdNotFound)?;
    let metadata_index = broker.metadata.image().applied_index;
    // A partition that is not assigned now can be assigned to the next member.
    let offsets = broker.partitions.shared_offsets(group).await;
    let mut used: BTreeSet<_> = offsets.by_partition.into_keys().collect_tree();
    for member in described.group.members.values() {
        used.extend(member.assigned.iter().chain(member.target.iter()));
    }
    let undrained = broker
        .partitions
        .first_undrained(group, used, metadata_index)
        .await;
    status.draining = undrained.map(|((id, index), error)| {
        let name = broker.metadata.image().topic_names.get(&id).cloned();
        let topic = name.unwrap_or_else(|| id.to_string());
        if error == ResponseError::NonEmptyGroup {
            format!("records of {topic}-{index} are not acknowledged")
        } else {
            format!("the leader of {topic}-{index} is unavailable")
        }
    });
    Ok(status)
}
