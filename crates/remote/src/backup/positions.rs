//! Ensures that a catalog contains the records before each position of a source connector.
//!
//! A connector stores a position after its records are acknowledged, so any high watermark that is
//! read after the position's upload includes them. Until the uploads of all other partitions have
//! reached such a high watermark, the catalog keeps the earlier positions. This wait has no limit,
//! because an old position only repeats records.
//!
//! Changelogs need the [opposite order](super::purges), and a connector's records can be in a
//! compacted topic too. Only their names distinguish these topics from position topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use drave_base::planted_bugs::UNORDERED_POSITIONS;
use drave_metadata::state::topic_configs::TopicSettings;
use drave_partition::tiers::manifest::ChainKind::Unstable;
use drave_partition::tiers::manifest::Manifest;
use drave_primitives::CollectTree;

use super::cut::Round;
use super::leaders::Report;

/// Manifests by Raft group.
pub(crate) type Manifests = BTreeMap<u64, Arc<Manifest>>;

/// Returns the previous catalog's manifest of each partition of the position topics.
pub(super) fn published(round: &Round<'_>) -> Manifests {
    let (config, mut manifests) = (round.remote.bucket.settings(), Manifests::new());
    if UNORDERED_POSITIONS.is_planted() {
        return manifests;
    }
    let parts = config.remote_backup_position_topics.to_lowercase();
    let topics = round.topics.iter().filter(|topic| {
        let name = topic.name.to_lowercase();
        (parts.split(',').map(str::trim)).any(|it| !it.is_empty() && name.contains(it))
            && !name.ends_with("-changelog")
            && (TopicSettings::of(topic, round.image, &config).compaction).is_some()
    });
    for topic in topics {
        let known = round.previous.and_then(|it| it.topics.get(&topic.id));
        for (index, placement) in topic.partitions.iter().enumerate() {
            let known = known.and_then(|it| it.partitions.get(index));
            let known = known.filter(|it| !it.is_of_other_log(placement.group));
            let manifest = known.map_or_else(Arc::default, |it| it.manifest.clone());
            manifests.insert(placement.group, manifest);
        }
    }
    manifests
}

/// The uploaded positions that a catalog may lack. The collector must keep their objects.
#[derive(Clone, Default)]
pub(crate) struct Positions {
    /// The leaders' manifests in the last round.
    pub newest: Manifests,
    /// The oldest manifests that wait for records. They let the positions follow lagging uploads.
    pub waiting: Manifests,
    /// The high watermarks for which they wait, by Raft group.
    awaited: BTreeMap<u64, i64>,
}

impl Positions {
    /// Gives the reports of the `published` partitions the newest manifests whose records are in
    /// the reports of the `others`. The caller has checked whether this round `has_records`.
    pub(super) fn hold_back(
        &mut self,
        mut published: Manifests,
        others: &[u64],
        reports: &mut BTreeMap<u64, Report>,
        has_records: bool,
    ) {
        if has_records {
            *self = Positions::default();
            return;
        }
        let newest = |group: &u64| Some((*group, reports.get(group)?.manifest.clone()));
        self.newest = published.keys().filter_map(newest).collect_tree();
        let is_reached = |group: &u64| {
            reports.get(group).is_some_and(|it| {
                let end = it.manifest.end(Unstable);
                it.is_flushed() || self.awaited.get(group).is_some_and(|it| *it <= end)
            })
        };
        if self.waiting.is_empty() || others.iter().all(is_reached) {
            published.extend(std::mem::replace(&mut self.waiting, self.newest.clone()));
            self.awaited.clear();
        }
        for (group, report) in reports {
            if let Some(end) = report.high_watermark {
                self.awaited.entry(*group).or_insert(end);
            }
            let is_ahead = |it: &Arc<Manifest>| it.end(Unstable) > published[group].end(Unstable);
            if self.newest.get(group).is_some_and(is_ahead) {
                report.manifest = published[group].clone();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::leaders::Markers;
    use super::*;
    use crate::catalog::samples::manifest;

    #[test]
    fn positions_follow_lagging_uploads_and_never_overtake_them() {
        let report = |(uploaded, high_watermark): (i64, i64)| Report {
            manifest: manifest(0..uploaded),
            high_watermark: Some(high_watermark),
            epoch: 1,
            markers: Markers::default(),
        };
        let (mut positions, mut published) = (Positions::default(), manifest(0..10));
        for (position, records, has_records, expected) in [
            (20, Some((10, 21)), false, 10),
            (30, Some((20, 30)), false, 10),
            (40, Some((30, 40)), false, 20),
            // The partition of the records is offline.
            (50, None, false, 20),
            (50, Some((40, 50)), false, 40),
            // A partition was created during the round.
            (60, Some((60, 60)), false, 50),
            (70, Some((70, 70)), true, 70),
            // The upload of the positions was rewound.
            (30, Some((70, 80)), false, 30),
        ] {
            let mut reports = BTreeMap::from([(1, report((position, position)))]);
            reports.extend(records.map(|it| (2, report(it))));
            positions.hold_back([(1, published)].into(), &[2], &mut reports, has_records);
            published = reports[&1].manifest.clone();
            assert_eq!(published.end(Unstable), expected, "{position} {records:?}");
        }
    }
}
