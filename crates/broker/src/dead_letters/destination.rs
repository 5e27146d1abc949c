//! Resolves the dead-letter topic of a share group, and validates it by Kafka's rules.

use std::sync::Arc;
use std::time::Duration;

use drave_metadata::controller::planning::{Assignment, NewTopic};
use drave_metadata::state::command::Reply;
use drave_metadata::state::group_configs::{self, DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC};
use drave_metadata::state::image::Image;
use drave_metadata::state::mirrors::Phase;
use drave_metadata::state::topic_configs::{
    DEAD_LETTERS_ENABLE, TopicSettings, topic_config, topic_values,
};
use drave_raft::GroupId;
use kafka_protocol::ResponseError;
use uuid::Uuid;

use crate::broker::Broker;
use crate::broker_records::Target;

/// The timeout for this broker's image to catch up with the controller.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CREATE_TIMEOUT: Duration = Duration::from_secs(15);
/// The largest batch of one dead letter without a key and a value, not counting the group id.
const EMPTY_LETTER_BYTES: usize = 600;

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
    /// The group no longer has a dead-letter topic, so its dead letters are dropped.
    Unset,
    /// The topic does not exist, and has to be created.
    Missing(String),
    /// The configs do not allow the destination, so the dead letters wait. The reason omits the
    /// topic's name, because reading it requires DescribeConfigs on the group.
    Refused(String),
    /// A failure of the cluster; the caller retries.
    Failed(String),
}

impl Broker {
    /// Returns the destination for a group's dead letters from the source partition `index`.
    /// Creates the topic if that is allowed. [`Fault::Unset`] is based on up-to-date metadata.
    pub(super) async fn dead_letter_queue(
        self: &Arc<Self>,
        group: &str,
        index: i32,
    ) -> Result<Destination, Fault> {
        let seen = self.find_queue(&self.metadata.image(), group, index);
        if let Ok(_) | Err(Fault::Refused(_)) = seen {
            return seen;
        }
        // The topic or a config may be newer than this broker's metadata image.
        let caught_up = self.metadata.catch_up(CATCH_UP_TIMEOUT).await;
        caught_up.map_err(|error| Fault::Failed(error.to_string()))?;
        match self.find_queue(&self.metadata.image(), group, index) {
            Err(Fault::Missing(topic)) => Err(self.create_queue(topic).await),
            found => found,
        }
    }

    /// Returns the reason if the configs keep a group's dead letters from being written.
    pub(crate) fn dead_letter_fault(&self, group: &str) -> Option<String> {
        match self.find_queue(&self.metadata.image(), group, 0) {
            Err(Fault::Refused(reason)) => Some(reason),
            _ => None,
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
        let invalid = ResponseError::InvalidTopicException.code();
        if let Some(refusal) = refusal.as_ref().filter(|it| it.code == invalid) {
            return Fault::Refused(refusal.message.clone());
        }
        let reason = refusal.map_or("a timeout".to_owned(), |it| it.message);
        Fault::Failed(format!(
            "the dead-letter topic is not created yet: {reason}"
        ))
    }

    fn find_queue(&self, image: &Image, group: &str, index: i32) -> Result<Destination, Fault> {
        let refused = |fault: &str| Err(Fault::Refused(format!("the dead-letter topic {fault}")));
        let name = group_configs::text(image, group, DEAD_LETTER_TOPIC).unwrap_or_default();
        if name.is_empty() {
            return Err(Fault::Unset);
        }
        if let Some(fault) = group_configs::dead_letter_name_fault(name, &self.config) {
            return refused(&fault);
        }
        let Some(topic) = image.topics.get(name) else {
            return if self.config.errors_deadletterqueue_auto_create_topics_enable {
                Err(Fault::Missing(name.to_owned()))
            } else {
                refused("does not exist")
            };
        };
        let row =
            topic_config(DEAD_LETTERS_ENABLE).expect("DEAD_LETTERS_ENABLE is a known topic config");
        let values = topic_values(row, Some(topic), image, &self.config);
        let value = values.first().map(|(_, value, _)| value.as_str());
        if !value.is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return refused(&format!("does not set {DEAD_LETTERS_ENABLE}=true"));
        }
        if image.mirrors.phase(name, topic.id) == Some(Phase::Mirroring) {
            return refused("is a read-only mirror");
        }
        let settings = TopicSettings::of(topic, image, &self.config);
        let needed = EMPTY_LETTER_BYTES + group.len();
        if settings.max_message_bytes < needed {
            return refused(&format!("needs a max.message.bytes of at least {needed}"));
        }
        // The log cleaner would keep only the last dead letter of each key.
        if settings.compaction.is_some() {
            return refused("is compacted, and needs cleanup.policy=delete");
        }
        // As in Kafka, all dead letters of a source partition go to the same partition.
        let at = usize::try_from(index).unwrap_or(0) % topic.partitions.len().max(1);
        let Some(placement) = topic.partitions.get(at) else {
            return refused("has no partitions");
        };
        Ok(Destination {
            target: Target {
                topic: topic.id,
                partition: at as i32,
                group: GroupId(placement.group),
            },
            batch_bytes_max: settings.max_message_bytes,
            has_copies: group_configs::is_on(image, group, DEAD_LETTER_COPIES),
        })
    }
}
