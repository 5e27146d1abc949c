//! Raises the retention of the restored topics whose unread input would expire too soon. Pure.
//!
//! A group that is rewound to an old point has much input to read again. That input is given about
//! as much retention as records that have just been written. Other unread input is protected only
//! if it would expire at once.

use drave_base::planted_bugs::EXPIRE_RESTORED_INPUT;
use drave_partition::tiers::chain::Node;
use drave_partition::tiers::manifest::ChainKind;

use super::{has_old_point, rewinds_predecessor};
use crate::backup::repeated_input::{manifests, positions};
use crate::catalog::{Catalog, PartitionBackup, TopicBackup};

/// The bounds of the time for which unread input is kept after a restore begins.
const KEPT_MS_MIN: i64 = 3_600_000;
const KEPT_MS_MAX: i64 = 24 * KEPT_MS_MIN;
/// Input expires at once if it has less time left when a restore begins.
const AT_ONCE_MS: i64 = 60_000;

/// The state to which a cluster is restored.
#[derive(Clone, Copy, PartialEq)]
enum Target {
    Latest,
    FreshPoint,
    OldPoint,
}

/// The records of a partition that its slowest group has yet to read.
struct Unread {
    bytes: i64,
    /// Retention by time reaches the first record only after it has passed this timestamp.
    since_ms: i64,
    /// Whether a group is rewound to an old point.
    is_repeated: bool,
}

fn unread(backup: &PartitionBackup, target: Target) -> Option<Unread> {
    let to_point = target != Target::Latest;
    let manifests = manifests(backup, to_point);
    let (start, end) = (
        manifests[0].start_offset,
        backup.manifest.end(ChainKind::Unstable),
    );
    let mut groups = positions(backup, to_point);
    groups.retain(|it| !it.is_abandoned(start));
    let offset = groups.iter().map(|it| it.offset.max(start)).min();
    let offset = offset.filter(|it| *it < end)?;
    let nodes = manifests.iter();
    let nodes = nodes.flat_map(|it| it.stable.nodes.iter().chain(&it.unstable.nodes));
    let (read, unread): (Vec<&Node>, Vec<&Node>) = nodes.partition(|it| it.offsets.end <= offset);
    let first_ms =
        (unread.first()).map(|it| it.retained_since_ms.min(i64::from(it.stamps.0) * 1_000));
    let read_ms = read.iter().map(|it| it.retained_since_ms).max();
    let (mut bytes, mut covered) = (0i64, offset);
    for node in unread {
        if node.offsets.end > covered {
            (bytes, covered) = (bytes.saturating_add_unsigned(node.bytes), node.offsets.end);
        }
    }
    Some(Unread {
        bytes,
        since_ms: read_ms.or(first_ms)?,
        is_repeated: target == Target::OldPoint && groups.iter().any(|it| it.has_moved),
    })
}

/// Returns the configs to raise, each with its current and its new value.
fn raised(
    topic: &TopicBackup,
    target: Target,
    point_at_ms: i64,
    now_ms: i64,
) -> Vec<(&'static str, i64, i64)> {
    let config = |name: &str| topic.configs.get(name).or(topic.defaults.get(name));
    let limit = |name| config(name)?.parse().ok().filter(|it: &i64| *it >= 0);
    let expires = config("cleanup.policy").is_some_and(|it| it.contains("delete"));
    let partitions = topic.partitions.iter().filter(|_| expires);
    let unread = Vec::from_iter(partitions.filter_map(|it| unread(it, target)));
    let mut raised = Vec::new();
    if let Some(ms) = limit("retention.ms") {
        let expires_at_once = |it: &Unread| it.since_ms.saturating_add(ms) < now_ms + AT_ONCE_MS;
        let at_risk = unread
            .iter()
            .filter(|it| it.is_repeated || expires_at_once(it));
        if let Some(since_ms) = at_risk.map(|it| it.since_ms).min() {
            let age_ms = now_ms.saturating_sub(since_ms.max(point_at_ms.saturating_sub(ms)));
            let needed = age_ms.saturating_add(ms.clamp(KEPT_MS_MIN, KEPT_MS_MAX));
            raised.extend((needed > ms).then_some(("retention.ms", ms, needed)));
        }
    }
    if let Some(limit) = limit("retention.bytes") {
        let at_risk = unread
            .iter()
            .filter(|it| it.bytes > if it.is_repeated { limit / 2 } else { limit });
        let needed = at_risk.map(|it| limit.saturating_add(it.bytes)).max();
        raised.extend(needed.map(|it| ("retention.bytes", limit, it)));
    }
    raised
}

