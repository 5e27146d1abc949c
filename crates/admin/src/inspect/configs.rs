//! Reads the configs of topics and brokers, with the source of each value.

use std::fmt;

use drave_client::{Cluster, check, str_bytes};
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use serde::Serialize;

use super::controller::REQUEST_TIMEOUT;

/// The resource that configs belong to.
#[derive(Clone, Copy)]
pub enum Owner<'a> {
    /// A topic, by name.
    Topic(&'a str),
    /// One broker, by id.
    Broker(u32),
    /// The cluster-wide defaults for all brokers.
    Brokers,
    /// A group, by id.
    Group(&'a str),
}

impl<'a> Owner<'a> {
    /// The name of the owner, if the owner is a topic.
    pub(crate) fn topic(self) -> Option<&'a str> {
        match self {
            Owner::Topic(name) => Some(name),
            _ => None,
        }
    }

    /// Kafka's resource type and resource name.
    pub(crate) fn resource(self) -> (i8, String) {
        match self {
            Owner::Topic(name) => (2, name.to_owned()),
            Owner::Broker(id) => (4, id.to_string()),
            Owner::Brokers => (4, String::new()),
            Owner::Group(name) => (32, name.to_owned()),
        }
    }
}

impl fmt::Display for Owner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Owner::Topic(name) => write!(f, "topic {name}"),
            Owner::Broker(id) => write!(f, "broker {id}"),
            Owner::Brokers => f.write_str("all brokers"),
            Owner::Group(name) => write!(f, "group {name}"),
        }
    }
}

/// The source of a config value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// A topic-level override.
    Topic,
    /// A config of one group.
    Group,
    /// A dynamic config of one broker.
    Broker,
    /// A dynamic cluster-wide default.
    AllBrokers,
    /// The broker's static configuration.
    ConfigFile,
    /// The built-in default.
    Default,
}

impl Source {
    /// Converts Kafka's `config_source` code.
    fn of(number: i8) -> Source {
        match number {
            1 => Source::Topic,
            2 => Source::Broker,
            3 => Source::AllBrokers,
            4 => Source::ConfigFile,
            8 => Source::Group,
            _ => Source::Default,
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Source::Topic => "set for the topic",
            Source::Group => "set for the group",
            Source::Broker => "set for the broker",
            Source::AllBrokers => "set for all brokers",
            Source::ConfigFile => "static broker config",
            Source::Default => "default",
        })
    }
}

/// A config with its effective value.
#[derive(Clone, Debug, Serialize)]
pub struct EffectiveConfig {
    /// The config key, such as `retention.ms`.
    pub name: String,
    /// The effective value, as text.
    pub value: String,
    /// The level at which the value is set.
    pub source: Source,
}

/// Returns the explicitly set configs of `owner`, sorted by name.
pub async fn changed(cluster: &Cluster, owner: Owner<'_>) -> anyhow::Result<Vec<EffectiveConfig>> {
    let mut configs = all(cluster, owner).await?;
    configs.retain(|config| config.source != Source::Default);
    Ok(configs)
}

/// Returns all configs of `owner`, including defaults, sorted by name.
pub async fn all(cluster: &Cluster, owner: Owner<'_>) -> anyhow::Result<Vec<EffectiveConfig>> {
    let (kind, name) = owner.resource();
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(str_bytes(&name))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response = match owner {
        // Only the broker itself knows its static config.
        Owner::Broker(id) => {
            // The Metadata response provides the broker's address.
            cluster.metadata_with_retry(Some(&[])).await?;
            let broker = cluster.broker(i32::try_from(id)?).await?;
            broker.call(&request, REQUEST_TIMEOUT).await?
        }
        _ => cluster.wait_and_call(&request).await?,
    };
    let mut all = Vec::new();
    for result in response.results {
        let message = result.error_message.as_deref();
        check(result.error_code, || format!("configs of {owner}"), message)
            .map_err(|error| error.for_topic(owner.topic()))?;
        all.extend(result.configs.into_iter().map(|config| EffectiveConfig {
            source: Source::of(config.config_source),
            name: config.name.to_string(),
            value: (config.value).map_or_else(String::new, |value| value.to_string()),
        }));
    }
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(all)
}
