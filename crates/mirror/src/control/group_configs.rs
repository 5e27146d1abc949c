//! Copies the config overrides of a group whose offsets follow the source.
//!
//! A config that the source would never describe keeps its local value, so an operator can set
//! drave's own configs during a migration from Kafka.

use drave_api::mirror::Problem;
use drave_metadata::done_or_refusal;
use drave_metadata::limits::CONFIGURED_GROUPS_MAX;
use drave_metadata::state::command::{Command, ConfigResource};
use drave_metadata::state::group_configs::{self, Bounds, DEAD_LETTER_TOPIC, OMITTED_BY_DEFAULT};
use drave_metadata::state::topic_configs::Source;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ConsumerGroupHeartbeatRequest;

use super::Control;
use super::targets::Listed;
use crate::{configs, problems};

const GROUP_RESOURCE: i8 = 32;
const DENIED: &str = "the configs of groups are not copied, because the mirror's principal lacks \
                      DescribeConfigs on them in the source";
const DIFFERENT: &str = "groups have configs that the source does not describe, or that this \
                         cluster rejects or limits, so compare them with `drave group config`";
const NO_DEAD_LETTERS: &str = "groups have a dead-letter topic that is missing here, so mirror or \
                               create it";

impl Control<'_> {
    /// Returns a warning if the group may behave differently in this cluster.
    pub(super) async fn copy_group_configs(
        &self,
        group: &str,
        listed: &Listed,
    ) -> Result<Option<&'static str>, Problem> {
        // Unlike a new connection, this one cannot reach a source that has since restarted empty.
        let coordinator = self.source_coordinator(group, listed).await?;
        // This version and group configs are new in Kafka 4.0. Older brokers would log an error.
        if !coordinator.supports::<ConsumerGroupHeartbeatRequest>(1) {
            return Ok(None);
        }
        let mut results = configs::describe(&coordinator, GROUP_RESOURCE, &[group]).await?;
        let described = match results.pop() {
            Some(it) if it.error_code == 0 => it.configs,
            Some(it) if it.error_code == ResponseError::GroupAuthorizationFailed.code() => {
                return Ok(Some(DENIED));
            }
            _ => return Ok(Some(DIFFERENT)),
        };
        let broker = &self.link.broker;
        let (image, bounds) = (broker.metadata.image(), Bounds::of(&broker.config));
        let has_capacity = image.group_configs.len() < CONFIGURED_GROUPS_MAX
            || image.group_configs.contains_key(group);
        let deleted = OMITTED_BY_DEFAULT.into_iter().filter(|name| {
            let is_omitted = described.iter().all(|it| it.name.as_str() != *name);
            is_omitted && group_configs::text(&image, group, name).is_some()
        });
        let mut changes = Vec::from_iter(deleted.map(|name| (name.to_owned(), None)));
        let (mut is_exact, mut warning) = (true, None);
        for config in &described {
            let name = config.name.as_str();
            let is_override = config.config_source == Source::Group as i8;
            let value = config.value.as_deref().filter(|_| is_override);
            let is_accepted =
                value.is_none_or(|value| has_capacity && group_configs::check(name, value).is_ok());
            // A value that is out of bounds is stored, and acts as the nearest bound.
            is_exact &= is_accepted && value.is_none_or(|it| bounds.check(name, it).is_ok());
            let topic = value.filter(|it| name == DEAD_LETTER_TOPIC && !it.is_empty());
            if topic.is_some_and(|it| !image.topics.contains_key(it)) {
                warning = Some(NO_DEAD_LETTERS);
            }
            // An unusable name is stored too, so that failed records wait instead of being dropped.
            let fault = |it| group_configs::dead_letter_name_fault(it, &broker.config);
            is_exact &= topic.and_then(fault).is_none();
            if is_accepted && value != group_configs::text(&image, group, name) {
                changes.push((name.to_owned(), value.map(str::to_owned)));
            }
        }
        if !changes.is_empty() {
            let command = Command::AlterConfigs {
                resource: ConfigResource::Group(group.to_owned()),
                changes,
                replace_all: false,
            };
            done_or_refusal(broker.metadata.submit_as_controller(command).await).map_err(|it| {
                problems::local(format!("cannot store the configs of group {group}: {it}"))
            })?;
        }
        Ok(warning.or((!is_exact).then_some(DIFFERENT)))
    }
}
