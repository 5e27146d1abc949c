//! Checks the claim that a backup is complete up to a time, and that its transactions are atomic.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use drave_partition::tiers::manifest::ChainKind::{Stable, Unstable};
use drave_remote::catalog::{Catalog, PartitionBackup, Transactions};
use drave_remote::format::Key;

use super::checker::{entry_of, read_catalog, walk};
use super::clients::GROUP;
use super::model::{COMPACTED, LEDGER, Model, PLACES, Scenario};
use super::store::State;
use crate::cluster::TopicPartition;
use crate::history::{ReadRecord, visible};

/// A transactional offset commit. Each transaction commits a higher offset than the earlier ones.
#[derive(Clone, Debug)]
pub(super) struct Commit {
    pub(super) group: &'static str,
    pub(super) offset: i64,
    pub(super) acknowledged_ms: Option<u64>,
}

/// The data that consumers read after a restore.
#[derive(Default)]
pub(super) struct Restored {
    /// The log start offset and the committed records.
    pub(super) logs: BTreeMap<TopicPartition, (i64, Vec<ReadRecord>)>,
    pub(super) offsets: BTreeMap<String, i64>,
}

/// Restores the bucket in memory whenever the status of the backup has changed.
pub(super) fn check_status(scenario: &Scenario) -> Result<()> {
    let brokers = scenario.cluster.brokers();
    let claim = brokers
        .iter()
        .filter_map(|it| it.backup_claim())
        .max_by_key(|it| it.id);
    let (mut model, mut store) = (scenario.model(), scenario.store());
    let Some(claim) =
        claim.filter(|it| Some(it.id) > model.checked_claim && !model.logs.is_empty())
    else {
        return Ok(());
    };
    model.checked_claim = Some(claim.id);
    let Some(at_ms) = claim
        .complete_at_ms
        .filter(|it| *it > 0 && !model.has_lost_objects)
    else {
        return Ok(());
    };
    let catalog = read_catalog(store.bucket(model.url), &Key::Catalog(claim.id).to_string());
    let catalog = catalog.with_context(|| format!("the bucket lacks {claim:?}"))?;
    model.reached.extend(catalog.base.map(|_| "catalog-delta"));
    let is_stale =
        matches!(catalog.transactions, Transactions::ConsistentAt(it) if it < catalog.taken_at_ms);
    model.reached.extend(is_stale.then_some("older-point"));
    check_catalog(&model, &store, &catalog, at_ms as u64).with_context(|| format!("{claim:?}"))
}

fn check_catalog(model: &Model, store: &State, catalog: &Catalog, at_ms: u64) -> Result<()> {
    // The model of a restored cluster has no history from before the restore.
    if at_ms < model.restored_ms {
        return Ok(());
    }
    let (mut restored, absent) = (Restored::default(), PartitionBackup::default());
    for place in PLACES {
        let entry = entry_of(catalog, place).unwrap_or(&absent);
        let (start, mut records) = read_committed(store, entry)?;
        // Ignore restored records that were removed before the model could read them.
        records.retain(|it| model.restored_ms == 0 || model.logs[&place].sent.contains_key(&it.id));
        model.check_backup(place, &records, start, at_ms)?;
        restored.logs.insert(place, (start, records));
        let offsets = entry
            .point
            .as_ref()
            .map_or(&entry.offsets, |it| &it.offsets);
        restored
            .offsets
            .extend(offsets.iter().map(|it| (it.group.clone(), it.offset)));
    }
    let committed = model.group_offsets.iter().rfind(|it| it.0 < at_ms);
    ensure!(
        restored.offsets.get(GROUP) >= committed.map(|it| &it.1),
        "the commit {committed:?} is lost"
    );
    if catalog.transactions == Transactions::Unknown {
        return Ok(());
    }
    restored.check_transactions(model, at_ms)
}

fn read_committed(store: &State, entry: &PartitionBackup) -> Result<(i64, Vec<ReadRecord>)> {
    let (point, mut log) = (entry.point.as_ref(), Vec::new());
    let manifest = point
        .and_then(|it| it.manifest.as_ref())
        .unwrap_or(&entry.manifest);
    let mut next = manifest.start_offset;
    for kind in [Stable, Unstable] {
        walk(
            store,
            &manifest.chain(kind).nodes,
            manifest.start(kind),
            &mut |node, bytes| {
                if node.level == 0 {
                    let mut batches =
                        drave_client::batches(bytes.slice(..node.bytes as usize)).unwrap();
                    batches
                        .retain(|it| it.last_offset >= next && it.base_offset < node.offsets.end);
                    next = batches.last().map_or(next, |it| it.last_offset + 1);
                    log.extend(batches);
                }
            },
        )?;
    }
    log.retain(|it| {
        !it.is_control() || point.is_none_or(|point| it.base_offset < point.end_offset)
    });
    let mut records = visible(&log);
    records.retain(|it| it.offset >= manifest.start_offset);
    Ok((manifest.start_offset, records))
}

impl Restored {
    /// Checks that a transaction's records and offset are either both visible or both invisible.
    /// They must be visible if the commit was acknowledged before `at_ms`.
    pub(super) fn check_transactions(&self, model: &Model, at_ms: u64) -> Result<()> {
        for (&place, (start, records)) in &self.logs {
            let log = &model.logs[&place];
            for (offset, id) in log.offsets.range(start..) {
                let sent = &log.sent[id];
                let Some(commit) = sent.transaction.and_then(|it| model.commits.get(&it)) else {
                    continue;
                };
                let has_offset = self.offsets.get(commit.group) >= Some(&commit.offset);
                let has_record = records.binary_search_by_key(offset, |it| it.offset).is_ok();
                ensure!(
                    has_record == has_offset || (has_offset && place == COMPACTED),
                    "{commit:?} is torn at offset {offset} of {place:?}: the groups have {:?}",
                    self.offsets
                );
                let is_due = place == LEDGER && commit.acknowledged_ms.is_some_and(|it| it < at_ms);
                ensure!(has_record || !is_due, "{commit:?} is lost");
            }
        }
        Ok(())
    }
}
