//! The streams group requests of `drave group`.

use drave_api::upgrade_fields::group_pause;
use drave_client::{ClientError, Cluster, check, str_bytes};
use kafka_protocol::messages::streams_group_describe_response::{
    DescribedGroup, Subtopology, TaskIds,
};
use kafka_protocol::messages::{
    GroupId, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
};

use super::call_coordinator;
use super::description::{Description, Member, address};

/// Fails with [`GROUP_ID_NOT_FOUND`](super::GROUP_ID_NOT_FOUND) for a group of another protocol.
async fn describe(cluster: &Cluster, name: &str) -> Result<DescribedGroup, ClientError> {
    let request = StreamsGroupDescribeRequest::default()
        .with_group_ids(vec![GroupId(str_bytes(name))])
        .with_unknown_tagged_fields(group_pause::request());
    let check = |response: &StreamsGroupDescribeResponse| {
        let mut groups = response.groups.iter();
        groups.try_for_each(|group| check(group.error_code, || format!("group {name}"), None))
    };
    let response = call_coordinator(cluster, name, &request, check).await?;
    Ok(response.groups.into_iter().next().unwrap_or_default())
}

fn subtopologies(group: &mut DescribedGroup) -> Vec<Subtopology> {
    let topology = group.topology.take();
    let subtopologies = topology.and_then(|topology| topology.subtopologies);
    subtopologies.unwrap_or_default()
}

/// Returns the internal topics of a streams group; empty for a group of another protocol.
pub async fn internal_topics(cluster: &Cluster, name: &str) -> Result<Vec<String>, ClientError> {
    let mut group = match describe(cluster, name).await {
        // The group is not a streams group, or the cluster does not support streams groups.
        Err(ClientError::Refused { .. } | ClientError::Unsupported(_)) => return Ok(Vec::new()),
        described => described?,
    };
    let subtopologies = subtopologies(&mut group);
    let topics = subtopologies.iter().flat_map(|it| {
        let repartitioned = it.repartition_source_topics.iter();
        repartitioned.chain(&it.state_changelog_topics)
    });
    let names: Vec<&str> = topics.map(|topic| topic.name.as_str()).collect();
    let existing = cluster.metadata_with_retry(Some(&names)).await?.topics;
    let existing = existing.into_iter().filter(|topic| topic.error_code == 0);
    let existing = existing.filter_map(|topic| topic.name);
    Ok(existing.map(|name| name.to_string()).collect())
}

/// Describes a streams group. Fails with [`GROUP_ID_NOT_FOUND`](super::GROUP_ID_NOT_FOUND) for any
/// other group.
pub(crate) async fn describe_group(
    cluster: &Cluster,
    name: &str,
) -> Result<Description, ClientError> {
    let mut group = describe(cluster, name).await?;
    let subtopologies = subtopologies(&mut group);
    let members = group.members.into_iter().map(|member| {
        let tasks = member.assignment.active_tasks.iter();
        Member {
            id: member.member_id.to_string(),
            instance_id: member.instance_id.map(|id| id.to_string()),
            client_id: member.client_id.to_string(),
            host: address(&member.client_host),
            partitions: tasks.flat_map(|it| read(it, &subtopologies)).collect(),
        }
    });
    let (state, fields) = (&group.group_state, &group.unknown_tagged_fields);
    Ok(Description::new(state, "streams", members, fields))
}

/// Returns the tasks' input partitions. Task N reads partition N of its subtopology's topics.
fn read(tasks: &TaskIds, subtopologies: &[Subtopology]) -> Vec<(String, i32)> {
    let mut subtopologies = subtopologies.iter();
    let subtopology = subtopologies.find(|it| it.subtopology_id == tasks.subtopology_id);
    let topics = subtopology.into_iter().flat_map(|it| {
        let internal = it.repartition_source_topics.iter();
        it.source_topics
            .iter()
            .chain(internal.map(|topic| &topic.name))
    });
    let partitions = topics.flat_map(|topic| {
        let partitions = tasks.partitions.iter();
        partitions.map(|partition| (topic.to_string(), *partition))
    });
    partitions.collect()
}
