//! Describes how a restore will differ from the original.

use std::collections::BTreeSet;

use drave_config::AuthorizerMode;
use drave_config::authorization::mode_of;
use drave_metadata::restore_api::Options;
use drave_metadata::state::feature_level::{CONSISTENT_BACKUPS, RETENTION_HOLDS};
use drave_metadata::state::names::{kafka_uuid, summarize};
use drave_metadata::state::remote::Restore;
use uuid::Uuid;

use crate::Remote;
use crate::catalog::{Catalog, Transactions};

/// Maximum number of topics that a warning lists by name.
const NAMES_MAX: usize = 50;

pub(super) fn add(remote: &Remote, restore: &mut Restore, options: Options, catalog: &Catalog) {
    restore
        .warnings
        .extend(exposure(remote, restore, catalog).map(str::to_owned));
    add_for_topics(restore, catalog);
    if remote.metadata.image().feature_level < RETENTION_HOLDS {
        let warning = "a hold on retention needs a finalized upgrade, so the restored topics have \
                       unlimited retention: set retention.ms and retention.bytes again";
        restore.warnings.push(warning.to_owned());
    }
    if restore.request.topic.is_none() {
        restore.warnings.extend(transactions(options, catalog));
        restore
            .warnings
            .extend(other_choice(remote, restore, options, catalog));
        restore.warnings.extend(deleted_topics(remote, catalog));
    }
    if restore.request.until_ms.is_some()
        && remote.metadata.image().feature_level < CONSISTENT_BACKUPS
    {
        let warning = "records from before the chosen time may be missing because of retention, \
                       compaction or unordered timestamps: the check needs a finalized upgrade";
        restore.warnings.push(warning.to_owned());
    }
}

fn transactions(options: Options, catalog: &Catalog) -> Option<String> {
    let age_ms = catalog.taken_at_ms.abs_diff(catalog.point_at_ms());
    match catalog.transactions {
        Transactions::Unused => None,
        Transactions::ConsistentAt(_) if !options.latest => (age_ms > catalog.interval_ms).then(|| format!(
            "transactions and group offsets are from the last consistent point, which is {} s older \
             than the backup",
            age_ms.div_ceil(1_000)
        )),
        _ => Some("this is not a consistent point: the last transactions can be restored in part".to_owned()),
    }
}

/// Explains how to restore to the other point, if the two differ by more than an interval.
fn other_choice(
    remote: &Remote,
    restore: &Restore,
    options: Options,
    catalog: &Catalog,
) -> Option<String> {
    let is_old = catalog.taken_at_ms.abs_diff(catalog.point_at_ms()) > catalog.interval_ms;
    let other = if options.latest {
        "--consistent"
    } else {
        "--latest"
    };
    (is_old && !restore.source.is_own).then(|| {
        format!(
            "another new cluster can still be restored with {other}; after an adoption, add \
         --before-adoption, within {} s (remote.deleted.topic.retention.ms)",
            deleted_retention_ms(remote, catalog) / 1_000
        )
    })
}

pub(super) fn new_groups(groups: BTreeSet<String>) -> Option<String> {
    let (count, names) = summarize(groups);
    (count > 0).then(|| format!(
        "these groups resume at the log start offset where they had no offset at the consistent \
         point, and cannot repeat input that was deleted before that offset: {names}"
    ))
}

fn deleted_topics(remote: &Remote, catalog: &Catalog) -> Option<String> {
    let deleted = catalog
        .topics
        .values()
        .filter(|it| it.deleted_at_ms.is_some());
    let mut names = Vec::from_iter(BTreeSet::from_iter(deleted.map(|it| &*it.name)));
    if names.len() > NAMES_MAX {
        names.truncate(NAMES_MAX);
        names.push("and others (see `drave remote list`)");
    }
    (!names.is_empty()).then(|| format!(
        "deleted topics were skipped: {}; restore them with --topic, as they can leave the bucket \
         {} s after an adoption (remote.deleted.topic.retention.ms)",
        names.join(", "),
        deleted_retention_ms(remote, catalog) / 1_000
    ))
}

