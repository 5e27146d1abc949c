//! Reads the configs of source topics, and selects those that a mirrored topic follows.
//!
//! A topic inherits the defaults of the responding broker, so only its leaders are queried.

use std::collections::{BTreeMap, BTreeSet};

use drave_api::mirror::Problem;
use drave_client::{Cluster, Connection, str_bytes};
use drave_config::limits::FETCH_BYTES_MAX;
use drave_metadata::state::topic_configs::{Kind, Source, check_topic_config, topic_config};
use futures_util::future::join_all;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;

use crate::problems;
use crate::source::{Layout, REQUEST_TIMEOUT};

const TOPIC_RESOURCE: i8 = 2;
const TOPICS_PER_REQUEST: usize = 200;
/// Kafka 3.6 has replaced this config with [`TIMESTAMP_LIMITS`].
const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
const TIMESTAMP_LIMITS: [&str; 2] = [
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
];

/// The configs that control which records a topic keeps and accepts. They are copied even if the
/// source topic inherits them from its broker, because this cluster's defaults can differ.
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
pub(crate) type Configs = Vec<(String, Option<String>)>;

/// The configs of one topic, according to each of its leaders.
pub(crate) struct ByLeader<'a> {
    topic: &'a str,
    responses: Vec<Result<Configs, Problem>>,
}

impl ByLeader<'_> {
    /// Returns the merged configs. Fails unless every leader has responded.
    pub(crate) fn complete(&self) -> Result<Configs, Problem> {
        self.merge(self.responses.iter().cloned().collect::<Result<_, _>>()?)
    }

    /// Merges the responses received, so that mirroring can start while partitions are offline.
    pub(crate) fn available(&self) -> Result<Configs, Problem> {
        let known = Vec::from_iter(self.responses.iter().flatten().cloned());
        if known.is_empty() {
            self.complete()
        } else {
            self.merge(known)
        }
    }

    /// Where leaders differ, selects the value that keeps or accepts the most records.
    fn merge(&self, all: Vec<Configs>) -> Result<Configs, Problem> {
        // A negative value means unlimited.
        let limit = |it: &Option<String>| it.as_ref()?.parse().ok().map(i64::cast_unsigned);
        let mut merged = BTreeMap::new();
        for (name, value) in all.into_iter().flatten() {
            let known = merged.entry(name.clone()).or_insert_with(|| value.clone());
            if limit(&value) > limit(known) {
                *known = value;
            } else if *known != value && limit(known).is_none() && ALWAYS_COPIED.contains(&&*name) {
                let message = format!(
                    "the leaders of source topic {} differ in {name}",
                    self.topic
                );
                return Err(problems::conflict(
                    message,
                    "set the config on the source topic",
                ));
            }
        }
        Ok(merged.into_iter().collect())
    }
}

/// Returns the configs of topics in `layout`, in order.
pub(crate) async fn read<'a>(
    source: &Cluster,
    layout: &Layout,
    topics: &[&'a str],
) -> Vec<ByLeader<'a>> {
    let leaders = |topic: &str| {
        BTreeSet::from_iter(
            layout.topics[topic]
                .partitions
                .iter()
                .map(|it| *it.leader_id),
        )
    };
    let mut led: BTreeMap<i32, Vec<&str>> = BTreeMap::new();
    for topic in topics {
        for leader in leaders(topic).into_iter().filter(|it| *it >= 0) {
            led.entry(leader).or_default().push(topic);
        }
    }
    let requests = Vec::from_iter(
        led.iter()
            .map(|(leader, topics)| read_from(source, *leader, topics)),
    );
    let responses = join_all(requests).await;
    let mut responses = BTreeMap::from_iter(led.into_keys().zip(responses));
    let of_topic = |&topic: &&'a str| {
        let missing = || {
            Err(problems::unavailable(format!(
                "a partition of source topic {topic} has no leader"
            )))
        };
        let responses = leaders(topic)
            .into_iter()
            .map(|leader| match responses.get_mut(&leader) {
                Some(Ok(all)) => all.remove(topic).unwrap_or_else(missing),
                Some(Err(problem)) => Err(problem.clone()),
                None => missing(),
            });
        ByLeader {
            topic,
            responses: responses.collect(),
        }
    };
    topics.iter().map(of_topic).collect()
}

