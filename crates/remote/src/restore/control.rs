//! The controller's part of each step of a restore.

use std::collections::{BTreeMap, BTreeSet};

use drave_api::restore::Restored;
use drave_groups::command::{PartitionCommit, TopicCommit};
use drave_metadata::controller::planning::{Assignment, NewPartitions, NewTopic};
use drave_metadata::limits::PARTITIONS_PER_COMMAND_MAX;
use drave_metadata::state::account::Account;
use drave_metadata::state::image::{Image, METADATA_GROUP};
use drave_metadata::state::remote::{RemoteChange, Restore, Step};
use drave_metadata::{SUBMIT_TIMEOUT, done_or_refusal};
use futures_util::future::join_all;
use tokio::time::sleep;
use tracing::info;

use super::{
    RETRY_PAUSE, account, adoption, audit, catalog_of, current_image, progress, refused, report,
    unavailable,
};
use crate::backup::offsets::{PAGE_OFFSETS, Request};
use crate::backup::state;
use crate::error::RemoteError;
use crate::{Remote, TICK};

/// Maximum number of commands in flight, and of topics in one command.
const BATCH_MAX: usize = 32;
/// Maximum number of gaps in the error message of a cancelled restore.
const LISTED_GAPS_MAX: usize = 100;

/// Repeats the step whenever this broker is the controller. Dropped when the step changes.
pub(super) async fn run(remote: &Remote, restore: &Restore) {
    info!(url = restore.source.url, step = ?restore.step, "restoring from remote storage");
    loop {
        let has_failed = remote.controller_term().is_some()
            && !report(remote, METADATA_GROUP, step(remote, restore).await);
        sleep(if has_failed || restore.step == Step::Waiting {
            RETRY_PAUSE
        } else {
            TICK * 2
        })
        .await;
    }
}

async fn step(remote: &Remote, restore: &Restore) -> Result<(), RemoteError> {
    let (image, source) = (remote.metadata.image(), &restore.source);
    let cancel = |reason| remote.change(RemoteChange::CancelRestore(restore.id, reason));
    let mut found = Account::default();
    let next = match restore.step {
        Step::Waiting => {
            let has_waited = adoption::remaining_wait(remote, source).is_zero();
            match adoption::refusal_reason(remote, source).await? {
                None if has_waited => Step::Security,
                None => return Ok(()),
                reason => return cancel(reason).await,
            }
        }
        Step::Security => {
            restore_state(remote, restore, &image).await?;
            Step::Topics
        }
        Step::Topics => {
            create_topics(remote, restore, &image).await?;
            Step::Records
        }
        Step::Records | Step::Offsets => {
            let topics = image.restored_topics(restore);
            let mut reports = progress::collect(remote, &topics).await;
            if let Some(reason) = incomplete_until(restore, &image, &reports) {
                return cancel(Some(reason)).await;
            }
            reports.retain(|_, it| it.has_ended || (it.is_copied && restore.step == Step::Records));
            if reports.len() < topics.iter().map(|it| it.partitions.len()).sum() {
                return Ok(());
            }
            if restore.step == Step::Records {
                found = count(remote, restore, &reports).await?;
                Step::Offsets
            } else {
                restore_offsets(remote, restore, &image, &reports).await?;
                if restore.request.adopt && !source.is_own {
                    Step::Adoption
                } else {
                    Step::Done
                }
            }
        }
        Step::Adoption => match adoption::adopt(remote, source).await? {
            None => Step::Done,
            reason => return cancel(reason).await,
        },
        Step::Done | Step::Cancelled => return Ok(()),
    };
    let change = if found.is_empty() || image.remote.account.is_none() {
        RemoteChange::AdvanceRestore(restore.id, next)
    } else {
        RemoteChange::AdvanceCountedRestore(restore.id, next, found)
    };
    remote.change(change).await
}

/// Lists the gaps of a point-in-time restore once no partition can continue. Such a restore is
/// cancelled, because the operator's next step is usually to choose another target time.
fn incomplete_until(
    restore: &Restore,
    image: &Image,
    reports: &BTreeMap<u64, Restored>,
) -> Option<String> {
    if restore.request.until_ms.is_none() || image.remote.losses.options.skip_missing {
        return None;
    }
    let mut lines = Vec::new();
    for topic in image.restored_topics(restore) {
        for (index, placement) in topic.partitions.iter().enumerate() {
            let gaps = progress::gaps_of(image, restore.step, reports, placement.group);
            if gaps.is_empty() && !reports.get(&placement.group)?.is_copied {
                return None;
            }
            lines.extend(
                gaps.iter()
                    .map(|it| format!("\n  {}-{index}: {it}.", topic.name)),
            );
        }
    }
    if lines.len() > LISTED_GAPS_MAX {
        let more = lines.drain(LISTED_GAPS_MAX..).count();
        lines.push(format!("\n  and {more} more."));
    }
    (!lines.is_empty()).then(|| format!(
        "nothing was restored, because records from before the chosen time would be missing:{}\n\
         Choose another time, or accept the gaps with --skip-missing.",
        lines.concat()
    ))
}

