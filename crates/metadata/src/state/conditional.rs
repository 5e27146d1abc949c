//! The state that conditional commands compare.

use std::collections::BTreeMap;

use drave_base::planted_bugs::REPEAT_REQUESTS;

use crate::state::clients;
use crate::state::command::{Command, ConfigResource};
use crate::state::image::Image;

impl Image {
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
        if REPEAT_REQUESTS.is_planted() {
            return command;
        }
        Command::IfConfigs {
            expected: self.configs_of(&resource),
            resource,
            command: Box::new(command),
        }
    }
}
