//! The erasure lag of each stored group, and the report of the deletions that are not erased yet.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use arc_swap::ArcSwap;
use drave_api::erasure::{Deletion, ErasureStatus};
use drave_config::Config;
use drave_metadata::state::image::PARTITION_GROUP_MIN;
use drave_metadata::state::mirrors::Phase;
use drave_metadata::state::topic_configs::default_erasure_lag_ms;
use drave_raft::{GroupId, Selection};
use drave_storage::{Erasures, Unerased};

use super::Partitions;
use super::registry::Registry;
use crate::replica::Partition;

/// The longest lag of a deleted topic. The backup keeps a deleted topic for as long. A shorter lag
/// would cost more erasures, and each of them rewrites files that the topics share.
pub(crate) const DELETED_TOPIC_LAG_MS_MAX: i64 = 24 * 3_600_000;

/// The latest results of the erasure task.
#[derive(Default)]
pub(crate) struct Progress {
    /// The groups whose slack must be purged now.
    pub(crate) purges: ArcSwap<BTreeSet<GroupId>>,
    /// The data that only an operator may delete, each with its time in ms since 1970.
    pub(crate) unerasable: ArcSwap<Vec<(PathBuf, i64)>>,
}

/// Returns a function from a group and its stored lag to its current lag.
pub(crate) fn lags(registry: &Registry, config: &Config) -> impl Fn(GroupId, Option<i64>) -> i64 {
    let default = default_erasure_lag_ms(registry.image(), config);
    let shortest = LazyCell::new(move || {
        let all = registry.topics().map(|topic| topic.settings.erasure_lag_ms);
        all.fold(default, i64::min)
    });
    move |group: GroupId, stored: Option<i64>| match registry.slot_of(group) {
        Some((topic, _)) => topic.settings.erasure_lag_ms,
        None if group == Erasures::UNTRACKED => *shortest,
        // The metadata and the coordinators have no records.
        None if group.0 < PARTITION_GROUP_MIN => i64::MAX,
        // Without any metadata, the topic may still exist.
        None if registry.image().cluster_id.is_nil() => stored.unwrap_or(default),
        // The topic is deleted, so only the broker's default can still shorten its lag.
        None => stored
            .unwrap_or(default)
            .min(default)
            .min(DELETED_TOPIC_LAG_MS_MAX),
    }
}

/// A number that changes with each trim and each compaction of a replica, and is 0 before them.
pub(crate) fn deletion_mark(replica: &Partition) -> i64 {
    // A permit deletes its records, even if this replica has not completed it yet.
    let compactions =
        replica.view.read().compaction_number() + replica.log.prefix().status.completed.number;
    replica
        .view
        .log_start_offset()
        .wrapping_add_unsigned(compactions)
}

/// Whether a replica has unapplied entries from before its restart, which may include a trim.
pub(crate) fn is_replaying(replica: &Partition) -> bool {
    let applied_end = replica.group.applied().map_or(0, |index| index + 1);
    applied_end < replica.retention.opened_end && replica.group.pending_entries() > 0
}

impl Partitions {
    /// The deletions that may still be in a file of this broker. Names only the topics for which
    /// `is_visible` holds. Does not touch the disk.
    pub fn erasure_status(&self, is_visible: impl Fn(&str) -> bool) -> ErasureStatus {
        let Some(erasures) = self.store.erasures() else {
            return ErasureStatus::default();
        };
        let (registry, now_ms) = (self.registry(), self.now_ms());
        let (lag_of, files) = (
            lags(&registry, &self.config),
            self.erasure.unerasable.load_full(),
        );
        // The store learns of a deletion only when the purger visits the replica.
        let mut trimmed = BTreeSet::new();
        for (_, replica) in registry.replicas_among(&Selection::All) {
            let reported = replica.retention.reported_mark.load(Ordering::Acquire);
            if is_replaying(&replica) || reported != deletion_mark(&replica) {
                trimmed.insert(replica.group());
            }
        }
        let mut groups = erasures.unerased(now_ms, |group| lag_of(group, None));
        groups.retain(|it| it.group.0 >= PARTITION_GROUP_MIN);
        let untracked = |group: GroupId, deleted_at_ms: i64| Unerased {
            group,
            deleted_at_ms,
            lag_ms: lag_of(group, None),
            remnant_end: None,
        };
        for known in &groups {
            trimmed.remove(&known.group);
        }
        groups.extend(trimmed.into_iter().map(|group| untracked(group, now_ms)));
        let mut all: Vec<(Unerased, Option<&PathBuf>)> =
            groups.into_iter().map(|it| (it, None)).collect();
        for (path, time_ms) in files.iter() {
            all.push((untracked(Erasures::UNTRACKED, *time_ms), Some(path)));
        }
        let deadline = |it: &Unerased| it.deleted_at_ms.saturating_add(it.lag_ms);
        let describe = |(it, path): &(Unerased, Option<&PathBuf>)| Deletion {
            subject: match (path, registry.slot_of(it.group)) {
                (Some(path), _) => path.display().to_string(),
                (_, Some((topic, _))) if is_visible(&topic.topic.name) => {
                    let before = topic
                        .partitions
                        .iter()
                        .take_while(|slot| slot.group != it.group);
                    let name = format!("{}-{}", topic.topic.name, before.count());
                    match it.remnant_end {
                        Some(end) if topic.mirror_phase.is_some_and(Phase::follows_source) => {
                            format!(
                                "{name} (needs a mirror resync, or a trim to offset {end} in the \
                                 source)"
                            )
                        }
                        Some(end) => format!("{name} (needs a trim to offset {end})"),
                        None => name,
                    }
                }
                (_, Some(_)) => "a topic that you may not describe".to_owned(),
                _ if it.group == Erasures::UNTRACKED => "deletions before the upgrade".to_owned(),
                _ => "a deleted topic".to_owned(),
            },
            deleted_at_ms: it.deleted_at_ms,
            deadline_ms: deadline(it),
        };
        ErasureStatus {
            pending: all.len() as u32,
            overdue: all.iter().filter(|it| deadline(&it.0) < now_ms).count() as u32,
            oldest: all.iter().min_by_key(|it| it.0.deleted_at_ms).map(describe),
            most_urgent: all.iter().min_by_key(|it| deadline(&it.0)).map(describe),
        }
    }
}
