//! Finds the entry that a point-in-time restore reads, and, from unordered timestamps, the offset
//! at which the restore ends. Pure.

use std::ops::Range;

use drave_api::restore::{Cause, Gap};
use drave_protocol::batches::Batches;
use drave_protocol::record_batch::BatchHeader;
use uuid::Uuid;

use super::CLOCK_SKEW_MS_MAX;
use crate::catalog::Catalog;

/// Returns the oldest entry of this name that is complete up to the target time. The logs of any
/// later entry have replaced the logs that the topic had at that time.
pub(super) fn entry_at(catalog: &Catalog, name: &str, ms: i64) -> Option<Uuid> {
    let named = catalog.topics.iter().filter(|(_, it)| it.name == name);
    named
        .filter(|(_, it)| it.complete_at_ms() >= ms.max(1))
        .min_by_key(|(_, it)| (it.complete_at_ms(), it.deleted_at_ms.unwrap_or(i64::MAX)))
        .map(|(id, _)| *id)
}

/// Scans a log for the first batch after the target time, where the restored log ends. A timestamp
/// later than the batch's upload time is implausible, and is ignored if earlier records follow.
pub(super) struct Until {
    ms: i64,
    /// The offsets from the restored log's end to the last omitted batch that may precede the
    /// target time.
    omitted: Option<Range<i64>>,
    /// Whether a batch with a plausible timestamp after the target time was found.
    pub is_reached: bool,
}

impl Until {
    pub(super) fn new(ms: i64) -> Until {
        Until {
            ms,
            omitted: None,
            is_reached: false,
        }
    }

    /// Observes the batches that end after `start`.
    pub(super) fn observe(&mut self, batches: &[u8], start: i64, uploaded_ms: i64) {
        for batch in Batches::of(batches).filter(|it| it.record_count() > 0) {
            let (base, max_ms) = (batch.base_offset(), batch.timestamp_max());
            let offsets = base.max(start)..base.saturating_add(batch.offset_count());
            let has_first = batch.delete_horizon().is_none()
                && BatchHeader::parse(batch.bytes).is_some_and(|it| !it.is_log_append_time());
            if offsets.is_empty() {
                continue;
            } else if max_ms > self.ms {
                self.observe_late(offsets.clone(), max_ms <= uploaded_ms + CLOCK_SKEW_MS_MAX);
            }
            if max_ms <= self.ms || (has_first && batch.timestamp_first() <= self.ms) {
                self.observe_early(offsets.end);
            }
        }
    }

    fn observe_late(&mut self, Range { start, end }: Range<i64>, is_plausible: bool) {
        let omitted = self.omitted.get_or_insert(start..start);
        self.is_reached |= is_plausible;
        if !self.is_reached {
            omitted.end = end;
        }
    }

    /// Observes records from before the target time.
    pub(super) fn observe_early(&mut self, end: i64) {
        self.omitted = self
            .end()
            .filter(|_| self.is_reached)
            .map(|start| start..end);
    }

    pub(super) fn end(&self) -> Option<i64> {
        self.omitted.as_ref().map(|it| it.start)
    }

    pub(super) fn gap(&self) -> Option<Gap> {
        let offsets = self.omitted.clone().filter(|it| !it.is_empty())?;
        Some(Gap {
            offsets,
            cause: Cause::Unordered,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::samples::{NOW_MS, catalog};

    #[test]
    fn the_target_time_selects_the_entry_that_existed_then() {
        let mut catalog = catalog(2, 0..10);
        for (id, name, at_ms) in [
            (1, "topic", 20),
            (2, "topic", 10),
            (3, "other", 15),
            (4, "topic", 0),
        ] {
            let mut entry = catalog.topics[&Uuid::nil()].deleted_at(NOW_MS);
            (entry.name, entry.partitions[1].complete_at_ms) = (name.to_owned(), at_ms);
            catalog.topics.insert(Uuid::from_u128(id), entry);
        }
        let selected = [0, 10, 11, 20, 21, NOW_MS, NOW_MS + 1]
            .map(|ms| entry_at(&catalog, "topic", ms).map(|it| it.as_u128()));
        assert_eq!(
            selected,
            [Some(2), Some(2), Some(1), Some(1), Some(0), Some(0), None]
        );
    }

    #[test]
    fn every_omitted_batch_that_may_precede_the_target_time_is_reported() {
        // Each batch is early, late, or has a timestamp in the future.
        for (batches, end, gap) in [
            ("eee", None, None),
            ("eelf", Some(2), None),
            ("efeel", Some(4), None),
            ("elelel", Some(1), Some(1..5)),
            ("efl", Some(1), Some(1..2)),
            ("ff", Some(0), Some(0..2)),
        ] {
            let mut until = Until::new(0);
            for (offset, kind) in (0..).zip(batches.chars()) {
                match kind {
                    'e' => until.observe_early(offset + 1),
                    _ => until.observe_late(offset..offset + 1, kind == 'l'),
                }
            }
            assert_eq!(
                (until.end(), until.gap().map(|it| it.offsets)),
                (end, gap),
                "{batches}"
            );
        }
    }
}
