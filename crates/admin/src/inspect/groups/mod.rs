//! Queries groups of all types: the list of groups, their members and their offsets.

mod description;
pub mod group_lag;
pub mod members;
pub mod of_topic;
mod oldest_unread;
pub mod share;
pub mod streams;
pub mod waiting;

use drave_api::Question;
use drave_api::upgrade_fields::group_pause::{self, PauseStatus};
use drave_client::{ClientError, Cluster, check, str_bytes};
use kafka_protocol::messages::{
    GroupId, ListGroupsRequest, ListGroupsResponse, OffsetFetchRequest, OffsetFetchResponse,
    TopicName,
};
use kafka_protocol::protocol::Request;
use serde::Serialize;

pub use self::description::Member;
use super::all_brokers::{self, Listed};
use crate::query::{about, ask, is_drave, is_unsupported};

/// Error code for a group that does not exist, or whose protocol does not match the request.
pub const GROUP_ID_NOT_FOUND: i16 = 69;
/// Error message for a group that does not exist.
pub const NO_SUCH_GROUP: &str = "there is no such group";

/// One row of `drave group list`.
#[derive(Serialize)]
pub struct GroupLine {
    /// The group id.
    pub group: String,
    /// Kafka's name of the group state, such as `Stable`.
    pub state: String,
    /// `classic`, `consumer`, `share` or `streams`; empty if the broker is too old to report it.
    pub protocol: String,
    /// Id of the broker that coordinates the group.
    pub coordinator: i32,
    /// Whether the group has `consumer.paused`.
    pub paused: bool,
}

/// Sends a request to the group's coordinator. Retries if the coordinator changes.
pub async fn call_coordinator<R: Request>(
    cluster: &Cluster,
    name: &str,
    request: &R,
    check: impl Fn(&R::Response) -> Result<(), ClientError>,
) -> Result<R::Response, ClientError> {
    let retry_timeout = cluster.retry_timeout();
    let attempt = || async {
        let coordinator = cluster.coordinator(name).await?;
        let response = coordinator.call(request, retry_timeout).await?;
        check(&response).map(|()| response)
    };
    cluster.retry(retry_timeout, attempt).await
}

/// Sends a query to the group's coordinator, and retries if the coordinator changes. Returns `None`
/// if the cluster is not drave. An older version of drave is an error.
async fn ask_coordinator<Q: Question + Clone>(
    cluster: &Cluster,
    name: &str,
    question: Q,
) -> Result<Option<Q::Answer>, ClientError> {
    let retry_timeout = cluster.retry_timeout();
    let attempt = || async {
        let coordinator = cluster.coordinator(name).await?;
        ask(&coordinator, question.clone(), retry_timeout).await
    };
    match cluster.retry(retry_timeout, attempt).await {
        Ok(answer) => Ok(Some(answer)),
        Err(error) if is_unsupported(&error) && !is_drave(cluster).await? => Ok(None),
        Err(error) => Err(about(error, format!("group {name}"))),
    }
}

/// A topic and the group's committed offset in each of its partitions.
pub type TopicOffsets = (TopicName, Vec<(i32, i64)>);

/// All offsets that the group has committed.
pub async fn fetch_offsets(
    cluster: &Cluster,
    name: &str,
) -> Result<Vec<TopicOffsets>, ClientError> {
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(str_bytes(name)))
        .with_topics(None);
    let check = |response: &OffsetFetchResponse| {
        let about = || format!("offsets of group {name}");
        check(response.error_code, about, None)
    };
    let topics = call_coordinator(cluster, name, &request, check)
        .await?
        .topics
        .into_iter();
    let committed = topics.map(|topic| {
        let partitions = topic.partitions.iter();
        let offsets = partitions.map(|it| (it.partition_index, it.committed_offset));
        (topic.name, offsets.collect())
    });
    Ok(committed.collect())
}

/// Lists all groups by querying every broker for the groups that it coordinates.
pub async fn list(cluster: &Cluster) -> anyhow::Result<Listed<GroupLine>> {
    let read = |id: i32, response: ListGroupsResponse| {
        check(
            response.error_code,
            || format!("groups of broker {id}"),
            None,
        )?;
        let lines = response.groups.iter().map(|group| {
            let pause = PauseStatus::decode(&group.unknown_tagged_fields).unwrap_or_default();
            GroupLine {
                group: group.group_id.to_string(),
                state: group.group_state.to_string(),
                protocol: group.group_type.to_string(),
                coordinator: id,
                paused: pause.paused,
            }
        });
        Ok(lines.collect())
    };
    let request = ListGroupsRequest::default().with_unknown_tagged_fields(group_pause::request());
    let mut listed = all_brokers::list(cluster, "groups", &request, read).await?;
    listed.lines.sort_by(|a, b| a.group.cmp(&b.group));
    Ok(listed)
}
