//! Chooses a catalog's consistent point: the newest [cut](super::cut) that it can restore. Pure.
//!
//! A catalog always has the newest records and offsets too, so a consistent point delays no upload.
//! A restore aborts the transactions that committed after the point, and uses the point's offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use drave_partition::tiers::manifest::{ChainKind, Manifest};
use uuid::Uuid;

use super::cut::Cut;
use super::leaders::{Markers, Report};
use super::obstacle::Obstacle;
use crate::catalog::{Catalog, PartitionBackup, Point, Transactions, round_of};

/// The partitions of a round.
pub(super) struct Partitions<'a> {
    /// Each partition's topic id, index and Raft group.
    pub ids: Vec<(Uuid, usize, u64)>,
    pub reports: &'a BTreeMap<u64, Report>,
}

/// Whether a manifest can restore a point, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    Restorable,
    /// Some of the point's markers are not uploaded.
    Behind,
    /// The input of later transactions is deleted, or compaction has applied their output.
    Overtaken,
}

fn fit(point: &Point, manifest: &Manifest, markers: Markers) -> Fit {
    if manifest.start_offset > point.unconsumed_offset
        || (round_of(manifest) > point.round && markers.end > point.end_offset)
    {
        Fit::Overtaken
    } else if manifest.end(ChainKind::Unstable) < point.end_offset.min(markers.end) {
        Fit::Behind
    } else {
        Fit::Restorable
    }
}

/// The point of a partition that was created after the cut.
fn before_creation() -> Point {
    Point {
        unconsumed_offset: i64::MAX,
        start_offset: Some(0),
        ..Point::default()
    }
}

/// Advances the consistent point past mirrored or restored transactions, so that a restore does not
/// abort them.
fn include_imports(entry: &mut PartitionBackup, markers: Markers) {
    let end = markers
        .imported_end
        .min(entry.manifest.end(ChainKind::Unstable));
    if let Some(point) = entry.point.as_mut().filter(|it| it.end_offset < end) {
        (point.end_offset, point.stable_offset) = (end, end);
    }
}

