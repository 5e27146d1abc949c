//! Finds the ids and versions that have different meanings in the source and the target.
//!
//! A registry may reformat the schemas that it imports. Definitions with different fingerprints are
//! therefore fetched and parsed before they count as a conflict.
//!
//! A source reuses version numbers after a permanent deletion. A mirror copies the reused number,
//! because drave keeps the id of a replaced version readable. The mirror replaces a live version
//! only if the registries have another version in common, which shows that the target is a copy. It
//! never replaces a live version that was registered in the target.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use drave_primitives::CollectTree;

use super::Mode;
use super::inventory::{Entry, Inventory, Key, comparable, if_drave};
use super::warnings::{EXAMPLES_MAX, Warnings};
use crate::client::Client;

/// The remedy for a conflicting id or version.
const USE_NEW_TARGET: &str = "Use a target that has never had these ids: drave does not reuse an \
                              id, even after a permanent deletion";

/// How two definitions of the same id are related.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Relation {
    Identical,
    Reformatted,
    /// The same schema, with different metadata or rules.
    OtherContract,
    OtherSchema,
}

/// Fails if there are conflicts. Warns of the differences that don't affect decoding.
pub(super) async fn check(
    (source_client, source): (&Client, &Inventory),
    (target_client, target): (&Client, &Inventory),
    mode: Mode,
    warnings: &mut Warnings,
) -> anyhow::Result<()> {
    let (source_ids, target_ids) = (by_id(source), by_id(target));
    let (is_copy, first_own_id) = (source.overlaps(target), source.first_foreign_id());
    let mut conflicts: Vec<String> = Vec::new();
    for (key, entry) in &source.versions {
        if conflicts.len() > EXAMPLES_MAX {
            break;
        }
        let id = entry.id;
        if let Some(existing) = target.versions.get(key)
            && existing.id != id
            && !(mode == Mode::Mirror
                && ((is_copy && existing.id < first_own_id) || existing.is_deleted()))
        {
            let other = existing.id;
            conflicts.push(format!(
                "{key} has id {id} in the source and id {other} in the target"
            ));
            continue;
        }
        let (first_key, first) = source_ids[&id];
        if first_key != key {
            if first.fingerprint != entry.fingerprint {
                let relation = relate(source_client, key, source_client, first_key).await?;
                ensure!(
                    relation != Relation::OtherSchema,
                    "the source has two schemas with id {id}: {first_key}, and {key}"
                );
            }
            continue;
        }
        let Some((other_key, other)) = target_ids.get(&id).copied() else {
            continue;
        };
        let mut relation = Relation::Identical;
        if other.fingerprint != entry.fingerprint {
            relation = relate(source_client, key, target_client, other_key).await?;
        }
        match relation {
            Relation::Identical => {}
            Relation::Reformatted => warnings.add("the target has reformatted these schemas", key),
            Relation::OtherContract => warnings.add_omission(
                "the target has different metadata or rule sets for these schemas",
                key,
            ),
            Relation::OtherSchema => conflicts.push(format!(
                "id {id} is {key} in the source, and a different schema ({other_key}) in the target"
            )),
        }
        if entry.guid.is_some() && entry.guid != other.guid {
            warnings.add_omission("the target lacks the GUIDs of these schemas", key);
        }
    }
    refuse(&conflicts, USE_NEW_TARGET)?;
    check_aliases(source, target, mode == Mode::Mirror && is_copy)
}

/// Fails if a new alias would hide live versions that only the target has. With
/// `follows_deletions`, the copy instead soft-deletes such versions, provided that their subject
/// has versions in the source.
fn check_aliases(
    source: &Inventory,
    target: &Inventory,
    follows_deletions: bool,
) -> anyhow::Result<()> {
    let with_versions: BTreeSet<&String> =
        source.versions.keys().map(|it| &it.subject).collect_tree();
    let mut conflicts: Vec<String> = Vec::new();
    for (key, entry) in &target.versions {
        let subject = &key.subject;
        let is_followed = follows_deletions && with_versions.contains(&subject);
        if is_followed || entry.is_deleted() || source.versions.contains_key(key) {
            continue;
        }
        if let Some(other) = source.alias(subject)
            && target.alias(subject) != Some(other)
        {
            conflicts.push(format!(
                "{subject} is an alias of {other} in the source, and would hide {key} in the target"
            ));
        }
    }
    let remedy = "Remove the alias from the source, or delete these versions in the target";
    refuse(&conflicts, remedy)
}

