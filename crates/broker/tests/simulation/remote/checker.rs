//! Compares the replicas' manifests and the catalogs with the bucket and with the model.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use drave_partition::tiers::chain::{Node, ObjectId};
use drave_partition::tiers::manifest::ChainKind::{Stable, Unstable};
use drave_partition::tiers::manifest::Manifest;
use drave_remote::catalog::{Catalog, PartitionBackup};
use drave_remote::format::{Key, VERSION};

use super::model::{BUSY, BY_SIZE, BY_TIME, COMPACTED, Model, PLACES, RETENTION_BYTES, Scenario};
use super::store::{Bucket, State};
use crate::cluster::TopicPartition;
use crate::history::records_of;
use crate::trace::now_ms;

/// Maximum number of catalogs in the bucket. Exceeds the number written during 3 collector scans.
const CATALOGS_MAX: usize = 8;

fn read(store: &State, node: &Node) -> Result<Bytes> {
    let extent = node.extent;
    let range = extent.position as usize..(extent.position + extent.length) as usize;
    let object = store
        .data
        .get(&extent.object)
        .filter(|it| it.len() >= range.end);
    let missing = || {
        format!(
            "offsets {:?} are in the missing object {}",
            node.offsets,
            Key::Data(extent.object)
        )
    };
    Ok(object.with_context(missing)?.slice(range))
}

/// Visits the blocks and pages that end after `start`. Fails if one is missing.
pub(super) fn walk(
    store: &State,
    nodes: &[Node],
    start: i64,
    visit: &mut dyn FnMut(&Node, Bytes),
) -> Result<()> {
    for node in nodes.iter().filter(|it| it.offsets.end > start) {
        let bytes = read(store, node)?;
        if node.level > 0 {
            let mut children: Vec<Node> = drave_raft::codec::decode(VERSION, &bytes)?;
            // A rewind may have truncated the node.
            children.retain_mut(|it| {
                it.offsets.end = it.offsets.end.min(node.offsets.end);
                !it.offsets.is_empty()
            });
            walk(store, &children, start, visit)?;
        }
        visit(node, bytes);
    }
    Ok(())
}

pub(super) fn read_catalog(bucket: &Bucket, key: &str) -> Option<Catalog> {
    let Key::Catalog(id) = Key::parse(key)? else {
        return None;
    };
    let object = bucket.objects.get(key)?;
    let base = match Catalog::base_of(object) {
        Some(base) => bucket.objects.get(&Key::Catalog(base).to_string())?,
        None => &Bytes::new(),
    };
    Some(Catalog::decode(id, object, base).expect("an intact catalog"))
}

pub(super) fn newest_catalog(scenario: &Scenario) -> Option<Catalog> {
    let (url, mut store) = (scenario.model().url, scenario.store());
    let bucket = store.bucket(url);
    let catalog = read_catalog(bucket, bucket.catalog_keys().last()?);
    Some(catalog.expect("the newest catalog has its base"))
}

pub(super) fn entry_of(catalog: &Catalog, place: TopicPartition) -> Option<&PartitionBackup> {
    let topic = catalog
        .topics
        .values()
        .find(|it| it.name == place.0 && it.deleted_at_ms.is_none())?;
    topic.partitions.get(place.1 as usize)
}

/// Checks each replica that has applied more entries than any replica checked before.
pub(super) fn check_replicas(scenario: &Scenario) -> Result<()> {
    let (mut model, store) = (scenario.model(), scenario.store());
    let places: Vec<TopicPartition> = model.logs.keys().copied().collect();
    for broker in scenario.cluster.brokers() {
        for &place in &places {
            let log = model.log(place);
            let known = log.newest.as_ref().map(|it| it.applied);
            let Some(state) = broker
                .tiers(place.0, place.1)
                .filter(|it| Some(it.applied) > known)
            else {
                continue;
            };
            let (manifest, local_start) = (state.manifest.clone(), state.local_start_offset);
            let end = manifest.end(Stable);
            ensure!(
                local_start <= end,
                "offsets {end}..{local_start} of {place:?} are in neither tier"
            );
            log.stable_offsets
                .insert(now_ms(), state.last_stable_offset);
            let before = log
                .newest
                .replace(state)
                .map(|it| it.manifest)
                .unwrap_or_default();
            if before.start_offset != manifest.start_offset {
                model.check_start(place, manifest.start_offset)?;
            }
            if before.last_object != manifest.last_object && !model.has_lost_objects {
                for (root, _) in manifest.roots() {
                    read(&store, root).with_context(|| format!("a commit of {place:?}"))?;
                }
                note_events(&mut model, &before, &manifest);
            }
        }
    }
    Ok(())
}

fn note_events(model: &mut Model, before: &Manifest, after: &Manifest) {
    let (end, nodes) = (before.end(Stable), &after.stable.nodes);
    let is_rebuilt = before.stable.first_round < after.stable.first_round;
    let is_merged = |it: &Node| it.level == 0 && it.offsets.start < end && end < it.offsets.end;
    let is_repacked = |new: &Node| {
        let is_original = |it: &Node| {
            (it.level, &it.offsets) == (new.level, &new.offsets) && it.extent != new.extent
        };
        new.level > 0 && before.stable.nodes.iter().any(is_original)
    };
    let has_blocks = !before.stable.nodes.is_empty();
    let events = [
        (
            "merge",
            has_blocks && !is_rebuilt && nodes.iter().any(is_merged),
        ),
        (
            "repacked-page",
            !is_rebuilt && nodes.iter().any(is_repacked),
        ),
        ("rebuilt-chain", has_blocks && is_rebuilt),
        ("unstable-chain", !after.unstable.nodes.is_empty()),
        ("three-page-levels", nodes.iter().any(|it| it.level >= 3)),
    ];
    model
        .reached
        .extend(events.iter().filter(|it| it.1).map(|it| it.0));
}

