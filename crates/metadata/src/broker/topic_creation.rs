//! Creates topics for all callers on this broker, including clients, `auto.create.topics.enable`,
//! Kafka Streams applications and dead-letter queues.
//!
//! This broker validates the configs. The controller validates everything else and places the
//! replicas. The caller waits until this broker knows a leader for every partition, so the topic is
//! usable immediately.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use drave_config::Config;
use drave_primitives::CollectTree;
use kafka_protocol::ResponseError;
use tokio::time::Instant;
use uuid::Uuid;

use crate::controller::planning::{Assignment, NewTopic};
use crate::protected_topics::check_creation;
use crate::schemas_topic::{self, SCHEMAS_TOPIC};
use crate::state::command::{Refusal, Reply, TopicCreated};
use crate::state::names::COORDINATOR_TOPICS;
use crate::state::topic_configs;
use crate::{Metadata, SUBMIT_TIMEOUT};

impl Assignment {
    /// Returns the default partition count and replication factor of a new topic.
    pub fn default_of(config: &Config) -> Assignment {
        Assignment::Automatic {
            partitions: config.num_partitions,
            replication_factor: config.default_replication_factor,
        }
    }
}

impl Metadata {
    /// Validates the configs of a new topic.
    pub fn check_topic_configs(
        &self,
        wanted: impl IntoIterator<Item = (String, String)>,
        config: &Config,
    ) -> Result<Vec<(String, String)>, Refusal> {
        let image = self.image();
        let mut configs = BTreeMap::new();
        for (name, value) in wanted {
            let value = value.trim();
            topic_configs::check_topic_config(&name, value)?;
            topic_configs::log_caveat(&name, value);
            configs.insert(name, value.to_owned());
        }
        topic_configs::check_together(&configs, &image, config)?;
        Ok(configs.into_iter().collect())
    }

    /// Creates topics through the controller. Returns one outcome for each, in order.
    pub async fn create_each(
        &self,
        topics: Vec<NewTopic>,
        validate_only: bool,
        timeout: Duration,
    ) -> Vec<Result<TopicCreated, Refusal>> {
        let count = topics.len();
        if count == 0 {
            return Vec::new();
        }
        let refusal = match self.create_topics(topics, validate_only, timeout).await {
            Ok(Reply::Topics(outcomes)) if outcomes.len() == count => return outcomes,
            Ok(Reply::Refused(refusal)) => refusal,
            Ok(other) => Refusal::unexpected(&other),
            Err(error) => error.refusal(),
        };
        vec![Err(refusal); count]
    }

    /// Creates the schema registry's topic unless it exists, with as many replicas as a coordinator
    /// has.
    pub async fn create_schemas_topic(&self) -> Result<(), Refusal> {
        let deadline = Instant::now() + SUBMIT_TIMEOUT;
        self.wait_until_formed(deadline).await;
        let image = self.image();
        if image.topics.contains_key(SCHEMAS_TOPIC) && schemas_topic::find(&image).is_none() {
            let message = "a client has created a topic with this name: move its records to \
                           another topic, and delete it";
            return Err(Refusal::new(ResponseError::TopicAlreadyExists, message));
        }
        let replicas = self
            .settings
            .internal_replicas(image.open_brokers().count());
        let topic = NewTopic {
            name: SCHEMAS_TOPIC.to_owned(),
            id: Uuid::new_v4(),
            partitions: Assignment::Automatic {
                partitions: 1,
                replication_factor: replicas as u16,
            },
            configs: schemas_topic::configs(),
        };
        let outcomes = self.create_each(vec![topic], false, SUBMIT_TIMEOUT).await;
        let refusal = outcomes.into_iter().find_map(Result::err);
        // Another broker may have created the topic meanwhile.
        let exists = ResponseError::TopicAlreadyExists.code();
        let refusal = refusal.filter(|refusal| refusal.code != exists);
        refusal.map_or(Ok(()), Err)
    }

    /// Creates topics for `auto.create.topics.enable`. Returns the topics that were not created,
    /// with their error codes.
    pub async fn auto_create_topics(
        &self,
        config: &Config,
        names: BTreeSet<String>,
        timeout: Duration,
    ) -> BTreeMap<String, i16> {
        let image = self.image();
        let followed = image.mirrors.followed(names.iter());
        let is_missing = |name: &String| {
            followed.contains(name)
                || COORDINATOR_TOPICS.contains(&name.as_str())
                || check_creation(config, name).is_err()
        };
        let (missing, names): (BTreeSet<String>, BTreeSet<String>) =
            names.into_iter().partition(is_missing);
        let unknown = ResponseError::UnknownTopicOrPartition.code();
        let mut refused: BTreeMap<_, _> = missing
            .into_iter()
            .map(|name| (name, unknown))
            .collect_tree();
        let topics = names.iter().map(|name| NewTopic {
            name: name.clone(),
            id: Uuid::new_v4(),
            partitions: Assignment::default_of(config),
            configs: Vec::new(),
        });
        let outcomes = self.create_each(topics.collect(), false, timeout).await;
        // Clients retry after LEADER_NOT_AVAILABLE.
        let again = ResponseError::LeaderNotAvailable.code();
        for (name, outcome) in names.into_iter().zip(outcomes) {
            let error = outcome.as_ref().err().map(|refusal| refusal.code);
            match error.and_then(ResponseError::try_from_code) {
                None if outcome.is_ok() => {}
                // If the topic exists, another client has created it meanwhile.
                Some(
                    ResponseError::TopicAlreadyExists
                    | ResponseError::NotController
                    | ResponseError::RequestTimedOut,
                ) => {
                    refused.insert(name, again);
                }
                _ => drop(refused.insert(name, error.unwrap_or(again))),
            }
        }
        refused
    }
}