impl Partitions<'_> {
    /// Sets the consistent point of a catalog whose entries have no points yet. `pending` is the
    /// oldest cut that the uploads have not reached. Returns why `cut` is not the point.
    pub(super) fn choose(
        &self,
        catalog: &mut Catalog,
        previous: Option<&Catalog>,
        mut cut: Option<Cut>,
        pending: &mut Option<Cut>,
    ) -> Option<Obstacle> {
        let previous = previous.filter(|it| it.cluster_id == catalog.cluster_id);
        let was_used = previous.is_none_or(|it| it.transactions != Transactions::Unused);
        let has_markers = self.reports.values().any(|it| it.markers.end > 0);
        let is_used = has_markers || cut.as_ref().map_or(was_used, |it| it.has_transactional_ids);
        if !is_used {
            (catalog.transactions, *pending) = (Transactions::Unused, None);
            return None;
        }
        if let Some(cut) = &mut cut {
            self.note_starts(cut, previous);
        }
        let unconfirmed = cut.as_ref().and_then(|it| self.unconfirmed(it));
        let (mut reached, mut obstacle) = (None, None);
        for cut in pending
            .take()
            .into_iter()
            .chain(cut.filter(|_| unconfirmed.is_none()))
        {
            let (fit, group) = self.fit(catalog, &cut);
            obstacle = self.obstacle(&cut, fit, group);
            match fit {
                Fit::Restorable => (reached, *pending) = (Some(cut), None),
                Fit::Behind if pending.is_none() => *pending = Some(cut),
                _ => {}
            }
        }
        let obstacle = unconfirmed.or(obstacle);
        let chosen = reached.map(|mut cut| {
            let points = self.ids.iter().map(|id| cut.points.remove(&id.2));
            (
                cut.at_ms,
                points
                    .map(|it| it.map_or_else(before_creation, |it| it.1))
                    .collect(),
            )
        });
        let Some((at_ms, points)) = chosen.or_else(|| self.inherit(previous?)) else {
            catalog.transactions = Transactions::Unknown;
            catalog.lacks_point = has_markers
                || previous.is_some_and(|it| {
                    it.lacks_point || matches!(it.transactions, Transactions::ConsistentAt(_))
                });
            return obstacle;
        };
        catalog.transactions = Transactions::ConsistentAt(at_ms);
        for ((topic, index, group), point) in self.ids.iter().zip(points) {
            let topic = catalog
                .topics
                .get_mut(topic)
                .expect("a backup has all topics");
            topic.partitions[*index].point = Some(point);
            if let Some(report) = self.reports.get(group) {
                include_imports(&mut topic.partitions[*index], report.markers);
            }
        }
        obstacle
    }

    /// Sets the start offsets of a cut that was read after the `previous` catalog.
    fn note_starts(&self, cut: &mut Cut, previous: Option<&Catalog>) {
        for (topic, index, group) in &self.ids {
            let known = previous.and_then(|it| it.topics.get(topic)?.partitions.get(*index));
            let known = known.filter(|it| !it.is_of_other_log(*group));
            if let Some((_, point)) = cut.points.get_mut(group) {
                point.start_offset = Some(known.map_or(0, |it| it.manifest.start_offset));
            }
        }
    }

    /// Finds a leader epoch in the cut that differs from the one that a quorum has since confirmed.
    fn unconfirmed(&self, cut: &Cut) -> Option<Obstacle> {
        (cut.points.iter()).find_map(|(group, (epoch, _))| match self.reports.get(group) {
            Some(it) => (it.epoch != *epoch).then_some(Obstacle::Changed(*group)),
            None => Some(Obstacle::Offline(*group)),
        })
    }

    /// Returns the worst fit, with the Raft group of its partition.
    fn fit(&self, catalog: &Catalog, cut: &Cut) -> (Fit, u64) {
        let (absent, caught_up_at_ms) = (before_creation(), catalog.caught_up_at_ms());
        let fits = self.ids.iter().map(|(topic, index, group)| {
            let point = cut.points.get(group).map_or(&absent, |it| &it.1);
            let report = self.reports.get(group);
            let fit = report.map_or(Fit::Behind, |it| fit(point, &it.manifest, it.markers));
            // Any partition can have input of the cut's transactions. Overdue ones are ignored.
            let at_ms = catalog.topics[topic].partitions[*index].complete_at_ms;
            let lacks_input = (caught_up_at_ms..cut.at_ms).contains(&at_ms);
            (
                if lacks_input {
                    fit.max(Fit::Behind)
                } else {
                    fit
                },
                *group,
            )
        });
        fits.max().unwrap_or((Fit::Restorable, 0))
    }

    fn obstacle(&self, cut: &Cut, fit: Fit, group: u64) -> Option<Obstacle> {
        let point = cut.points.get(&group).map(|it| &it.1);
        Some(match (fit, self.reports.get(&group), point) {
            (Fit::Restorable, ..) => return None,
            (_, None, _) => Obstacle::Offline(group),
            (Fit::Behind, ..) => Obstacle::Behind(group),
            (_, Some(it), Some(point)) if it.manifest.start_offset > point.unconsumed_offset => {
                // Of several groups before the log start offset, the last one is still consuming.
                let behind = point
                    .offsets
                    .iter()
                    .filter(|it| it.offset <= point.unconsumed_offset);
                Obstacle::Deleted(
                    group,
                    behind.max_by_key(|it| it.offset).map(|it| it.group.clone()),
                )
            }
            (Fit::Overtaken, ..) => Obstacle::Compacted(group),
        })
    }

    /// Reuses the consistent point of the `previous` catalog. A partition whose manifest has
    /// overtaken that point keeps its previous manifest. Returns `None` if the point can no longer
    /// be restored, for example because uploads were rewound.
    fn inherit(&self, previous: &Catalog) -> Option<(i64, Vec<Point>)> {
        let Transactions::ConsistentAt(at_ms) = previous.transactions else {
            return None;
        };
        let points = self.ids.iter().map(|(topic, index, group)| {
            let known = previous
                .topics
                .get(topic)
                .and_then(|it| it.partitions.get(*index));
            let mut before = known.map_or_else(Arc::default, |it| it.manifest.clone());
            let mut point = known
                .and_then(|it| it.point.clone())
                .unwrap_or_else(before_creation);
            if known.is_some_and(|it| it.is_of_other_log(*group)) {
                before = Arc::default();
                point = Point {
                    offsets: point.offsets,
                    share_offsets: point.share_offsets,
                    ..before_creation()
                };
            }
            if let Some(Report {
                manifest, markers, ..
            }) = self.reports.get(group)
            {
                let is_incomplete = before.end(ChainKind::Unstable) < point.end_offset;
                let is_rewound =
                    manifest.end(ChainKind::Unstable) < before.end(ChainKind::Unstable);
                match fit(&point, manifest, *markers) {
                    Fit::Behind | Fit::Overtaken if is_rewound => return None,
                    // An incomplete manifest would also omit the records from before the point.
                    Fit::Overtaken if point.manifest.is_none() && is_incomplete => return None,
                    Fit::Overtaken if point.manifest.is_none() => point.manifest = Some(before),
                    _ => {}
                }
            }
            Some(point)
        });
        Some((at_ms, points.collect::<Option<_>>()?))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::catalog::GroupOffset;
    use crate::catalog::Transactions::{ConsistentAt, Unknown, Unused};
    use crate::catalog::samples::{NOW_MS, catalog, manifest};

    fn report(uploaded: Range<i64>, markers_end: i64) -> Report {
        let markers = Markers {
            end: markers_end,
            imported_end: 0,
        };
        Report {
            manifest: manifest(uploaded),
            high_watermark: None,
            epoch: 1,
            markers,
        }
    }

    /// A cut whose time is its log end offset, with a group at offset 5.
    fn cut(end_offset: i64) -> Cut {
        let offset = |(group, offset): (&str, i64)| GroupOffset {
            group: group.to_owned(),
            offset,
            metadata: String::new(),
        };
        let point = Point {
            end_offset,
            unconsumed_offset: 5,
            offsets: [("gone", 1), ("fast", 9), ("slow", 5)].map(offset).into(),
            ..Point::default()
        };
        Cut {
            at_ms: end_offset,
            has_transactional_ids: true,
            points: [(7, (1, point))].into(),
        }
    }

    #[derive(Default)]
    struct Backup {
        catalog: Option<Catalog>,
        pending: Option<Cut>,
        obstacle: Option<Obstacle>,
    }

    impl Backup {
        fn round(&mut self, cut: Option<Cut>, report: Report) -> Transactions {
            let mut next = catalog(1, 0..0);
            let topic = next.topics.get_mut(&Uuid::nil()).unwrap();
            topic.partitions[0].manifest = report.manifest.clone();
            let partitions = Partitions {
                ids: vec![(Uuid::nil(), 0, 7)],
                reports: &[(7, report)].into(),
            };
            self.obstacle =
                partitions.choose(&mut next, self.catalog.as_ref(), cut, &mut self.pending);
            self.catalog.insert(next).transactions
        }

        fn restored(&self) -> PartitionBackup {
            let mut catalog = self.catalog.clone().unwrap();
            catalog.rewind(true);
            catalog.topics[&Uuid::nil()].partitions[0].clone()
        }
    }

    #[test]
    fn lagging_uploads_reach_the_oldest_pending_cut() {
        let mut backup = Backup::default();
        for (end, uploaded, point) in [(10, 10, 10), (21, 20, 10), (40, 20, 10), (50, 30, 21)] {
            let transactions = backup.round(Some(cut(end)), report(0..uploaded, end));
            assert_eq!(transactions, ConsistentAt(point), "cut at {end}");
        }
        assert_eq!(backup.round(None, report(0..50, 60)), ConsistentAt(50));
        assert!(!backup.catalog.as_ref().unwrap().lacks_point);
        assert_eq!(backup.round(None, report(0..40, 60)), Unknown);
        assert!(backup.catalog.unwrap().lacks_point);
    }

    #[test]
    fn a_point_keeps_the_log_start_offset_from_before_its_cut() {
        let mut backup = Backup::default();
        for (cut, log, start) in [
            (Some(cut(10)), 2..10, 0),
            (Some(cut(20)), 3..20, 2),
            (None, 4..30, 2),
            (Some(cut(40)), 5..40, 4),
        ] {
            backup.round(cut, report(log, 10));
            assert_eq!(backup.restored().point.unwrap().start_offset, Some(start));
        }
    }

    #[test]
    fn a_lagging_partition_without_markers_delays_a_cut_for_2_intervals() {
        for (lag_ms, expected) in [
            (0, Fit::Restorable),
            (2_000, Fit::Behind),
            (2_001, Fit::Restorable),
        ] {
            let mut catalog = catalog(1, 0..10);
            catalog.topics.get_mut(&Uuid::nil()).unwrap().partitions[0].complete_at_ms -= lag_ms;
            let reports = &[(7, report(0..10, 0))].into();
            let partitions = Partitions {
                ids: vec![(Uuid::nil(), 0, 7)],
                reports,
            };
            assert_eq!(partitions.fit(&catalog, &cut(NOW_MS)), (expected, 7));
        }
    }

    #[test]
    fn a_consistent_point_keeps_the_manifest_from_before_a_purge_or_compaction() {
        let compacted = |markers_end| {
            let mut report = report(0..30, markers_end);
            Arc::make_mut(&mut report.manifest).stable.synced.round = 1;
            report
        };
        for (later, end) in [
            (report(5..30, 30), 30),
            (report(6..30, 30), 30),
            (compacted(10), 30),
            (compacted(11), 10),
        ] {
            let mut backup = Backup::default();
            backup.round(Some(cut(10)), report(0..10, 10));
            assert_eq!(backup.round(None, later), ConsistentAt(10));
            assert!(backup.restored().manifests().any(|it| it.start_offset <= 5));
            assert_eq!(backup.restored().manifest.end(ChainKind::Stable), end);
        }
    }

    #[test]
    fn a_cut_is_refused_if_its_leader_was_deposed_or_its_input_is_deleted() {
        for report in [
            Report {
                epoch: 2,
                ..report(0..10, 10)
            },
            report(6..10, 10),
        ] {
            assert_eq!(Backup::default().round(Some(cut(10)), report), Unknown);
        }
    }

    #[test]
    fn the_cause_of_an_old_point_is_named() {
        let mut compacted = report(0..30, 30);
        Arc::make_mut(&mut compacted.manifest).stable.synced.round = 1;
        let deposed = Report {
            epoch: 2,
            ..report(0..20, 20)
        };
        for (report, expected) in [
            (report(5..20, 20), None),
            (
                report(6..20, 20),
                Some(Obstacle::Deleted(7, Some("slow".to_owned()))),
            ),
            (report(0..10, 20), Some(Obstacle::Behind(7))),
            (compacted, Some(Obstacle::Compacted(7))),
            (deposed, Some(Obstacle::Changed(7))),
        ] {
            let mut backup = Backup::default();
            backup.round(Some(cut(20)), report);
            assert_eq!(backup.obstacle, expected);
        }
    }

    #[test]
    fn an_inherited_point_has_no_records_of_a_replaced_log() {
        let mut backup = Backup::default();
        backup.round(Some(cut(10)), report(0..10, 10));
        let topics = &mut backup.catalog.as_mut().unwrap().topics;
        topics.get_mut(&Uuid::nil()).unwrap().partitions[0].group = 6;
        assert_eq!(backup.round(None, report(6..30, 0)), ConsistentAt(10));
        assert_eq!(backup.restored().manifests().count(), 1);
    }

    #[test]
    fn imported_transactions_are_never_aborted() {
        let (mut backup, mut mirrored) = (Backup::default(), report(0..30, 0));
        mirrored.markers.imported_end = i64::MAX;
        backup.round(Some(cut(10)), mirrored);
        assert_eq!(backup.restored().point.unwrap().end_offset, 30);
    }

    #[test]
    fn a_backup_needs_no_consistent_point_before_the_first_transaction() {
        let unused = || {
            Some(Cut {
                has_transactional_ids: false,
                ..cut(10)
            })
        };
        let mut backup = Backup::default();
        assert_eq!(backup.round(unused(), report(0..10, 0)), Unused);
        assert_eq!(backup.round(None, report(0..10, 0)), Unused);
        assert_eq!(backup.round(unused(), report(0..20, 20)), ConsistentAt(10));
    }
}
