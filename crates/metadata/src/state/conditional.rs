//! The state that conditional commands compare, from feature level 11 on.

use std::collections::BTreeMap;

use drave_base::planted_bugs::REPEAT_REQUESTS;

use crate::state::clients;
use crate::state::command::{Command, ConfigResource};
use crate::state::feature_level::REQUESTS_ONCE;
use crate::state::image::Image;

impl Image {
    /// Whether every broker can apply [`Command::Once`] and [`Command::IfConfigs`].
    pub(crate) fn has_conditional_commands(&self) -> bool {
        self.feature_level >= REQUESTS_ONCE && !REPEAT_REQUESTS.is_planted()
    }

    /// Returns a resource's dynamic configs. For a user, they include the SCRAM credentials.
    pub(crate) fn configs_of(&self, resource: &ConfigResource) -> BTreeMap<String, String> {
        let configs = match resource {
            ConfigResource::Topic(id) => {
                let topic = self.topic_names.get(id).and_then(|it| self.topics.get(it));
                topic.map(|topic| &topic.configs)
            }
            ConfigResource::Broker(name) => match clients::entity_of(name) {
                Some(entity) => return self.clients.configs_of(&entity),
                None => self.broker_configs.get(name),
            },
            ConfigResource::Group(name) => self.group_configs.get(name),
            ConfigResource::Role(name) => self.roles.configs().get(name),
        };
        configs.cloned().unwrap_or_default()
    }

    /// Makes a command fail with [`super::command::Refusal::conflict`] unless `resource` still has
    /// the configs of this image.
    pub fn if_unchanged(&self, resource: ConfigResource, command: Command) -> Command {
        if !self.has_conditional_commands() {
            return command;
        }
        Command::IfConfigs {
            expected: self.configs_of(&resource),
            resource,
            command: Box::new(command),
        }
    }
}
