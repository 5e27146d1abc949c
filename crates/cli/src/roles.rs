//! Reads and changes the cluster's roles, with their members and tenant settings.

use std::collections::BTreeMap;

use drave_admin::query::{about, ask, is_drave, is_unsupported};
use drave_api::Question;
use drave_api::role::{AlterRole, DescribeRoles, Roles};
use drave_client::{ClientError, Cluster};

/// Returns all roles. A Kafka cluster has none.
pub(crate) async fn all(cluster: &Cluster) -> anyhow::Result<Roles> {
    match send(cluster, DescribeRoles { name: None }, "roles").await {
        Err(error) if is_unsupported(&error) && !is_drave(cluster).await? => Ok(Roles::new()),
        outcome => Ok(outcome?),
    }
}

/// Returns the configs of a role; `None` if the role does not exist.
pub(crate) async fn one(
    cluster: &Cluster,
    name: &str,
) -> anyhow::Result<Option<BTreeMap<String, String>>> {
    let question = DescribeRoles {
        name: Some(name.to_owned()),
    };
    let mut found = send(cluster, question, &format!("role {name}")).await?;
    Ok(found.remove(name).filter(|configs| !configs.is_empty()))
}

/// Sets configs of a role, and creates the role if it does not exist.
pub(crate) async fn set(
    cluster: &Cluster,
    name: &str,
    configs: &[(String, String)],
) -> anyhow::Result<()> {
    let configs = configs
        .iter()
        .map(|(key, value)| (key.clone(), Some(value.clone())));
    alter(cluster, name, configs.collect()).await
}

/// Removes configs of a role. A role without configs no longer exists.
pub(crate) async fn remove(cluster: &Cluster, name: &str, keys: &[String]) -> anyhow::Result<()> {
    let configs = keys.iter().map(|key| (key.clone(), None));
    alter(cluster, name, configs.collect()).await
}

async fn alter(
    cluster: &Cluster,
    name: &str,
    configs: BTreeMap<String, Option<String>>,
) -> anyhow::Result<()> {
    let question = AlterRole {
        name: name.to_owned(),
        configs,
    };
    Ok(send(cluster, question, &format!("role {name}")).await?)
}

async fn send<Q: Question>(
    cluster: &Cluster,
    question: Q,
    subject: &str,
) -> Result<Q::Answer, ClientError> {
    let broker = cluster.any_with_retry().await?;
    let answer = ask(&broker, question, cluster.retry_timeout()).await;
    answer.map_err(|error| about(error, subject))
}
