//! Reads roles from the cluster, with their members and tenant settings.

use std::collections::BTreeMap;

use drave_client::{Cluster, check, str_bytes};
use drave_extensions::ROLE;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{DescribeConfigsRequest, ListConfigResourcesRequest};
use kafka_protocol::protocol::StrBytes;

/// Configs of each role by its name.
pub(crate) type Roles = BTreeMap<String, BTreeMap<String, String>>;

pub(crate) async fn all(cluster: &Cluster) -> anyhow::Result<Roles> {
    let request = ListConfigResourcesRequest::default().with_resource_types(vec![ROLE]);
    let known = cluster.wait_and_call(&request).await?;
    // Kafka's brokers have no roles.
    if known.error_code == ResponseError::UnsupportedVersion.code() {
        return Ok(Roles::new());
    }
    check(known.error_code, || "roles".to_owned(), None)?;
    let names = known
        .config_resources
        .into_iter()
        .map(|it| it.resource_name);
    describe(cluster, names.collect()).await
}

/// Returns the configs of a role; empty if the role does not exist.
pub(crate) async fn one(
    cluster: &Cluster,
    name: &str,
) -> anyhow::Result<Option<BTreeMap<String, String>>> {
    let configs = describe(cluster, vec![str_bytes(name)]).await?.remove(name);
    Ok(configs.filter(|configs| !configs.is_empty()))
}

async fn describe(cluster: &Cluster, names: Vec<StrBytes>) -> anyhow::Result<Roles> {
    if names.is_empty() {
        return Ok(Roles::new());
    }
    let resources = names.into_iter().map(|name| {
        DescribeConfigsResource::default()
            .with_resource_type(ROLE)
            .with_resource_name(name)
            .with_configuration_keys(None)
    });
    let request = DescribeConfigsRequest::default().with_resources(resources.collect());
    let mut roles = Roles::new();
    for role in cluster.wait_and_call(&request).await?.results {
        let message = role.error_message.as_deref();
        let name = role.resource_name.to_string();
        check(role.error_code, || format!("role {name}"), message)?;
        let configs = role.configs.into_iter().map(|config| {
            let value = config.value.map_or_else(String::new, |it| it.to_string());
            (config.name.to_string(), value)
        });
        roles.insert(name, configs.collect());
    }
    Ok(roles)
}
