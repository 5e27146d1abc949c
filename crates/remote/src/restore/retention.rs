//! Raises the retention of the restored topics whose unread input would expire too soon. Pure.
//!
//! A restored group resumes later than in the original cluster, and often at an earlier offset. Its
//! input is therefore given about as much retention as records that have just been written.

use drave_base::planted_bugs::EXPIRE_RESTORED_INPUT;
use drave_partition::tiers::chain::Node;
use drave_partition::tiers::manifest::ChainKind;

use crate::backup::repeated_input::{manifests, positions};
use crate::catalog::{Catalog, PartitionBackup, TopicBackup};

/// The bounds of the time for which unread input is kept after a restore begins.
const KEPT_MS_MIN: i64 = 3_600_000;
const KEPT_MS_MAX: i64 = 24 * KEPT_MS_MIN;

/// The records of a partition that its slowest group has yet to read.
struct Unread {
    bytes: i64,
    /// Retention by time reaches the first record only after it has passed this timestamp.
    since_ms: i64,
}

fn unread(backup: &PartitionBackup, to_point: bool) -> Option<Unread> {
    let manifests = manifests(backup, to_point);
    let (start, end) = (
        manifests[0].start_offset,
        backup.manifest.end(ChainKind::Unstable),
    );
    // A group that is out of range and has not moved is abandoned.
    let active = positions(backup, to_point).into_iter();
    let active = active.filter(|it| it.is_rewound || it.offset >= start);
    let offset = active.map(|it| it.offset.max(start)).min();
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
    })
}

/// Returns the configs to raise, each with its current and its new value.
fn raised(
    topic: &TopicBackup,
    to_point: bool,
    point_at_ms: i64,
    now_ms: i64,
) -> Vec<(&'static str, i64, i64)> {
    let config = |name: &str| topic.configs.get(name).or(topic.defaults.get(name));
    let limit = |name| config(name)?.parse().ok().filter(|it: &i64| *it >= 0);
    let expires = config("cleanup.policy").is_some_and(|it| it.contains("delete"));
    let partitions = topic.partitions.iter().filter(|_| expires);
    let unread = Vec::from_iter(partitions.filter_map(|it| unread(it, to_point)));
    let mut raised = Vec::new();
    let since_ms = unread.iter().map(|it| it.since_ms).min();
    if let Some((ms, since_ms)) = limit("retention.ms").zip(since_ms) {
        let age_ms = now_ms.saturating_sub(since_ms.max(point_at_ms.saturating_sub(ms)));
        let needed = age_ms.saturating_add(ms.clamp(KEPT_MS_MIN, KEPT_MS_MAX));
        raised.extend((needed > ms).then_some(("retention.ms", ms, needed)));
    }
    let bytes = unread.iter().map(|it| it.bytes).max();
    if let Some((limit, bytes)) = limit("retention.bytes").zip(bytes)
        && bytes > limit / 2
    {
        raised.push(("retention.bytes", limit, limit.saturating_add(bytes)));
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
    for id in super::restored_ids(catalog) {
        let topic = catalog
            .topics
            .get_mut(&id)
            .expect("the id is in the catalog");
        let mut before = Vec::new();
        for (name, old, new) in raised(topic, to_point, point_at_ms, now_ms) {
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

    fn new_limit(topic: &TopicBackup, to_point: bool, now_ms: i64) -> Option<i64> {
        raised(topic, to_point, 100, now_ms).first().map(|it| it.2)
    }

    #[test]
    fn the_size_limit_is_raised_if_unread_input_fills_more_than_half_of_it() {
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
            assert_eq!(new_limit(&topic, true, 100), expected, "{at_point}");
        }
        let mut topic = topic(("retention.bytes", 800), 0, 100);
        topic.partitions[0].point.as_mut().unwrap().manifest = Some(manifest(0..30));
        assert_eq!(new_limit(&topic, true, 100), Some(1_800));
        assert_eq!(new_limit(&topic, false, 100), None);
    }

    #[test]
    fn unread_input_keeps_its_retention_time_between_an_hour_and_a_day() {
        for (ms, now_ms, expected) in [
            (1_000, 140, Some(KEPT_MS_MIN + 100)),
            (2 * KEPT_MS_MIN, 140, Some(2 * KEPT_MS_MIN + 100)),
            (KEPT_MS_MAX + 100, 140, None),
            (KEPT_MS_MAX + 100, 141, Some(KEPT_MS_MAX + 101)),
            (-1, 140, None),
        ] {
            let topic = topic(("retention.ms", ms), 50, 100);
            assert_eq!(new_limit(&topic, true, now_ms), expected, "{ms}");
        }
    }
}
