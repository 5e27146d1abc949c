//! The replicated facts that hold a topic's retention: `retention.groups`, and a recent restore.
//!
//! The hold of a restore is stored among the topic's configs, but is not in the table of configs.
//! Clients cannot set or list it, so a tool that reconciles configs after a disaster does not
//! remove it. Only a deletion by name ends the hold early.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drave_base::planted_bugs::EXPIRE_RESTORED_INPUT;
use drave_config::dynamic::{RETENTION_GROUPS, split};
use drave_primitives::CollectTree;
use uuid::Uuid;

use crate::limits::{RETENTION_GROUP_BYTES_MAX, RETENTION_GROUPS_MAX};
use crate::state::feature_level::RETENTION_HOLDS;
use crate::state::image::Image;
use crate::state::remote::Step;

/// The key of the time at which the hold of a restore ends, in ms since 1970.
pub const RESTORE_HOLD: &str = "drave.retention.hold";
/// How long retention stays on hold after a restore has finished.
pub const RESTORE_HOLD_MS: i64 = 24 * 3_600_000;

/// The holds of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holds {
    /// `retention.groups`
    pub groups: BTreeSet<Arc<str>>,
    /// The end of the hold of a restore, in ms since 1970. It can be in the past.
    pub until_ms: Option<i64>,
}

impl Holds {
    /// Reads the holds from a topic's own configs. Brokers have no defaults for them.
    pub(crate) fn of(configs: &BTreeMap<String, String>) -> Holds {
        Holds {
            groups: groups(configs).map(Arc::from).collect_tree(),
            until_ms: configs.get(RESTORE_HOLD).and_then(|it| it.parse().ok()),
        }
    }

    /// The time until which a restore keeps the records that a group has not consumed. As for new
    /// records, the groups get one whole retention period, however long the outage was.
    pub fn unread_until_ms(&self, retention_ms: i64) -> Option<i64> {
        let restored_at_ms = self.until_ms?.saturating_sub(RESTORE_HOLD_MS);
        Some(restored_at_ms.saturating_add(retention_ms))
    }

    /// Explains why a topic cannot have these groups.
    pub(crate) fn fault(&self, is_compacted: bool) -> Option<String> {
        let is_too_long = |group: &Arc<str>| group.len() > RETENTION_GROUP_BYTES_MAX;
        if self.groups.len() > RETENTION_GROUPS_MAX || self.groups.iter().any(is_too_long) {
            return Some(format!(
                "{RETENTION_GROUPS} can list at most {RETENTION_GROUPS_MAX} groups, each with an \
                 id of at most {RETENTION_GROUP_BYTES_MAX} bytes"
            ));
        }
        (is_compacted && !self.groups.is_empty()).then(|| {
            format!(
                "{RETENTION_GROUPS} requires cleanup.policy=delete, because compaction removes \
                 unread records"
            )
        })
    }
}

fn groups(configs: &BTreeMap<String, String>) -> impl Iterator<Item = &str> {
    let list = configs.get(RETENTION_GROUPS).map_or("", String::as_str);
    split(list).filter(|it| !it.is_empty())
}

impl Image {
    /// Whether the topic with this id lists `group` in `retention.groups`.
    pub fn is_retained_for(&self, topic: &Uuid, group: &str) -> bool {
        let topic = self.topic_by_id(topic);
        topic.is_some_and(|topic| groups(&topic.configs).any(|it| it == group))
    }

    /// Starts the holds of the last restore, which has ended at `now_ms`.
    pub(crate) fn hold_restored_topics(&mut self, now_ms: i64) {
        if self.feature_level < RETENTION_HOLDS || EXPIRE_RESTORED_INPUT.is_planted() {
            return;
        }
        let Some(restore) = self.remote.restore.clone() else {
            return;
        };
        let until_ms = now_ms.saturating_add(RESTORE_HOLD_MS);
        for (name, restored) in &restore.topics {
            if restore.step == Step::Done
                && let Some(topic) = self.topics.get_mut(name)
                && topic.id == restored.id
            {
                let configs = &mut Arc::make_mut(topic).configs;
                configs.insert(RESTORE_HOLD.to_owned(), until_ms.to_string());
            }
        }
    }
}
