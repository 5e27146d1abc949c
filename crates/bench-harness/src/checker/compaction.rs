//! Checks a compacted topic. The newest record of each key must be retained. A tombstone must be
//! retained for `delete.retention.ms`, and a deleted key must never reappear.

use std::collections::{BTreeMap, BTreeSet};

use drave_primitives::CollectTree;

use super::Checker;
use super::index::describe_record;
use super::kinds::FindingKind;
use super::log::Log;
use super::sample::{Sample, Subject};
use crate::history::{Compaction, Key, LiveRead, Outcome, Write};
use crate::record::RecordId;

/// Newest record of each key that is not deleted.
type Table = BTreeMap<Key, RecordId>;

fn table(log: &Log<'_>) -> Table {
    let mut table = Table::new();
    for id in log.seen.iter().filter_map(|seen| seen.record.as_ref().ok()) {
        let key = Key::of(*id);
        if *id == key.deletion() {
            table.remove(&key)
        } else {
            table.insert(key, *id)
        };
    }
    table
}

impl Checker<'_> {
    /// Whether compaction may have removed a record, because it is a tombstone or a newer record
    /// has the same key. The final reads must have been checked.
    pub(super) fn may_be_cleaned(&self, id: RecordId) -> bool {
        if self.history.compaction.is_none() {
            return false;
        }
        let key = Key::of(id);
        let mut newer = (key.records()).filter(|newer| newer.sequence > id.sequence);
        let replaces = |newer: RecordId| {
            let sent = self.index.find(newer);
            sent.is_some_and(|it| {
                newer == key.deletion() || self.write_states[it.position].read > 0
            })
        };
        id == key.deletion() || newer.any(replaces)
    }

    /// Checks and compares the keys of all replicas. Their records may differ, because each replica
    /// is compacted independently.
    pub(super) fn compare_keys(&mut self) {
        let logs = std::mem::take(&mut self.logs);
        for (partition, logs) in logs.iter().enumerate() {
            let tables: Vec<Table> = logs.iter().map(table).collect();
            let keys: BTreeSet<Key> = tables
                .iter()
                .flat_map(|table| table.keys().copied())
                .collect_tree();
            for key in keys {
                let newest: Vec<_> = tables
                    .iter()
                    .map(|table| table.get(&key).copied())
                    .collect();
                let describe = || {
                    let all = logs.iter().zip(&newest).map(|(log, newest)| {
                        let newest = newest.map_or("nothing".to_owned(), describe_record);
                        format!("{} has {newest}", log.from)
                    });
                    let all: Vec<_> = all.collect();
                    let text = format!("partition {partition}, a key: {}", all.join(", "));
                    let ids = newest.iter().flatten().copied().chain([key.deletion()]);
                    Sample::about(ids.map(Subject::Record), text)
                };
                if newest.iter().flatten().any(|id| self.is_deleted(*id)) {
                    self.findings
                        .violation(FindingKind::DeletedKeyCameBack, describe);
                }
                if newest.iter().any(|id| *id != newest[0]) {
                    self.findings
                        .violation(FindingKind::ReplicasDisagree, describe);
                }
            }
        }
        self.logs = logs;
    }

    /// Whether the record's key has a later, acknowledged tombstone.
    fn is_deleted(&self, id: RecordId) -> bool {
        let deletion = Key::of(id).deletion();
        let sent = self
            .index
            .find(deletion)
            .filter(|_| deletion.sequence > id.sequence);
        sent.is_some_and(|it| {
            let outcome = &self.history.writes[it.position].outcome;
            matches!(outcome, Outcome::Acknowledged { .. })
        })
    }

    /// Checks that consumers received every tombstone whose offset they passed within
    /// `delete.retention.ms`.
    pub(super) fn check_deletions(&mut self) {
        let history = self.history;
        let Some(compaction) = history.compaction else {
            return;
        };
        for write in &history.writes {
            let Outcome::Acknowledged {
                offset: Some(offset),
            } = write.outcome
            else {
                continue;
            };
            if write.id != Key::of(write.id).deletion() {
                continue;
            }
            for live in history
                .live
                .iter()
                .filter(|live| live.partition == write.partition)
            {
                if self.has_missed(live, write, offset, compaction) {
                    self.findings.violation(FindingKind::DeletionMissed, || {
                        let text = format!(
                            "partition {} offset {offset}: consumer {} did not receive the \
                             tombstone {}",
                            write.partition,
                            live.consumer,
                            describe_record(write.id),
                        );
                        let position = Subject::Position {
                            consumer: live.consumer,
                            partition: live.partition,
                            read: live.seen.partition_point(|(_, seen)| seen.offset < offset),
                        };
                        Sample::about([Subject::Record(write.id), position], text)
                    });
                }
            }
        }
    }

    fn has_missed(
        &self,
        live: &LiveRead,
        deletion: &Write,
        offset: i64,
        compaction: Compaction,
    ) -> bool {
        let next = live.seen.partition_point(|(_, seen)| seen.offset < offset);
        let Some((passed_us, seen)) = live.seen.get(next) else {
            return false;
        };
        let retained_us = deletion.sent_us + compaction.delete_retention_ms * 1_000;
        let mut newer = (Key::of(deletion.id).records())
            .filter(|newer| newer.sequence > deletion.id.sequence)
            .filter_map(|newer| self.index.find(newer));
        let was_replaced =
            newer.any(|newer| self.history.writes[newer.position].sent_us <= *passed_us);
        seen.offset != offset && *passed_us < retained_us && !was_replaced
    }
}