async fn read_from(
    source: &Cluster,
    leader: i32,
    topics: &[&str],
) -> Result<BTreeMap<String, Result<Configs, Problem>>, Problem> {
    let leader = source.broker(leader).await.map_err(problems::of)?;
    let mut all = BTreeMap::new();
    for topics in topics.chunks(TOPICS_PER_REQUEST) {
        for it in describe(&leader, TOPIC_RESOURCE, topics).await? {
            all.insert(it.resource_name.to_string(), followed(&it));
        }
    }
    Ok(all)
}

/// Requests all configs of the named resources.
pub(crate) async fn describe(
    broker: &Connection,
    resource_type: i8,
    names: &[&str],
) -> Result<Vec<DescribeConfigsResult>, Problem> {
    let resources = names.iter().map(|name| {
        DescribeConfigsResource::default()
            .with_resource_type(resource_type)
            .with_resource_name(str_bytes(name))
            .with_configuration_keys(None)
    });
    let request = DescribeConfigsRequest::default().with_resources(resources.collect());
    let response = broker.call(&request, REQUEST_TIMEOUT).await;
    Ok(response.map_err(problems::of)?.results)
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
            // Skips a value that this cluster rejects.
            Some(Err(_)) => {}
            _ => configs.push((name.to_owned(), value)),
        }
    }
    let find = |name: &str| described.configs.iter().find(|it| it.name.as_str() == name);
    let unlimited = i64::MAX.to_string();
    if let Some(value) = find(TIMESTAMP_DIFFERENCE).and_then(|it| it.value.as_deref()) {
        for name in TIMESTAMP_LIMITS {
            // A source with both configs uses the deprecated config unless the new config sets a
            // limit.
            let applies = find(name).is_none_or(|it| it.value.as_deref() == Some(&unlimited));
            if applies && check_topic_config(name, value).is_ok() {
                configs.retain(|it| it.0 != name);
                configs.push((name.to_owned(), Some(value.to_owned())));
            }
        }
    }
    Ok(configs)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;

    use super::*;

    fn response(configs: &[(&str, &str)]) -> Result<Configs, Problem> {
        let configs = configs.iter().map(|(name, value)| {
            DescribeConfigsResourceResult::default()
                .with_name(str_bytes(name))
                .with_value(Some(str_bytes(value)))
                .with_config_source(Source::Topic as i8)
        });
        followed(&DescribeConfigsResult::default().with_configs(configs.collect()))
    }

    #[test]
    fn the_longest_retention_among_the_source_leaders_is_copied() {
        let of = |name, values: [&str; 2]| ByLeader {
            topic: "ledger",
            responses: values.map(|it| response(&[(name, it)])).into(),
        };
        for (values, expected) in [
            (["-1", "70"], "-1"),
            (["70", "-1"], "-1"),
            (["9", "70"], "70"),
        ] {
            assert_eq!(
                of("retention.ms", values).complete(),
                response(&[("retention.ms", expected)])
            );
        }
        assert!(
            of("cleanup.policy", ["compact", "delete"])
                .complete()
                .is_err()
        );
        let mut partial = of("retention.ms", ["1", "1"]);
        partial.responses.push(Err(problems::unavailable("down")));
        assert!(partial.complete().is_err() && partial.available().is_ok());
    }

    #[test]
    fn schema_validation_is_copied() {
        let name = "confluent.value.schema.validation";
        let configs = response(&[(name, "true")]).unwrap();
        assert_eq!(configs, [(name.to_owned(), Some("true".to_owned()))]);
    }

    #[test]
    fn the_old_timestamp_limit_is_translated_unless_a_new_one_is_set() {
        let ([after, before], old) = (TIMESTAMP_LIMITS, (TIMESTAMP_DIFFERENCE, "60"));
        assert_eq!(response(&[old]), response(&[(after, "60"), (before, "60")]));
        let both = [old, (after, "5"), (before, "9223372036854775807")];
        assert_eq!(response(&both), response(&[(after, "5"), (before, "60")]));
    }
}
