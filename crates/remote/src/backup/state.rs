//! Copies configs and security state between the metadata and a catalog. Pure.

use std::collections::{BTreeMap, BTreeSet};

use drave_base::scaled;
use drave_config::Config;
use drave_metadata::state::acls::Permission;
use drave_metadata::state::command::{Command, ConfigResource};
use drave_metadata::state::image::Image;
use drave_metadata::state::retention_holds::RESTORE_HOLD;
use drave_metadata::state::topic_configs::{CORDONED, FILL, broker_values, topic_config};
use drave_primitives::CollectTree;

use crate::catalog::{ClusterBackup, Configs, TopicBackup};

const ACLS_PER_COMMAND: usize = scaled!(256, 4);
/// The topic configs that decide which records are kept, and where.
const PINNED: [&str; 8] = [
    "cleanup.policy",
    "delete.retention.ms",
    "local.retention.bytes",
    "local.retention.ms",
    "max.compaction.lag.ms",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// Captures the cluster state, without the cluster's secret, delegation tokens and mirrors.
pub(super) fn capture(image: &Image, offsets_at_ms: i64) -> ClusterBackup {
    let mut brokers = image.broker_configs.clone();
    image.clients.store(&mut brokers);
    ClusterBackup {
        brokers: Image::without_recovery_time(brokers).collect_tree(),
        groups: image.group_configs.clone().into_iter().collect_tree(),
        roles: image.roles.configs().clone().into_iter().collect_tree(),
        acls: image.acls.iter().collect(),
        offsets_at_ms,
    }
}

/// This broker's defaults of the [`PINNED`] configs.
pub(crate) fn topic_defaults(image: &Image, config: &Config) -> Configs {
    let default = |name: &str| {
        let row = topic_config(name).expect("the config is in the table");
        (
            name.to_owned(),
            broker_values(row, image, config).swap_remove(0).1,
        )
    };
    PINNED.into_iter().map(default).collect_tree()
}

/// Returns the config overrides that preserve a topic's retention under this cluster's `defaults`.
pub(crate) fn topic_configs(
    topic: &TopicBackup,
    defaults: &Configs,
    until_ms: Option<i64>,
) -> Vec<(String, String)> {
    let mut configs = Configs::clone(&topic.defaults);
    configs.retain(|name, value| defaults.get(name) != Some(value));
    configs.extend(topic.configs.clone());
    configs.retain(|name, _| !name.ends_with(".throttled.replicas"));
    configs.remove(RESTORE_HOLD);
    if topic.has_history_since(until_ms) {
        configs
            .extend(["retention.bytes", "retention.ms"].map(|it| (it.to_owned(), "-1".to_owned())));
    }
    configs.into_iter().collect()
}

/// Returns the commands that add the state missing from the image, in stages. No stage grants a
/// permission that a later stage revokes. Existing values are kept, so that the operator's password
/// stays valid.
pub(crate) fn commands(backup: &ClusterBackup, image: &Image) -> [Vec<Command>; 5] {
    let existing = capture(image, 0);
    let known = BTreeSet::from_iter(&existing.acls);
    let acls = |permission| {
        let mut acls = backup.acls.clone();
        acls.retain(|it| it.permission == permission && !known.contains(it));
        let command = |add: &[_]| Command::AlterAcls {
            add: add.to_vec(),
            remove: Vec::new(),
        };
        acls.chunks(ACLS_PER_COMMAND).map(command).collect()
    };
    let mut brokers = backup.brokers.clone();
    brokers.retain(|name, _| {
        name.parse()
            .ok()
            .is_none_or(|id: u32| image.brokers.contains_key(&id))
    });
    [
        acls(Permission::Deny),
        missing(&backup.roles, &existing.roles, ConfigResource::Role),
        acls(Permission::Allow),
        missing(&brokers, &existing.brokers, ConfigResource::Broker),
        missing(&backup.groups, &existing.groups, ConfigResource::Group),
    ]
}

fn missing(
    wanted: &BTreeMap<String, Configs>,
    existing: &BTreeMap<String, Configs>,
    resource: fn(String) -> ConfigResource,
) -> Vec<Command> {
    let is_password = |key: &String| key.starts_with("SCRAM-");
    let mut commands = Vec::new();
    for (name, configs) in wanted {
        let is_set = |key: &String| {
            existing.get(name).is_some_and(|it| {
                it.contains_key(key) || (is_password(key) && it.keys().any(is_password))
            })
        };
        let changes: Vec<_> = (configs.iter())
            .filter(|(key, _)| !is_set(key) && ![CORDONED, FILL].contains(&key.as_str()))
            .map(|(key, value)| (key.clone(), Some(value.clone())))
            .collect();
        if !changes.is_empty() {
            commands.push(Command::AlterConfigs {
                resource: resource(name.clone()),
                changes,
                replace_all: false,
            });
        }
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::samples::catalog;

    #[test]
    fn a_restored_topic_keeps_its_retention_but_not_the_hold_of_an_earlier_restore() {
        let mut topic = catalog(1, 0..10).topics.pop_first().unwrap().1;
        topic.configs.insert("retention.ms".into(), "5".into());
        topic.configs.insert(RESTORE_HOLD.into(), "7".into());
        let configs = BTreeMap::from_iter(topic_configs(&topic, &Configs::new(), None));
        assert_eq!(configs["retention.ms"], "5");
        assert!(!configs.contains_key(RESTORE_HOLD));
    }
}
