//! Reads the configs of source topics, and selects those that a mirrored topic follows.

use std::collections::BTreeMap;

use drave_base::limits::FETCH_BYTES_MAX;
use drave_client::{Cluster, str_bytes};
use drave_metadata::mirror_api::Problem;
use drave_metadata::state::topic_configs::{Kind, Source, check_topic_config, topic_config};
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;

use crate::problems;

const TOPIC_RESOURCE: i8 = 2;
const TOPICS_PER_REQUEST: usize = 200;

/// These decide which records a topic keeps and accepts. They are copied even where the source
/// topic inherits them from its broker, because this cluster's defaults can differ.
const ALWAYS_COPIED: [&str; 8] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// The value of each followed config; `None` for this cluster's default.
pub(super) type Configs = Vec<(String, Option<String>)>;

/// Returns the configs by topic name.
pub(super) async fn read(
    source: &Cluster,
    topics: &[&str],
) -> Result<BTreeMap<String, Result<Configs, Problem>>, Problem> {
    let mut all = BTreeMap::new();
    for topics in topics.chunks(TOPICS_PER_REQUEST) {
        let resources = topics.iter().map(|topic| {
            DescribeConfigsResource::default()
                .with_resource_type(TOPIC_RESOURCE)
                .with_resource_name(str_bytes(topic))
                .with_configuration_keys(None)
        });
        let request = DescribeConfigsRequest::default().with_resources(resources.collect());
        let response = source.call(&request).await.map_err(problems::of)?;
        all.extend(
            response
                .results
                .iter()
                .map(|it| (it.resource_name.to_string(), followed(it))),
        );
    }
    Ok(all)
}

fn followed(described: &DescribeConfigsResult) -> Result<Configs, Problem> {
    let topic = &described.resource_name;
    problems::check(described.error_code, || {
        format!("configs of source topic {topic}")
    })?;
    let mut configs = Configs::new();
    for config in &described.configs {
        let name = config.name.as_str();
        // Replication and tiered storage are specific to each cluster.
        if topic_config(name).is_none_or(|row| row.kind == Kind::Replicas)
            || name == "min.insync.replicas"
            || name.starts_with("remote.")
            || name.starts_with("local.retention.")
        {
            continue;
        }
        let is_essential = ALWAYS_COPIED.contains(&name);
        let value = (config.value.as_deref())
            .filter(|_| is_essential || config.config_source == Source::Topic as i8);
        let value = value.map(|value| match value.parse::<usize>() {
            Ok(bytes) if name == "max.message.bytes" => bytes.min(FETCH_BYTES_MAX).to_string(),
            _ => value.trim().to_owned(),
        });
        match value.as_ref().map(|value| check_topic_config(name, value)) {
            Some(Err(error)) if is_essential => {
                return Err(problems::conflict(
                    format!("source topic {topic}: {error}"),
                    "change the config in the source",
                ));
            }
            // Such as unclean.leader.election.enable=true.
            Some(Err(_)) => {}
            _ => configs.push((name.to_owned(), value)),
        }
    }
    Ok(configs)
}
