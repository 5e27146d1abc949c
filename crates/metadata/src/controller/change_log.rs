//! Logs the changes of topics, configs and reassignments on the controller.
//!
//! The lines come from the difference between two consecutive images. A refused or repeated request
//! therefore logs nothing, and a change by the balancer, a mirror or a restore is logged like any
//! other. The audit log cannot serve this purpose: it is optional, and it records requests.
//!
//! A controller serves only after it has applied all entries of earlier terms, so a replay logs
//! nothing. For the same reason, a change that commits during a failover may not be logged.

use std::collections::{BTreeMap, BTreeSet};

use drave_raft::{RaftNode, ReplicaId};
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use tracing::info;

use crate::audit_topic::truncated;
use crate::state::changes::TopicChange;
use crate::state::group_configs::GROUP_CONFIGS;
use crate::state::image::{Image, METADATA_GROUP, Placement, Topic};
use crate::state::names::kafka_uuid;
use crate::state::topic_configs::{by_broker_name, topic_config};

type Configs = BTreeMap<String, String>;

static NO_CONFIGS: Configs = Configs::new();

/// Logs the changes between two images, if this broker is the controller.
pub(crate) fn log_changes(raft: &RaftNode, before: &Image, now: &Image) {
    let group = raft.group(METADATA_GROUP);
    if group.and_then(|group| group.ready_term()).is_none() {
        return;
    }
    now.topics_since(before).for_each(log_topic);
    if let (Some(before), Some(now)) = (&before.offsets_topic, &now.offsets_topic) {
        log_altered_topic(before, now);
    }
    for (name, before, now) in altered(&before.broker_configs, &now.broker_configs) {
        // The other names hold internal state.
        if name.is_empty() {
            log_configs("broker", "default", before, now);
        } else if name.parse::<u32>().is_ok() {
            log_configs("broker", name, before, now);
        }
    }
    for (name, before, now) in altered(&before.group_configs, &now.group_configs) {
        log_configs("group", name, before, now);
    }
}

fn log_topic(change: TopicChange<'_>) {
    if let Some(topic) = change.deleted() {
        info!(
            topic = topic.name,
            id = kafka_uuid(topic.id),
            "deleted a topic"
        );
    }
    match (change.before, change.now) {
        (Some(before), Some(now)) if before.id == now.id => log_altered_topic(before, now),
        (_, Some(topic)) => {
            let configs = topic.configs.iter();
            let configs = configs.map(|(config, value)| (config, redacted(config, value)));
            info!(
                topic = topic.name,
                id = kafka_uuid(topic.id),
                partitions = topic.partitions.len(),
                replication_factor = topic.partitions.first().map(|it| it.replicas.len()),
                configs = ?BTreeMap::from_iter(configs),
                "created a topic"
            );
        }
        (_, None) => {}
    }
}

fn log_altered_topic(before: &Topic, now: &Topic) {
    let (from, to) = (before.partitions.len(), now.partitions.len());
    if to > from {
        info!(topic = now.name, from, to, "added partitions");
    }
    log_configs("topic", &now.name, &before.configs, &now.configs);
    for (partition, (was, is)) in before.partitions.iter().zip(&now.partitions).enumerate() {
        if was != is {
            log_placement(&now.name, partition, was, is);
        }
    }
}

fn log_placement(topic: &str, partition: usize, before: &Placement, now: &Placement) {
    let brokers = |replicas: &[ReplicaId]| Vec::from_iter(replicas.iter().map(|it| it.broker));
    let since = |placement: &Placement| placement.moving.as_ref().map(|it| it.since);
    let from = brokers(now.origin().unwrap_or(&before.replicas));
    let replicas = brokers(&now.replicas);
    if since(before) == since(now) {
        if now.moving.is_none() && from != replicas {
            info!(topic, partition, ?from, to = ?replicas, "reordered the replicas of a partition");
        }
    } else if now.origin().is_some() {
        info!(topic, partition, ?from, to = ?replicas, "started a reassignment");
    } else if now.moving.is_some() {
        info!(topic, partition, ?replicas, "cancelled a reassignment");
    } else if before.origin().is_some() {
        info!(topic, partition, ?replicas, "completed a reassignment");
    }
}

/// The resources whose configs differ, each with its old and new configs.
fn altered<'a>(
    before: &'a OrdMap<String, Configs>,
    now: &'a OrdMap<String, Configs>,
) -> impl Iterator<Item = (&'a String, &'a Configs, &'a Configs)> {
    before.diff(now).map(|item| match item {
        DiffItem::Add(name, now) => (name, &NO_CONFIGS, now),
        DiffItem::Update { old, new } => (new.0, old.1, new.1),
        DiffItem::Remove(name, before) => (name, before, &NO_CONFIGS),
    })
}

fn log_configs(resource: &str, name: &str, before: &Configs, now: &Configs) {
    for config in BTreeSet::from_iter(before.keys().chain(now.keys())) {
        let (from, to) = (before.get(config), now.get(config));
        if from != to {
            let [from, to] = [from, to].map(|value| value.map(|value| redacted(config, value)));
            info!(
                resource,
                name = truncated(name),
                config,
                from,
                to,
                "changed a config"
            );
        }
    }
}

/// No dynamic config of this version is a secret, but a config of a later version may be one.
fn redacted(config: &str, value: &str) -> String {
    let is_known = topic_config(config).is_some()
        || by_broker_name(config).is_some()
        || GROUP_CONFIGS.iter().any(|it| it.name == config);
    truncated(if is_known { value } else { "[hidden]" })
}

#[cfg(test)]
mod tests {
    use drave_config::{SETTINGS, ValueType};

    use super::*;

    #[test]
    fn passwords_and_the_values_of_unknown_configs_are_hidden() {
        let passwords = SETTINGS
            .iter()
            .filter(|it| it.value_type == ValueType::Password);
        for config in passwords.map(|it| it.key).chain(["sasl.jaas.config"]) {
            assert_eq!(redacted(config, "secret"), "[hidden]", "{config}");
        }
        assert_eq!(redacted("retention.ms", "5"), "5");
    }
}