/// Fails if a current or deleted schema in the target would make the target reject a registration.
pub(super) async fn check_registrations(
    (source_client, source): (&Client, &Inventory),
    (target_client, target): (&Client, &Inventory),
    mode: Mode,
    registrations: &BTreeSet<Key>,
) -> anyhow::Result<()> {
    if registrations.is_empty() {
        return Ok(());
    }
    let taken = if_drave(target_client.taken_ids().await);
    let taken = taken.context("cannot read the ids of the target registry")?;
    let (is_drave, target_ids) = (taken.is_some(), by_id(target));
    let mut unlisted: BTreeSet<u32> = taken.unwrap_or_default();
    let mut dangling: BTreeMap<&Key, &Key> = BTreeMap::new();
    for (key, entry) in &target.versions {
        unlisted.remove(&entry.id);
        for reference in &entry.references {
            if mode != Mode::Mirror && !target.versions.contains_key(reference) {
                dangling.insert(reference, key);
            }
        }
    }
    let mut conflicts: Vec<String> = Vec::new();
    let mut referenced: Vec<String> = Vec::new();
    for key in registrations {
        if conflicts.len() > EXAMPLES_MAX {
            break;
        }
        let entry = &source.versions[key];
        let id = entry.id;
        let listed = target_ids.get(&id);
        let differs = listed.is_some_and(|(_, other)| other.fingerprint != entry.fingerprint);
        if let Some(referrer) = dangling.get(key) {
            referenced.push(format!(
                "{key} is permanently deleted in the target, where {referrer} still refers to it"
            ));
        } else if unlisted.contains(&id) || (is_drave && differs) {
            let what = format!("cannot compare {key} with the target's schema with id {id}");
            let version = source.fetch(source_client, key).await;
            let version = version.context(what.clone())?;
            if !target_client.is_importable(&version).await.context(what)? {
                let how = if differs {
                    "in its formatting, metadata or rules"
                } else {
                    "deleted, replaced or hidden"
                };
                conflicts.push(format!(
                    "id {id} is {key} in the source, and a different schema ({how}) in the target"
                ));
            }
        }
    }
    refuse(&conflicts, USE_NEW_TARGET)?;
    let remedy = "Permanently delete the referring versions in the target";
    refuse(&referenced, remedy)
}

fn refuse(conflicts: &[String], remedy: &str) -> anyhow::Result<()> {
    let mut examples: Vec<String> = conflicts.iter().take(EXAMPLES_MAX).cloned().collect();
    if conflicts.len() > EXAMPLES_MAX {
        examples.push("and more".to_owned());
    }
    ensure!(
        examples.is_empty(),
        "the registries conflict: {}. {remedy}",
        examples.join("; ")
    );
    Ok(())
}

/// The first version with each id.
fn by_id(inventory: &Inventory) -> BTreeMap<u32, (&Key, &Entry)> {
    let mut ids = BTreeMap::new();
    for (key, entry) in &inventory.versions {
        ids.entry(entry.id).or_insert((key, entry));
    }
    ids
}

pub(super) async fn relate(
    left_client: &Client,
    left_key: &Key,
    right_client: &Client,
    right_key: &Key,
) -> anyhow::Result<Relation> {
    let what = format!("cannot compare {left_key} with the other schema that has its id");
    let left = left_key.fetch(left_client).await.context(what.clone())?;
    let right = right_key.fetch(right_client).await.context(what.clone())?;
    let (left, right) = (comparable(left.definition), comparable(right.definition));
    if left.schema_type != right.schema_type || left.references != right.references {
        return Ok(Relation::OtherSchema);
    }
    let mut relation = Relation::Identical;
    if left.schema != right.schema {
        let left = left_client.parse(&left).await.context(what.clone())?;
        let right = right_client.parse(&right).await.context(what)?;
        let is_same = move || left.normalized() == right.normalized();
        if !tokio::task::spawn_blocking(is_same).await? {
            return Ok(Relation::OtherSchema);
        }
        relation = Relation::Reformatted;
    }
    if left.metadata != right.metadata || left.rule_set != right.rule_set {
        relation = Relation::OtherContract;
    }
    Ok(relation)
}