/// Returns the shorter of two deleted-topic retentions: this broker's, and the one that the backup
/// restores.
fn deleted_retention_ms(remote: &Remote, catalog: &Catalog) -> u64 {
    let configs = catalog.cluster.iter().flat_map(|it| it.brokers.values());
    let restored =
        configs.filter_map(|it| it.get("remote.deleted.topic.retention.ms")?.parse().ok());
    restored.fold(
        remote.bucket.settings().remote_deleted_topic_retention_ms,
        u64::min,
    )
}

/// Explains why the original's ACLs will not protect the records.
fn exposure(remote: &Remote, restore: &Restore, catalog: &Catalog) -> Option<&'static str> {
    catalog.cluster.as_ref()?.acls.first()?;
    let request = &restore.request;
    if mode_of(&remote.bucket.settings()) != AuthorizerMode::On {
        Some(
            "the backup has ACLs, but this cluster does not enforce ACLs: see the authorizer setting",
        )
    } else if request.new_name.is_some() || (request.topic.is_some() && !restore.source.is_own) {
        Some(
            "the original topic's ACLs are not copied: check the permissions with `drave acl list`",
        )
    } else {
        None
    }
}

fn add_for_topics(restore: &mut Restore, catalog: &Catalog) {
    if catalog.cluster.is_none() {
        let warning = "remote.backup.enable was false: the bucket has only the uploaded records of \
                       tiered topics, and no ACLs, users or current group offsets";
        restore.warnings.push(warning.to_owned());
    }
    let ids: BTreeSet<Uuid> = restore.topics.values().map(|it| it.source_id).collect();
    let topics = ids.iter().map(|id| &catalog.topics[id]);
    let offsets_at_ms = catalog.offsets_at_ms().min(catalog.point_at_ms());
    let lagging = topics.clone().filter(|topic| {
        topic.partitions.iter().any(|it| {
            it.awaited.is_some()
                || (topic.deleted_at_ms.is_none() && it.complete_at_ms < offsets_at_ms)
        })
    });
    if let (1.., names) = summarize(lagging.map(|it| it.name.clone())) {
        restore.warnings.push(format!(
"the upload of these topics had not caught up, so their newest records are missing, and \
             groups may not repeat the input of those: {names}"));
    }
    let mirrored = topics
        .clone()
        .filter(|it| it.partitions.iter().any(|it| it.is_mirrored));
    if let (1.., names) = summarize(mirrored.map(|it| it.name.clone())) {
        restore.warnings.push(format!(
            "these topics were being mirrored, so the source's last transactions can be restored in \
             part, and group offsets may not match them: {names}"
        ));
    }
    let successors = (catalog.topics.iter())
        .filter(|(_, it)| it.predecessor.is_some_and(|(id, _)| ids.contains(&id)));
    if let (1.., names) =
        summarize(successors.map(|(id, it)| format!("{} ({})", it.name, kafka_uuid(*id))))
    {
        restore.warnings.push(format!(
            "the backup was incomplete since its adoption, so these topics have only the records \
             from before it, and lack their parts of later transactions; restore the later records \
             with --topic-id: {names}"
        ));
    }
    if topics
        .clone()
        .any(|it| it.has_history_since(restore.request.until_ms))
    {
        let warning =
            "deleted records are restored from the history, so the topic's retention is unlimited";
        restore.warnings.push(warning.to_owned());
    }
    let urls: BTreeSet<String> = catalog.sources.values().cloned().collect();
    if let (1.., urls) = summarize(urls)
        && restore.may_attach
        && topics.clone().any(|it| it.is_tiered)
    {
        restore.warnings.push(format!(
            "attached records may depend on the sources of earlier restores: {urls}"
        ));
    }
}
