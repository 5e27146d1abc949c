//! Kafka's rules for the configs of a tiered topic, with Kafka's messages.

use std::collections::BTreeMap;

use drave_config::Config;
use drave_config::dynamic::{REMOTE_STORAGE_ENABLE, split};

use super::{COMPACT, effective, invalid};
use crate::state::command::Refusal;
use crate::state::image::Image;
use crate::state::retention_holds::Holds;

type Configs = BTreeMap<String, String>;

/// A local retention with this value equals the total retention.
const AS_RETENTION: i64 = -2;

fn is_set(own: &Configs, name: &str) -> bool {
    own.get(name)
        .is_some_and(|it| it.eq_ignore_ascii_case("true"))
}

/// Whether a topic with these overrides has tiered storage enabled.
pub fn is_tiered(own: &Configs) -> bool {
    is_set(own, REMOTE_STORAGE_ENABLE)
}

/// Refuses to disable tiered storage unless `remote.log.delete.on.disable` is set.
pub fn check_disabling(before: &Configs, after: &Configs) -> Result<(), Refusal> {
    if !is_tiered(before) || is_tiered(after) || is_set(after, "remote.log.delete.on.disable") {
        return Ok(());
    }
    Err(invalid(
        "It is invalid to disable remote storage without deleting remote data. If you want to keep \
         the remote data and turn to read only, please set \
         `remote.storage.enable=true,remote.log.copy.disable=true`. If you want to disable remote \
         storage and delete all remote data, please set \
         `remote.storage.enable=false,remote.log.delete.on.disable=true`."
            .to_owned(),
    ))
}

/// Refuses changes of broker configs that would compact a tiered topic, or one with
/// `retention.groups`.
pub fn check_defaults(changes: &[(String, Option<String>)], image: &Image) -> Result<(), Refusal> {
    let compacts = changes
        .iter()
        .any(|(name, value)| name == "log.cleanup.policy" && compacts(value.as_deref()));
    let mut topics = image.topics.values().filter(|_| compacts);
    let found = topics.find(|it| {
        (is_tiered(&it.configs) || !Holds::of(&it.configs).groups.is_empty())
            && !it.configs.contains_key("cleanup.policy")
    });
    match found {
        Some(topic) => Err(invalid(format!(
            "log.cleanup.policy would compact topic {}, which is tiered or has retention.groups: \
             set cleanup.policy=delete on the topic first",
            topic.name
        ))),
        None => Ok(()),
    }
}

/// Whether a value of `cleanup.policy` enables compaction.
pub fn compacts(policy: Option<&str>) -> bool {
    policy.is_some_and(|policy| split(policy).any(|it| it == COMPACT))
}

/// Validates the configs of a tiered topic. As in Kafka, other topics are not checked.
pub(super) fn check(own: &Configs, image: &Image, config: &Config) -> Result<(), Refusal> {
    if !is_tiered(own) {
        return Ok(());
    }
    if config.remote_url().is_none() {
        return Err(invalid(
            "Tiered Storage functionality is disabled in the broker. Topic cannot be configured \
             with remote log storage. Set remote.log.storage.url on all brokers."
                .to_owned(),
        ));
    }
    if compacts(effective("cleanup.policy", own, image, config).as_deref()) {
        return Err(invalid(
            "Remote log storage only supports topics with cleanup.policy=delete or cleanup.policy \
             being an empty list."
                .to_owned(),
        ));
    }
    for unit in ["bytes", "ms"] {
        let [total, local, lag] = ["retention", "local.retention", "remote.copy.lag"].map(|name| {
            let value = effective(&format!("{name}.{unit}"), own, image, config);
            value.and_then(|it| it.parse::<i64>().ok()).unwrap_or(-1)
        });
        let local = if local == AS_RETENTION { total } else { local };
        let of_local = format!("Invalid value {local} for configuration local.retention.{unit}");
        return Err(invalid(if total >= 0 && local == -1 {
            format!("{of_local}: Value must not be -1 as retention.{unit} value is set as {total}.")
        } else if total >= 0 && local > total {
            format!(
                "{of_local}: Value must not be more than retention.{unit} property value: {total}"
            )
        } else if local >= 0 && lag > local {
            format!(
                "Invalid value {lag} for configuration remote.copy.lag.{unit}: Value must not \
                 exceed local.retention.{unit} (effective value: {local})"
            )
        } else if local != total && is_set(own, "remote.log.copy.disable") {
            format!(
                "When `remote.log.copy.disable` is set to true, the `local.retention.{unit}` and \
                 `retention.{unit}` must be set to the identical value because there will be no \
                 more logs copied to the remote storage."
            )
        } else {
            continue;
        }));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::check_broker_config;
    use super::*;

    fn configs(text: &str) -> Configs {
        let pairs = text.split(' ').filter_map(|it| it.split_once('='));
        pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    #[test]
    fn retention_and_cleanup_checks_apply_only_to_tiered_topics() {
        let image = Image::default();
        let config = Config {
            remote_log_storage_url: Some("s3://b".to_owned()),
            ..Config::default()
        };
        for (text, expected) in [
            ("cleanup.policy=", None),
            (
                "retention.ms=-1 local.retention.ms=-1 remote.copy.lag.ms=9",
                None,
            ),
            (
                "retention.bytes=5 local.retention.bytes=5 remote.copy.lag.bytes=5",
                None,
            ),
            ("remote.log.copy.disable=true", None),
            ("cleanup.policy=delete,compact", Some("only supports")),
            ("local.retention.ms=-1", Some("must not be -1")),
            (
                "retention.bytes=5 local.retention.bytes=6",
                Some("not be more than"),
            ),
            (
                "retention.ms=5 remote.copy.lag.ms=6",
                Some("(effective value: 5)"),
            ),
            (
                "remote.log.copy.disable=true local.retention.bytes=5",
                Some("identical"),
            ),
        ] {
            assert_eq!(check(&configs(text), &image, &config), Ok(()));
            let tiered = configs(&format!("remote.storage.enable=TRUE {text}"));
            assert!(check(&tiered, &image, &Config::default()).is_err());
            match (check(&tiered, &image, &config), expected) {
                (Ok(()), None) => {}
                (Err(refusal), Some(part)) if refusal.message.contains(part) => {}
                (outcome, _) => panic!("{text}: {outcome:?}"),
            }
        }
    }

    #[test]
    fn disabling_tiered_storage_requires_delete_on_disable() {
        let before = configs("remote.storage.enable=true");
        assert!(check_disabling(&before, &configs("")).is_err());
        assert!(check_disabling(&before, &configs("remote.storage.enable=false")).is_err());
        assert!(check_disabling(&before, &configs("remote.log.delete.on.disable=true")).is_ok());
    }

    #[test]
    fn tiered_storage_is_enabled_per_topic() {
        assert!(check_broker_config(REMOTE_STORAGE_ENABLE, "true").is_err());
    }
}
