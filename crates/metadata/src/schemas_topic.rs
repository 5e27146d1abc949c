//! Identifies the topic that stores the schema registry.
//!
//! The name is not enough, because an earlier release let clients create a topic with this name.
//! The registry's topic also has the config [`MARKER`], which no release accepts from a client. A
//! backup preserves the marker, whereas a restore assigns a new topic id.
//!
//! Broker and cluster defaults do not apply to the topic. In particular, `min.insync.replicas` is
//! always 1, so a record is readable as soon as a majority has committed it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::state::image::{Image, Topic};

/// Name of the registry's topic.
pub const SCHEMAS_TOPIC: &str = "__schemas";
/// The config that marks the registry's topic. It is not in the table of topic configs.
const MARKER: &str = "drave.schema.registry";

/// The configs with which the topic is created. With `LogAppendTime`, no record is rejected because
/// the writer's clock is wrong.
const CONFIGS: [(&str, &str); 5] = [
    (MARKER, "true"),
    ("cleanup.policy", "compact"),
    ("max.message.bytes", "33554432"),
    ("message.timestamp.type", "LogAppendTime"),
    ("retention.ms", "-1"),
];

/// The configs with which the brokers create the topic.
pub fn configs() -> Vec<(String, String)> {
    let configs = CONFIGS.map(|(name, value)| (name.to_owned(), value.to_owned()));
    configs.into()
}

/// Whether a topic with this name and these configs, in an image or in a backup, is the registry's.
pub fn is_registry(name: &str, configs: &BTreeMap<String, String>) -> bool {
    name == SCHEMAS_TOPIC && configs.contains_key(MARKER)
}

/// Finds the registry's topic. `None` until the first write has created it.
pub fn find(image: &Image) -> Option<&Arc<Topic>> {
    let named = image.topics.get(SCHEMAS_TOPIC);
    named.filter(|topic| is_registry(&topic.name, &topic.configs))
}

#[cfg(test)]
mod tests {
    use drave_config::Config;
    use uuid::Uuid;

    use super::*;
    use crate::broker::replacement::tests::new_topic;
    use crate::state::topic_configs::{TopicSettings, check_topic_config};

    fn image(configs: Vec<(String, String)>) -> Image {
        let topic = Topic {
            configs: configs.into_iter().collect(),
            ..new_topic(Uuid::from_u128(7), SCHEMAS_TOPIC, Vec::new())
        };
        let mut image = Image::default();
        image.topics.insert(topic.name.clone(), Arc::new(topic));
        image
    }

    #[test]
    fn a_client_cannot_create_a_topic_that_counts_as_the_registry_topic() {
        let mut accepted = configs();
        accepted.retain(|(name, value)| check_topic_config(name, value).is_ok());
        assert_eq!(accepted.len(), CONFIGS.len() - 1);
        assert!(find(&image(accepted)).is_none());
        assert!(find(&image(configs())).is_some());
        assert!(!is_registry("copy", &configs().into_iter().collect()));
    }

    #[test]
    fn broker_and_cluster_defaults_do_not_apply_to_the_registry_topic() {
        let mut image = image(configs());
        let topic = find(&image).expect("the topic").clone();
        let expected = TopicSettings::of(&topic, &image, &Config::default());
        assert!(expected.compaction.is_some() && !expected.deletes);
        let defaults = [
            ("compression.type", "gzip"),
            ("log.cleaner.min.compaction.lag.ms", "9"),
            ("log.cleanup.policy", "delete"),
            ("log.retention.bytes", "9"),
            ("message.max.bytes", "99"),
            ("min.insync.replicas", "3"),
        ];
        let defaults = defaults.map(|(name, value)| (name.to_owned(), value.to_owned()));
        image.broker_configs.insert(String::new(), defaults.into());
        let settings = TopicSettings::of(&topic, &image, &Config::default());
        assert_eq!(settings, expected);
    }
}
