//! Authorization of the queries of drave's own tools.
//!
//! This file decides whether a query runs. A handler whose answer lists topics or groups also omits
//! those that the principal may not describe.

use drave_api::Query;
use drave_api::limits::UNPRIVILEGED_QUERY_BYTES_MAX;
use drave_api::rebalances::Rebalances;
use drave_api::share::ShareGroup;
use drave_auth::authorizer::{Permissions, Resource};
use drave_metadata::state::acls::Operation;
use drave_metadata::state::command::Refusal;
use kafka_protocol::ResponseError;

use super::{CLUSTER_DENIED, GROUP_DENIED, TOPIC_DENIED, denial};

/// Fails unless the principal may send a query of this size. A query is decoded before it can be
/// authorized, and can then take several times its size.
pub(in crate::handlers) fn authorize_size(
    bytes: usize,
    permissions: &Permissions,
) -> Result<(), Refusal> {
    if bytes <= UNPRIVILEGED_QUERY_BYTES_MAX {
        return Ok(());
    }
    on_cluster(permissions, Operation::Describe)
}

/// Fails unless the principal may run the query.
pub(in crate::handlers) fn authorize(
    query: &Query,
    permissions: &Permissions,
) -> Result<(), Refusal> {
    match query {
        // The tools add these facts to their output if they can, so a denial is not audited.
        Query::Status(_) | Query::ExposedDirectories(_) | Query::Registry(_) => {
            let is_allowed = permissions.allows(Operation::Describe, Resource::Cluster);
            require(is_allowed, CLUSTER_DENIED)
        }
        Query::Report(_) => on_cluster(permissions, Operation::DescribeConfigs),
        Query::Compaction(_) | Query::Readers(_) | Query::Holds(_) => {
            on_cluster(permissions, Operation::Describe)
        }
        // A digest needs Read on the topic, because it can confirm a guess of a record.
        Query::Verify(request) => {
            on_cluster(permissions, Operation::Describe)?;
            let topic = Resource::Topic(&request.topic);
            require(permissions.authorize(Operation::Read, topic), TOPIC_DENIED)
        }
        Query::Rebalances(Rebalances { group }) | Query::ShareGroup(ShareGroup { group }) => {
            let is_allowed = permissions.authorize(Operation::Describe, Resource::Group(group));
            require(is_allowed, GROUP_DENIED)
        }
        Query::DescribeMirrors(_) | Query::DescribeRemote(_) | Query::DescribeRoles(_) => {
            on_cluster(permissions, Operation::Describe)
        }
        // Roles and mirrors can grant permissions, so they are authorized as ACLs are.
        Query::AlterRole(_) => on_cluster(permissions, Operation::Alter),
        Query::AlterMirror(it) => {
            on_cluster(permissions, Operation::Alter)?;
            let mut discarded = it.action.discarded_topics().iter();
            let may_discard =
                discarded.all(|it| permissions.authorize(Operation::Delete, Resource::Topic(it)));
            require(may_discard, CLUSTER_DENIED)
        }
        Query::VerifyMirrorRecords(it) => verify_mirror(permissions, &it.topic),
        Query::VerifyMirrorKeys(it) => verify_mirror(permissions, &it.topic),
        Query::OperateRemote(_) => operate_remote(permissions),
        // These queries read a bucket with the broker's credentials.
        Query::DescribeCheck(_)
        | Query::DescribeRestore(_)
        | Query::PreviewRestore(_)
        | Query::ListBackup(_) => {
            on_cluster(permissions, Operation::Describe)?;
            operate_remote(permissions)
        }
    }
}

fn on_cluster(permissions: &Permissions, operation: Operation) -> Result<(), Refusal> {
    require(
        permissions.authorize(operation, Resource::Cluster),
        CLUSTER_DENIED,
    )
}

fn verify_mirror(permissions: &Permissions, topic: &str) -> Result<(), Refusal> {
    on_cluster(permissions, Operation::Describe)?;
    if permissions.authorize(Operation::Read, Resource::Topic(topic)) {
        return Ok(());
    }
    let message = "Verifying a mirror needs Read on the topic.";
    Err(Refusal::new(
        ResponseError::TopicAuthorizationFailed,
        message,
    ))
}

/// A restore can write ACLs, users, configs and any topic.
fn operate_remote(permissions: &Permissions) -> Result<(), Refusal> {
    if permissions.authorize(Operation::Alter, Resource::Cluster)
        && permissions.authorize(Operation::AlterConfigs, Resource::Cluster)
    {
        return Ok(());
    }
    let message = "This request needs Alter and AlterConfigs on the cluster.";
    Err(Refusal::new(
        ResponseError::ClusterAuthorizationFailed,
        message,
    ))
}

fn require(is_allowed: bool, code: i16) -> Result<(), Refusal> {
    if is_allowed {
        return Ok(());
    }
    let message = denial(code).to_owned();
    Err(Refusal { code, message })
}
