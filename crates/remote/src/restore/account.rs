//! The rows of a restore's account that need no records to be read. Pure.
//!
//! The account compares the restored cluster with the newest state in the backup. These rows count
//! offsets, so they are upper bounds if a log has markers or is compacted.

use std::ops::Range;

use drave_api::restore::{Gap, Restored};
use drave_base::planted_bugs::IGNORE_REWINDS;
use drave_metadata::state::account::{Account, Cause, Row};
use drave_metadata::state::remote::Restore;
use drave_partition::tiers::manifest::ChainKind;

use crate::backup::repeated_input::{Position, positions};
use crate::catalog::{Catalog, PartitionBackup, Transactions};

/// The number of offsets in a range, which may be reversed.
fn length(offsets: Range<i64>) -> u64 {
    offsets.end.saturating_sub(offsets.start).max(0) as u64
}

/// What a group skips and reads again in a restored `log`, which lacks the `deleted` offsets.
pub(super) fn of_group(
    topic: &str,
    position: &Position<'_>,
    log: Range<i64>,
    deleted: &[Range<i64>],
) -> [Row; 5] {
    let row = |cause| Row::new(Some(topic), Some(position.group), cause);
    let deleted_from = |offset: i64| -> u64 {
        let parts = deleted.iter().map(|it| it.start.max(offset)..it.end);
        parts.map(length).sum()
    };
    let kept_from = |offset: i64| length(offset..log.end).saturating_sub(deleted_from(offset));
    let resumed = position.offset.max(log.start);
    let unread = kept_from(position.newest_offset.max(resumed));
    let rewound = kept_from(resumed).saturating_sub(unread);
    [
        row(Cause::InputDeleted).lost(length(position.offset..log.start)),
        row(Cause::DeletedAfterPoint).lost(deleted_from(resumed)),
        row(Cause::OffsetBeyondEnd).lost(length(log.end..position.offset)),
        row(Cause::Rewound).repeated(rewound * u64::from(!IGNORE_REWINDS.is_planted())),
        row(Cause::ShareAcknowledgements).repeated(if position.is_share { unread } else { 0 }),
    ]
}

/// The records that were known to await their upload. An unfinished first upload is a gap instead.
fn not_uploaded(topic: &str, backup: &PartitionBackup) -> Row {
    let awaited = backup.awaited.filter(|_| backup.complete_at_ms > 0);
    let offsets = backup.manifest.end(ChainKind::Unstable)..awaited.map_or(0, |it| it.0);
    Row::new(Some(topic), None, Cause::NotUploaded).lost(length(offsets))
}

/// What the catalog lacks for a restore of the whole cluster.
pub(super) fn of_cluster(catalog: &Catalog, to_point: bool) -> Account {
    let is_atomic = match catalog.transactions {
        Transactions::ConsistentAt(_) => to_point,
        other => other == Transactions::Unused,
    };
    // Group offsets do not wait for an overdue upload.
    let overdue = 1..catalog.caught_up_at_ms();
    let mut account = Account::from_iter([
        Row::new(None, None, Cause::PartialTransactions).unknown(!is_atomic),
        Row::new(None, None, Cause::NotUploaded).unknown(catalog.cluster.is_none()),
    ]);
    for topic in catalog.restorable_topics() {
        let row = |cause| Row::new(Some(&topic.name), None, cause);
        let is_predecessor = topic.deleted_at_ms.is_some();
        account.add(row(Cause::BeforeAdoption).unknown(is_predecessor));
        for it in &topic.partitions {
            let is_behind = !is_predecessor && overdue.contains(&it.complete_at_ms);
            account.add(not_uploaded(&topic.name, it).unknown(is_behind));
            account.add(row(Cause::PartialTransactions).unknown(it.is_mirrored));
        }
    }
    account
}

/// What the copy of a partition has found, before its import ends. A single topic is counted only
/// now, because its log can depend on `--until`.
pub(super) fn of_import(
    restore: &Restore,
    topic: &str,
    backup: &PartitionBackup,
    log: &Restored,
    gaps: &[Gap],
) -> Vec<Row> {
    let row = |cause, offsets| Row::new(Some(topic), None, cause).lost(length(offsets));
    let gaps = gaps.iter().map(|it| &it.offsets);
    let gaps = gaps.map(|it| row(Cause::MissingRecords, it.clone()).unknown(it.is_empty()));
    let mut rows = Vec::from_iter(gaps);
    if restore.request.topic.is_some() {
        let end = log.end_offset;
        let open = log.aborted_transactions.iter().map(|it| it.first_offset);
        rows.push(row(Cause::OpenTransaction, open.fold(end, i64::min)..end));
        rows.extend((restore.request.until_ms.is_none()).then(|| not_uploaded(topic, backup)));
        for position in positions(backup, false) {
            rows.extend(of_group(topic, &position, log.start_offset..end, &[]));
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::catalog::samples::{NOW_MS, catalog};

    #[test]
    fn every_clamp_and_rewind_of_a_group_is_counted() {
        for (offset, newest_offset, is_share, expected) in [
            (200, 200, true, [0, 0, 0, 0, 0]),
            (100, 100, false, [0, 20, 0, 0, 0]),
            // A group that has not moved since the point can still be at work.
            (96, 96, false, [4, 20, 0, 0, 0]),
            (99, 101, false, [1, 20, 0, 1, 0]),
            (155, 175, true, [0, 15, 0, 10, 20]),
            (190, 0, true, [0, 0, 0, 0, 10]),
            (190, 250, false, [0, 0, 0, 10, 0]),
            (201, 250, false, [0, 0, 1, 0, 0]),
        ] {
            let position = Position {
                group: "group",
                offset,
                newest_offset,
                is_share,
            };
            let rows = of_group("topic", &position, 100..200, &[150..160, 170..180]);
            assert_eq!(rows.map(|it| it.lost + it.repeated), expected, "{offset}");
        }
    }

    #[test]
    fn a_lagging_upload_is_unknown_only_if_it_is_overdue() {
        for (lag_ms, unknown) in [(2_000, false), (2_001, true)] {
            let mut catalog = catalog(1, 0..20);
            let backup = &mut catalog.topics.get_mut(&Uuid::nil()).unwrap().partitions[0];
            (backup.complete_at_ms, backup.awaited) = (NOW_MS - lag_ms, Some((25, NOW_MS)));
            let row = Row::new(Some("topic"), None, Cause::NotUploaded).lost(5);
            assert_eq!(of_cluster(&catalog, true).rows(), [row.unknown(unknown)]);
        }
    }

    #[test]
    fn a_topic_from_before_an_adoption_is_unknown() {
        let mut catalog = catalog(1, 0..20);
        assert!(of_cluster(&catalog, true).is_empty());
        let topic = catalog.topics.get_mut(&Uuid::nil()).unwrap();
        let predecessor = topic.deleted_at(NOW_MS);
        topic.predecessor = Some((Uuid::max(), NOW_MS));
        catalog.topics.insert(Uuid::max(), predecessor);
        let row = Row::new(Some("topic"), None, Cause::BeforeAdoption);
        assert_eq!(of_cluster(&catalog, true).rows(), [row.unknown(true)]);
    }
}
