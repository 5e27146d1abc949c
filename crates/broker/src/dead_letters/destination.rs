//! Resolves the dead-letter topic of a share group, and validates it by Kafka's rules.

use std::sync::Arc;
use std::time::Duration;

use drave_base::log_message_rate;
use drave_metadata::controller::planning::{Assignment, NewTopic};
use drave_metadata::state::command::Reply;
use drave_metadata::state::group_configs::{self, DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC};
use drave_metadata::state::image::Image;
use drave_metadata::state::topic_configs::{
    DEAD_LETTERS_ENABLE, TopicSettings, topic_config, topic_values,
};
use drave_raft::GroupId;
use kafka_protocol::ResponseError;
use tracing::warn;
use uuid::Uuid;

use crate::broker::Broker;
use crate::broker_records::Target;

/// The timeout for this broker's image to catch up with the controller.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CREATE_TIMEOUT: Duration = Duration::from_secs(15);

/// A partition of a dead-letter queue.
#[derive(Clone, Debug)]
pub(super) struct Destination {
    pub target: Target,
    /// `max.message.bytes`
    pub batch_bytes_max: usize,
    /// `errors.deadletterqueue.copy.record.enable`
    pub has_copies: bool,
}

/// Why there is no destination.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The topic does not exist, and has to be created.
    Missing(String),
    /// The group, topic or broker configs do not allow the destination.
    Refused(String),
    /// A transient failure; the caller retries.
    Transient,
}

impl Broker {
    /// Returns the destination for a group's dead letters from the source partition `index`.
    /// Creates the topic if that is allowed. [`Fault::Refused`] is based on up-to-date metadata.
    pub(super) async fn dead_letter_queue(
        self: &Arc<Self>,
        group: &str,
        index: i32,
    ) -> Result<Destination, Fault> {
        let seen = self.find_queue(&self.metadata.image(), group, index);
        if seen.is_ok() {
            return seen;
        }
        // The topic or a config may be newer than this broker's metadata image.
        let caught_up = self.metadata.catch_up(CATCH_UP_TIMEOUT).await;
        caught_up.map_err(|_| Fault::Transient)?;
        match self.find_queue(&self.metadata.image(), group, index) {
            Err(Fault::Missing(topic)) => Err(self.create_queue(topic).await),
            found => found,
        }
    }

    /// Creates the dead-letter topic, which the next lookup then finds.
    async fn create_queue(&self, name: String) -> Fault {
        let topic = NewTopic {
            name,
            id: Uuid::new_v4(),
            partitions: Assignment::default_of(&self.config),
            configs: vec![(DEAD_LETTERS_ENABLE.to_owned(), true.to_string())],
        };
        let topics = vec![topic];
        let created = self.metadata.create_topics(topics, false, CREATE_TIMEOUT);
        let refusal = match created.await {
            Ok(Reply::Topics(mut outcomes)) => outcomes.pop().and_then(Result::err),
            Ok(Reply::Refused(refusal)) => Some(refusal),
            _ => None,
        };
        if let Some(refusal) = &refusal
            && refusal.code == ResponseError::InvalidReplicationFactor.code()
            && let Some(withheld) = log_message_rate::pass("dead-letter topic not created")
        {
            warn!(
                reason = refusal.message.as_str(),
                withheld, "too few brokers are available to create a dead-letter topic, retrying"
            );
        }
        match refusal.filter(|refusal| !is_transient(refusal.code)) {
            Some(refusal) => Fault::Refused(refusal.message),
            None => Fault::Transient,
        }
    }

    fn find_queue(&self, image: &Image, group: &str, index: i32) -> Result<Destination, Fault> {
        let refused = |reason: String| Err(Fault::Refused(reason));
        let name = group_configs::text(image, group, DEAD_LETTER_TOPIC).unwrap_or_default();
        let prefix = &self.config.errors_deadletterqueue_topic_name_prefix;
        if name.is_empty() {
            return refused(
                "errors.deadletterqueue.topic.name is no longer set for the group".into(),
            );
        }
        if name.starts_with("__") || !name.starts_with(prefix.as_str()) {
            return refused(format!("topic {name} does not begin with {prefix}"));
        }
        let Some(topic) = image.topics.get(name) else {
            return if self.config.errors_deadletterqueue_auto_create_topics_enable {
                Err(Fault::Missing(name.to_owned()))
            } else {
                refused(format!("topic {name} does not exist"))
            };
        };
        let row =
            topic_config(DEAD_LETTERS_ENABLE).expect("DEAD_LETTERS_ENABLE is a known topic config");
        let values = topic_values(row, Some(topic), image, &self.config);
        let value = values.first().map(|(_, value, _)| value.as_str());
        if !value.is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return refused(format!(
                "topic {name} does not set {DEAD_LETTERS_ENABLE}=true"
            ));
        }
        // As in Kafka, all dead letters of a source partition go to the same partition.
        let at = usize::try_from(index).unwrap_or(0) % topic.partitions.len().max(1);
        let placement = topic.partitions.get(at).ok_or(Fault::Transient)?;
        Ok(Destination {
            target: Target {
                topic: topic.id,
                partition: i32::try_from(at).map_err(|_| Fault::Transient)?,
                group: GroupId(placement.group),
            },
            batch_bytes_max: TopicSettings::of(topic, image, &self.config).max_message_bytes,
            has_copies: group_configs::is_on(image, group, DEAD_LETTER_COPIES),
        })
    }
}

/// Whether a retry of the topic creation may succeed. Another broker may have created the topic,
/// and the replication factor is rejected while too many brokers are down or cordoned.
fn is_transient(code: i16) -> bool {
    let error = ResponseError::try_from_code(code);
    error.is_none_or(|error| {
        error.is_retriable()
            || error == ResponseError::TopicAlreadyExists
            || error == ResponseError::InvalidReplicationFactor
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_creation_is_retried_while_too_few_brokers_are_available() {
        assert!(is_transient(ResponseError::InvalidReplicationFactor.code()));
        assert!(!is_transient(ResponseError::InvalidTopicException.code()));
    }
}
