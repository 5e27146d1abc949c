//! Describes how a restore will differ from the original, apart from the records in its account.

use std::collections::BTreeSet;

use drave_config::AuthorizerMode;
use drave_config::authorization::mode_of;
use drave_metadata::state::names::summarize;
use drave_metadata::state::remote::Restore;
use drave_primitives::CollectTree;
use uuid::Uuid;

use crate::Remote;
use crate::catalog::Catalog;

pub(super) fn add(remote: &Remote, restore: &mut Restore, catalog: &Catalog) {
    restore
        .warnings
        .extend(exposure(remote, restore, catalog).map(str::to_owned));
    add_for_topics(restore, catalog);
    if restore.request.topic.is_none() {
        restore.warnings.extend(deleted_topics(restore, catalog));
    }
}

fn deleted_topics(restore: &Restore, catalog: &Catalog) -> Option<String> {
    let topics = catalog.topics.values();
    let skipped =
        topics.filter(|it| it.deleted_at_ms.is_some() && !restore.topics.contains_key(&it.name));
    let (count, names) = summarize(BTreeSet::from_iter(skipped.map(|it| it.name.clone())));
    (count > 0).then(|| {
        format!(
            "deleted topics were skipped: {names}; see `drave remote list`, and restore them with \
             --topic within remote.deleted.topic.retention.ms of an adoption"
        )
    })
}

/// Explains why the original's ACLs will not protect the records.
fn exposure(remote: &Remote, restore: &Restore, catalog: &Catalog) -> Option<&'static str> {
    let Some(cluster) = &catalog.cluster else {
        return Some("backup was off, so the bucket has no ACLs, users or current group offsets");
    };
    cluster.acls.first()?;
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
    let ids: BTreeSet<Uuid> = restore
        .topics
        .values()
        .map(|it| it.source_id)
        .collect_tree();
    let topics = ids.iter().map(|id| &catalog.topics[id]);
    if topics
        .clone()
        .any(|it| it.has_history_since(restore.request.until_ms))
    {
        let warning =
            "deleted records are restored from the history, so the topic's retention is unlimited";
        restore.warnings.push(warning.to_owned());
    }
    let urls: BTreeSet<String> = catalog.sources.values().cloned().collect_tree();
    if let (1.., urls) = summarize(urls)
        && restore.may_attach
        && topics.clone().any(|it| it.is_tiered)
    {
        restore.warnings.push(format!(
            "attached records may depend on the sources of earlier restores: {urls}"
        ));
    }
}