/// Returns the objects of the newest manifests and of the newest catalog. Fails if one is missing,
/// or if the catalog lacks a record from before its `complete_at_ms`.
pub(super) fn check_references(scenario: &Scenario) -> Result<BTreeSet<ObjectId>> {
    let catalog = newest_catalog(scenario);
    let (model, store) = (scenario.model(), scenario.store());
    let (mut objects, mut roots) = (BTreeSet::new(), BTreeSet::new());
    let mut add = |manifest: &Manifest| {
        let mut new = manifest
            .roots()
            .filter(|(root, start)| roots.insert((root.extent, *start)));
        new.try_for_each(|(root, start)| {
            walk(&store, std::slice::from_ref(root), start, &mut |node, _| {
                objects.insert(node.extent.object);
            })
        })
    };
    for (place, log) in &model.logs {
        if let Some(state) = &log.newest {
            add(&state.manifest).with_context(|| format!("the manifest of {place:?}"))?;
        }
    }
    if let Some(catalog) = catalog {
        let name = || format!("catalog {}", catalog.id.sequence);
        catalog.manifests().try_for_each(add).with_context(name)?;
        for place in PLACES
            .into_iter()
            .filter(|it| !model.has_backup_gap && model.logs.contains_key(it))
        {
            if let Some(entry) = entry_of(&catalog, place) {
                check_entry(&model, &store, place, entry).with_context(name)?;
            }
        }
    }
    Ok(objects)
}

fn check_entry(
    model: &Model,
    store: &State,
    place: TopicPartition,
    entry: &PartitionBackup,
) -> Result<()> {
    let (log, manifest, at_ms) = (
        &model.logs[&place],
        &entry.manifest,
        entry.complete_at_ms as u64,
    );
    let (end, acknowledged) = (manifest.end(Unstable), log.end_at(at_ms));
    ensure!(
        end >= acknowledged,
        "{place:?} ends at {end}, but had {acknowledged} at {at_ms} ms"
    );
    if place != COMPACTED {
        return Ok(());
    }
    let mut records = Vec::new();
    for kind in [Stable, Unstable] {
        let start = manifest.start(kind);
        walk(
            store,
            &manifest.chain(kind).nodes,
            start,
            &mut |node, bytes| {
                if node.level == 0 {
                    let batches =
                        drave_client::batches(bytes.slice(..node.bytes as usize)).unwrap();
                    records.extend(
                        batches
                            .iter()
                            .flat_map(records_of)
                            .filter(|it| it.offset >= start),
                    );
                }
            },
        )?;
    }
    records.retain(|it| {
        log.sent
            .get(&it.id)
            .is_some_and(|sent| model.is_visible(sent))
    });
    model.check_backup(place, &records, manifest.start_offset, at_ms)
}

/// Fails unless all replicas are equal, all records are in the backup, retention has caught up, and
/// the bucket has no orphans.
pub(super) fn check_settled(scenario: &Scenario) -> Result<()> {
    let catalog = newest_catalog(scenario).context("there is no catalog")?;
    for (&place, log) in &scenario.model().logs {
        let state = log
            .newest
            .as_ref()
            .with_context(|| format!("{place:?} has no replica"))?;
        for broker in scenario.cluster.brokers() {
            let own = broker.tiers(place.0, place.1);
            ensure!(
                own.as_ref() == Some(state),
                "the replicas of {place:?} differ: {own:?} and {state:?}"
            );
        }
        let (manifest, start) = (&state.manifest, state.manifest.start_offset);
        let is_uploaded = manifest.end(Stable) == state.high_watermark
            && manifest.prepared.is_empty()
            && manifest.rebuilt.nodes.is_empty();
        ensure!(is_uploaded, "{place:?} is not uploaded: {state:?}");
        ensure!(
            entry_of(&catalog, place).is_some_and(|it| it.manifest == *manifest),
            "the catalog lags behind {place:?}"
        );
        let bytes_from = |start| {
            log.offsets
                .range(start..)
                .map(|it| log.sent[it.1].bytes)
                .sum::<u64>()
        };
        let is_trimmed = match place {
            BUSY => bytes_from(state.local_start_offset) < RETENTION_BYTES,
            // Retention waits for an excess of 1/4. Half of the limit covers the oldest block and
            // the model's overestimate of each record.
            BY_SIZE => bytes_from(start) < RETENTION_BYTES * 3 / 2 + RETENTION_BYTES / 4,
            BY_TIME => start >= log.end(),
            _ => start >= log.deletable_end,
        };
        ensure!(is_trimmed, "{place:?} exceeds its retention: {state:?}");
    }
    ensure!(
        catalog.topics.values().all(|it| it.deleted_at_ms.is_none()),
        "a deleted topic does not expire"
    );
    let referenced = check_references(scenario)?;
    let (url, mut store) = (scenario.model().url, scenario.store());
    let bucket = store.bucket(url);
    for key in bucket.objects.keys() {
        ensure!(
            !matches!(Key::parse(key), Some(Key::Data(id)) if !referenced.contains(&id)),
            "{key} is an orphan"
        );
    }
    ensure!(
        bucket.catalog_keys().len() <= CATALOGS_MAX,
        "old catalogs are not deleted"
    );
    Ok(())
}
