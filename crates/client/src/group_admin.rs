//! Sets group configs and deletes groups.

use std::time::Duration;

use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{DeleteGroupsRequest, GroupId, IncrementalAlterConfigsRequest};

use super::cluster::{Cluster, str_bytes};
use super::error::{ClientError, check};

/// The resource type of groups in config requests.
const GROUP_RESOURCE: i8 = 32;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

const NON_EMPTY_GROUP: i16 = 68;
const GROUP_ID_NOT_FOUND: i16 = 69;

/// Sets a config of a group, which need not exist yet.
pub async fn set_group_config(
    cluster: &Cluster,
    group: &str,
    name: &str,
    value: &str,
) -> Result<(), ClientError> {
    let config = AlterableConfig::default()
        .with_name(str_bytes(name))
        .with_value(Some(str_bytes(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(str_bytes(group))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let attempt = || async {
        let response = cluster.call(&request).await?;
        let mut changed = response.responses.iter();
        let about = || format!("{name} of group {group}");
        changed.try_for_each(|it| check(it.error_code, about, None))
    };
    cluster.retry(cluster.retry_timeout(), attempt).await
}

/// Deletes a group if it exists. Waits up to `within` for the sessions of crashed members to
/// expire.
pub async fn delete_group(
    cluster: &Cluster,
    group: &str,
    within: Duration,
) -> Result<(), ClientError> {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(str_bytes(group))]);
    let attempt = || async {
        let coordinator = cluster.coordinator(group).await?;
        let response = coordinator.call(&request, REQUEST_TIMEOUT).await?;
        let code = response.results.first().map_or(0, |gone| gone.error_code);
        match code {
            NON_EMPTY_GROUP => Err(ClientError::TimedOut(coordinator.address().to_owned())),
            GROUP_ID_NOT_FOUND => Ok(()),
            code => check(code, || format!("group {group}"), None),
        }
    };
    cluster.retry(within, attempt).await
}
