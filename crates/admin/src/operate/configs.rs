//! Sets configs of topics, brokers and groups.

use drave_client::{Cluster, check, str_bytes};
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};

use crate::inspect::configs::Owner;

/// Sets the configs in `set`, and resets the configs in `delete` to their defaults.
pub async fn alter(
    cluster: &Cluster,
    owner: Owner<'_>,
    set: &[(String, String)],
    delete: &[String],
) -> anyhow::Result<()> {
    send_alter(cluster, owner, (set, delete), false).await
}

/// Validates an [`alter`] without applying it.
pub async fn check_alter(
    cluster: &Cluster,
    owner: Owner<'_>,
    set: &[(String, String)],
    delete: &[String],
) -> anyhow::Result<()> {
    send_alter(cluster, owner, (set, delete), true).await
}

async fn send_alter(
    cluster: &Cluster,
    owner: Owner<'_>,
    (set, delete): (&[(String, String)], &[String]),
    validate_only: bool,
) -> anyhow::Result<()> {
    let set = set.iter().map(|(key, value)| (key, 0, Some(value)));
    let delete = delete.iter().map(|key| (key, 1, None));
    let configs = set.chain(delete).map(|(key, operation, value)| {
        AlterableConfig::default()
            .with_name(str_bytes(key))
            .with_config_operation(operation)
            .with_value(value.map(|value| str_bytes(value)))
    });
    let (kind, name) = owner.resource();
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(str_bytes(&name))
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(validate_only);
    for response in cluster.wait_and_call(&request).await?.responses {
        let message = response.error_message.as_deref();
        check(response.error_code, || owner.to_string(), message)
            .map_err(|error| error.for_topic(owner.topic()))?;
    }
    Ok(())
}
