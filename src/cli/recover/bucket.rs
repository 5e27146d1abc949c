//! Compares a plan with the newest backup, so that the operator knows before the confirmation
//! whether the bucket has the better data. The comparison changes neither the plan nor the bucket.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use drave_admin::inspect::times;
use drave_cli::output::{causes, count, print_line, print_message, table};
use drave_config::Config;
use drave_metadata::schemas_topic::SCHEMAS_TOPIC;
use drave_metadata::state::image::METADATA_GROUP;
use drave_partition::tiers::manifest::ChainKind;
use drave_remote::bucket::Bucket;
use drave_remote::catalog::Catalog;

use super::plan::Plan;
use super::report::Report;
use super::saved_offsets::SavedOffsets;

/// An unreachable object store must not prevent a recovery.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Prints what only the bucket has, and how to get it. Prints nothing without a bucket. Returns the
/// group offsets that the recovery must save.
pub(super) fn print(
    config: &Config,
    plan: &Plan,
    reports: &[Report],
) -> anyhow::Result<SavedOffsets> {
    if config.remote_url().is_none() && !reports.iter().any(|it| it.has_bucket) {
        return Ok(SavedOffsets::default());
    }
    match read(config, reports) {
        Ok(catalog) => {
            let offsets = SavedOffsets::select(&catalog, plan, reports);
            let paragraphs = compare(&catalog, plan, reports, &offsets);
            print_line(&format!("\n{}", paragraphs.join("\n\n")))?;
            Ok(offsets)
        }
        Err(error) => {
            let reason = causes(&error);
            let warning = format!(
                "cannot check whether the bucket has newer records or group offsets: {reason}"
            );
            print_message("warning", &warning);
            Ok(SavedOffsets::default())
        }
    }
}

fn read(config: &Config, reports: &[Report]) -> anyhow::Result<Catalog> {
    let catalog = drave_cli::client(async {
        let read = tokio::time::timeout(TIMEOUT, Bucket::latest_catalog(config.clone())).await;
        read.context("the object store does not respond")??
            .context("no catalog was found")
    })?;
    let is_own = reports
        .iter()
        .any(|it| it.cluster == Some(catalog.cluster_id));
    ensure!(is_own, "another cluster has written its newest catalog");
    Ok(catalog)
}

/// Returns the paragraphs to print.
fn compare(
    catalog: &Catalog,
    plan: &Plan,
    reports: &[Report],
    offsets: &SavedOffsets,
) -> Vec<String> {
    let metadata = plan.groups.iter().find(|it| it.group == METADATA_GROUP.0);
    let kept = metadata.and_then(|kept| reports.iter().find(|it| it.broker == kept.keeper.broker));
    let is_ahead = kept
        .and_then(|it| it.catalog)
        .is_some_and(|it| it < catalog.id.sequence);
    let rows = newer_partitions(
        catalog,
        plan,
        kept.map_or(reports, std::slice::from_ref),
        is_ahead,
    );
    let backup = format!("The bucket's backup of {}", times::utc(catalog.taken_at_ms));
    let mut paragraphs = Vec::new();
    if rows.is_empty() {
        paragraphs.push(format!(
            "{backup} has no newer records than the kept copies."
        ));
    } else {
        paragraphs.push(format!("{backup} has newer records than the kept copies:"));
        let header = ["PARTITION", "KEPT END OFFSET", "END OFFSET IN BUCKET"];
        let registry = format!("{SCHEMAS_TOPIC}-0");
        let has_registry = rows.iter().any(|row| row[0] == registry);
        let has_other_topics = rows.len() > usize::from(has_registry);
        paragraphs.push(table(&header, rows).trim_fmt());
        if is_ahead {
            paragraphs.push(String::from(
                "To get these records, restore a new cluster with `drave remote restore`, instead \
                 of this recovery or beside it.",
            ));
        } else {
            paragraphs.extend(has_other_topics.then(|| {
                String::from(
                    "To get these records, run `drave remote restore --topic NAME --topic-id ID \
                     --as NEW` after the recovery.",
                )
            }));
            paragraphs.extend(has_registry.then(|| {
                format!("Restore {SCHEMAS_TOPIC} as in \"Internal topics\", never with --as.")
            }));
            paragraphs.push(String::from(
                "The records expire after remote.deleted.topic.retention.ms (by default 1 day).",
            ));
        }
    }
    if is_ahead {
        paragraphs.push(String::from(
            "The backup is newer than the kept metadata. After the recovery, backup, uploads and \
             deletions in the bucket stop until you discard its catalogs.",
        ));
    }
    if !offsets.groups.is_empty() {
        paragraphs.push(format!(
            "The backup has the offsets of {} whose coordinator restarts empty. This command saves \
             them in the folder {} of the data directory. Before you start a group's consumers, \
             run `drave group reset-offsets GROUP --from-file FILE`.",
            count(offsets.groups.len(), "consumer group"),
            offsets.folder
        ));
    }
    if !plan.elsewhere.is_empty() {
        let groups = count(plan.elsewhere.len(), "group");
        paragraphs.push(format!(
            "This comparison omits the copies of {groups} on other brokers."
        ));
    }
    if paragraphs.len() > 1 {
        paragraphs.push("See docs/RESTORE-AFTER-RECOVERY.md.".to_owned());
    }
    paragraphs
}

/// Returns a table row for each partition whose backup ends after the kept copy. If the backup
/// `is_ahead` of the metadata, the partitions that `reports` do not know are lost too.
fn newer_partitions(
    catalog: &Catalog,
    plan: &Plan,
    reports: &[Report],
    is_ahead: bool,
) -> Vec<Vec<String>> {
    let groups = reports.iter().flat_map(|report| &report.groups);
    let groups = BTreeMap::from_iter(groups.map(|(id, it)| ((it.topic, it.name.clone()), *id)));
    let kept = BTreeMap::from_iter(plan.groups.iter().map(|it| (it.group, &it.kept)));
    let mut rows = Vec::new();
    for (id, topic) in catalog
        .topics
        .iter()
        .filter(|it| it.1.deleted_at_ms.is_none())
    {
        for (index, backup) in topic.partitions.iter().enumerate() {
            let name = format!("{}-{index}", topic.name);
            let kept_end = match groups.get(&(Some(*id), name.clone())) {
                Some(group) if kept.contains_key(group) => kept[group].end_offset(),
                Some(group) if plan.without_copy.contains_key(group) => None,
                Some(group) if plan.unreadable.contains_key(group) => None,
                None if is_ahead => None,
                _ => continue,
            };
            let end = backup.manifest.end(ChainKind::Unstable);
            if end > kept_end.unwrap_or(0) {
                let kept_end = kept_end.map_or("-".to_owned(), |it| it.to_string());
                rows.push(vec![name, kept_end, end.to_string()]);
            }
        }
    }
    rows.sort();
    rows
}