/// Changes the configs in a catalog that is not rewound yet. Describes each changed topic that a
/// restore of the cluster reads.
pub(super) fn protect_input(catalog: &mut Catalog, to_point: bool, now_ms: i64) -> Vec<String> {
    let (point_at_ms, mut changed) = (catalog.point_at_ms(), Vec::new());
    if EXPIRE_RESTORED_INPUT.is_planted() {
        return changed;
    }
    let target = if !to_point {
        Target::Latest
    } else if has_old_point(catalog) || rewinds_predecessor(catalog) {
        Target::OldPoint
    } else {
        Target::FreshPoint
    };
    for id in super::restored_ids(catalog) {
        let topic = catalog
            .topics
            .get_mut(&id)
            .expect("the id is in the catalog");
        let mut before = Vec::new();
        for (name, old, new) in raised(topic, target, point_at_ms, now_ms) {
            topic.configs.insert(name.to_owned(), new.to_string());
            before.push(format!("{name}={old}"));
        }
        if !before.is_empty() {
            changed.push(format!("{} ({})", topic.name, before.join(", ")));
        }
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::Target::{FreshPoint, Latest, OldPoint};
    use super::*;
    use crate::catalog::Point;
    use crate::catalog::samples::{catalog, manifest};

    /// A topic with offsets 10 to 99, 10 bytes per offset, and each block's first offset as its
    /// timestamp. A group is at these offsets at the point and at the end of the backup.
    fn topic((name, value): (&str, i64), at_point: i64, newest: i64) -> TopicBackup {
        let mut topic = catalog(1, 10..100).topics.pop_first().unwrap().1;
        topic
            .configs
            .insert("cleanup.policy".into(), "delete".into());
        topic.configs.insert(name.into(), value.to_string());
        topic.partitions[0].share_offsets = vec![("group".into(), newest)];
        topic.partitions[0].point = Some(Point {
            share_offsets: vec![("group".into(), at_point)],
            ..Point::default()
        });
        topic
    }

    fn new_limit(topic: &TopicBackup, target: Target, now_ms: i64) -> Option<i64> {
        raised(topic, target, 100, now_ms).first().map(|it| it.2)
    }

    #[test]
    fn the_size_limit_is_raised_if_repeated_input_fills_more_than_half_of_it() {
        for (limit, at_point, newest, expected) in [
            (800, 60, 100, None),
            (800, 59, 100, Some(1_300)),
            (0, 100, 100, None),
            (800, 10, 10, Some(1_700)),
            (800, 9, 9, None),
            (800, 9, 10, Some(1_700)),
            (-1, 10, 100, None),
        ] {
            let topic = topic(("retention.bytes", limit), at_point, newest);
            assert_eq!(new_limit(&topic, OldPoint, 100), expected, "{at_point}");
        }
        let mut topic = topic(("retention.bytes", 800), 0, 100);
        topic.partitions[0].point.as_mut().unwrap().manifest = Some(manifest(0..30));
        assert_eq!(new_limit(&topic, OldPoint, 100), Some(1_800));
        assert_eq!(new_limit(&topic, Latest, 100), None);
    }

    #[test]
    fn repeated_input_keeps_its_retention_time_between_an_hour_and_a_day() {
        for (ms, now_ms, expected) in [
            (1_000, 140, Some(KEPT_MS_MIN + 100)),
            (2 * KEPT_MS_MIN, 140, Some(2 * KEPT_MS_MIN + 100)),
            (KEPT_MS_MAX + 100, 140, None),
            (KEPT_MS_MAX + 100, 141, Some(KEPT_MS_MAX + 101)),
            (-1, 140, None),
        ] {
            let topic = topic(("retention.ms", ms), 50, 100);
            assert_eq!(new_limit(&topic, OldPoint, now_ms), expected, "{ms}");
        }
    }

    #[test]
    fn without_a_rewind_to_an_old_point_only_input_that_expires_at_once_is_protected() {
        // The last block that the group has read has the timestamp 40.
        let last_ms = 40 + 300_000 - AT_ONCE_MS;
        for (target, newest) in [(FreshPoint, 100), (Latest, 55), (OldPoint, 50)] {
            for (config, now_ms, is_raised) in [
                (("retention.ms", 300_000), 140, false),
                (("retention.ms", 300_000), last_ms, false),
                (("retention.ms", 300_000), last_ms + 1, true),
                (("retention.bytes", 500), 140, false),
                (("retention.bytes", 499), 140, true),
            ] {
                let limit = new_limit(&topic(config, 50, newest), target, now_ms);
                assert_eq!(limit.is_some(), is_raised, "{config:?} at {now_ms}");
            }
        }
    }
}