async fn restore_state(
    remote: &Remote,
    restore: &Restore,
    image: &Image,
) -> Result<(), RemoteError> {
    let catalog = catalog_of(remote, restore).await?;
    let Some(cluster) = &catalog.cluster else {
        return Ok(());
    };
    for stage in state::commands(cluster, image) {
        for commands in stage.chunks(BATCH_MAX) {
            audit::submit(remote, commands).await?;
        }
    }
    Ok(())
}

async fn create_topics(
    remote: &Remote,
    restore: &Restore,
    image: &Image,
) -> Result<(), RemoteError> {
    let (catalog, metadata) = (catalog_of(remote, restore).await?, &remote.metadata);
    let defaults = state::topic_defaults(image, &remote.bucket.settings());
    let missing: Vec<_> = (restore.topics.iter())
        .filter(|(_, it)| !image.topic_names.contains_key(&it.id))
        .map(|(name, it)| NewTopic {
            name: name.clone(),
            id: it.id,
            partitions: Assignment::Automatic {
                partitions: it.ends.len().min(PARTITIONS_PER_COMMAND_MAX) as u32,
                replication_factor: it.replication_factor,
            },
            configs: state::topic_configs(
                &catalog.topics[&it.source_id],
                &defaults,
                restore.request.until_ms,
            ),
        })
        .collect();
    for topics in missing.chunks(BATCH_MAX) {
        let outcomes = metadata
            .create_each(topics.to_vec(), false, SUBMIT_TIMEOUT)
            .await;
        for (topic, outcome) in topics.iter().zip(outcomes) {
            outcome
                .map_err(|error| refused(format!("cannot create topic {}: {error}", topic.name)))?;
        }
    }
    for topic in metadata.image().restored_topics(restore) {
        let (mut count, wanted) = (
            topic.partitions.len(),
            restore.topics[&topic.name].ends.len(),
        );
        while count < wanted {
            count = wanted.min(count + PARTITIONS_PER_COMMAND_MAX);
            let added = NewPartitions {
                topic: topic.id,
                total: count as u32,
                assigned: None,
            };
            done_or_refusal(
                metadata
                    .create_partitions(added, false, SUBMIT_TIMEOUT)
                    .await,
            )?;
        }
    }
    Ok(())
}

/// Returns the rows that complete the account. They are stored before the next step aborts the
/// open transactions, sets the groups' offsets and opens the topics to clients.
async fn count(
    remote: &Remote,
    restore: &Restore,
    reports: &BTreeMap<u64, Restored>,
) -> Result<Account, RemoteError> {
    // An image from before the reports can lack their last gaps.
    let image = current_image(remote).await?;
    let (catalog, mut found) = (catalog_of(remote, restore).await?, Account::default());
    for topic in image.restored_topics(restore) {
        let backups = &catalog.topics[&restore.topics[&topic.name].source_id].partitions;
        for (placement, backup) in topic.partitions.iter().zip(backups) {
            let log = reports.get(&placement.group);
            let log = log.ok_or_else(|| unavailable("a restored topic has changed"))?;
            let gaps = progress::gaps_of(&image, restore.step, reports, placement.group);
            found.extend(account::of_import(restore, &topic.name, backup, log, gaps));
        }
    }
    Ok(found)
}

async fn restore_offsets(
    remote: &Remote,
    restore: &Restore,
    image: &Image,
    reports: &BTreeMap<u64, Restored>,
) -> Result<(), RemoteError> {
    let catalog = catalog_of(remote, restore).await?;
    let (mut requests, mut share_groups) = (Vec::new(), BTreeSet::new());
    for topic in image.restored_topics(restore) {
        let backups = &catalog.topics[&restore.topics[&topic.name].source_id].partitions;
        let mut by_group: BTreeMap<&String, Vec<PartitionCommit>> = BTreeMap::new();
        for ((partition, placement), backup) in (0..).zip(&topic.partitions).zip(backups) {
            share_groups.extend(backup.share_offsets.iter().map(|it| &it.0));
            let log = &reports[&placement.group];
            for it in &backup.offsets {
                let log = log.start_offset..log.end_offset;
                let commit = PartitionCommit::imported(partition, it.offset, &it.metadata, log);
                by_group.entry(&it.group).or_default().push(commit);
            }
        }
        for (group, commits) in by_group {
            for page in commits.chunks(PAGE_OFFSETS) {
                let commit = TopicCommit {
                    id: topic.id,
                    name: topic.name.clone(),
                    metadata_index: image.applied_index,
                    partitions: page.to_vec(),
                };
                requests.push((group, Request::Store(group.clone(), commit)));
            }
        }
    }
    requests.extend(
        share_groups
            .into_iter()
            .map(|it| (it, Request::CreateShareGroup(it.clone()))),
    );
    for requests in requests.chunks(BATCH_MAX) {
        for outcome in join_all(requests.iter().map(|(group, it)| send(remote, group, it))).await {
            outcome?;
        }
    }
    Ok(())
}

async fn send(remote: &Remote, group: &str, request: &Request) -> Result<(), RemoteError> {
    let failed = |error| {
        unavailable(format!(
            "cannot store the offsets of group {group}: {error}"
        ))
    };
    let broker = remote.groups.leader(group).map_err(failed)?;
    request.send(remote, broker).await.map(drop).map_err(failed)
}
