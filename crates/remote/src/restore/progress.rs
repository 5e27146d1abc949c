//! Collects the progress of a restore from the partitions' leaders and the controller.

use std::collections::BTreeMap;
use std::sync::Arc;

use drave_api::restore::{Gap, PartitionProgress, Progress, Restored};
use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_metadata::state::image::{Image, METADATA_GROUP, Topic};
use drave_metadata::state::remote::Step;
use drave_primitives::CollectTree;
use drave_raft::{GroupId, Selection};
use drave_storage::Unpoisoned;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::{current_image, gaps};
use crate::Remote;
use crate::backup::offsets::{CALL_TIMEOUT, PAGE_PARTITIONS, by_leader};
use crate::error::RemoteError;

/// Requests the reports of the partitions with these Raft groups.
#[derive(Serialize, Deserialize)]
struct Status(Vec<u64>);

#[derive(Default, Serialize, Deserialize)]
struct Reports {
    partitions: Vec<(u64, Restored)>,
    /// The broker's last failure in its role as the controller.
    problem: Option<String>,
}

peer_request!(Status, Reports, Service::RemoteRestore);

pub(crate) fn serve(remote: &Arc<Remote>) {
    peer_calls::serve(&remote.raft, remote, |remote, _, Status(groups)| {
        std::future::ready(reports(&remote, groups))
    });
}

fn reports(remote: &Remote, groups: Vec<u64>) -> Reports {
    let groups = Selection::Only(groups.into_iter().map(GroupId).collect());
    let led = remote.partitions.registry().led(&groups);
    let outcomes = remote.restore.outcomes.lock().unpoisoned();
    let problem = |group| Some(outcomes.get(&group)?.as_ref().err()?.to_string());
    let partitions = led.iter().map(|(_, replica)| {
        let (group, shared) = (replica.group(), replica.view.read());
        let ended = shared.import.as_ref().and_then(|it| it.ended.as_ref());
        let is_copied = ended.is_some() || outcomes.get(&group).is_some_and(Result::is_ok);
        let restored = Restored {
            start_offset: shared.log_start_offset(),
            end_offset: ended.map_or(shared.log.next_offset(), |it| {
                it.offset + it.aborted.len() as i64
            }),
            attached_end_offset: shared.manifest.as_ref().map_or(0, |it| it.attached_end),
            is_copied,
            has_ended: ended.is_some(),
            aborted_transactions: match ended {
                Some(it) => it.aborted.clone(),
                None if is_copied => shared.open_transactions(),
                None => Vec::new(),
            },
            problem: problem(group),
        };
        (group.0, restored)
    });
    Reports {
        partitions: partitions.collect(),
        problem: problem(METADATA_GROUP),
    }
}

async fn request(remote: &Remote, broker: u32, groups: &[u64]) -> Option<Reports> {
    peer_calls::call(&remote.raft, broker, &Status(groups.to_vec()), CALL_TIMEOUT)
        .await
        .ok()
}

/// The reports of the partitions whose leaders respond, by Raft group.
pub(super) async fn collect(remote: &Remote, topics: &[&Arc<Topic>]) -> BTreeMap<u64, Restored> {
    let calls = by_leader(remote, topics)
        .into_iter()
        .map(|(broker, groups)| async move {
            let mut all = Vec::new();
            for groups in groups.chunks(PAGE_PARTITIONS) {
                let Some(reports) = request(remote, broker, groups).await else {
                    break;
                };
                all.extend(reports.partitions);
            }
            all
        });
    join_all(calls).await.into_iter().flatten().collect_tree()
}

/// The gaps of the partition with this Raft group, in a restore at `step`. Omits outdated gaps.
pub(super) fn gaps_of<'a>(
    image: &'a Image,
    step: Step,
    reports: &BTreeMap<u64, Restored>,
    group: u64,
) -> &'a [Gap] {
    let is_copied = matches!(step, Step::Offsets | Step::Adoption | Step::Done)
        || reports.get(&group).is_some_and(|it| it.is_copied);
    let skip_missing = image.remote.losses.options.skip_missing;
    gaps::current(image.remote.gaps(group), skip_missing, is_copied)
}

pub(super) async fn describe(remote: &Remote) -> Result<Option<Progress>, RemoteError> {
    let image = current_image(remote).await?;
    let Some(restore) = &image.remote.restore else {
        return Ok(None);
    };
    let (source, topics) = (&restore.source, image.restored_topics(restore));
    let mut progress = Progress {
        id: restore.id,
        catalog: source.catalog.id,
        account: image.remote.account.as_deref().cloned(),
        request: restore.request.clone(),
        options: image.remote.losses.options,
        url: source.url.clone(),
        owns_source: image.remote.owns(source),
        has_adopted: (image.remote.restored_from.as_ref()).is_some_and(|it| image.remote.owns(it)),
        step: restore.step,
        problem: restore
            .objection
            .clone()
            .filter(|_| restore.step == Step::Cancelled || !image.remote.owns(source)),
        warnings: restore.warnings.clone(),
        partitions: Vec::new(),
    };
    if let Some(controller) = remote
        .metadata
        .controller()
        .filter(|_| restore.step.is_active())
    {
        progress.problem = request(remote, controller, &[])
            .await
            .and_then(|it| it.problem);
    }
    let deleted = restore.topics.len() - topics.len();
    if restore.step == Step::Done && deleted > 0 {
        progress.warnings.push(format!(
            "topics that were deleted since the restore began: {deleted}"
        ));
    }
    let mut reports = collect(remote, &topics).await;
    let until_ms = restore.request.until_ms.unwrap_or(i64::MAX);
    for topic in topics {
        let ends = &restore.topics[&topic.name].ends;
        for ((partition, placement), (end, at_ms)) in (0..).zip(&topic.partitions).zip(ends) {
            let gaps = gaps_of(&image, restore.step, &reports, placement.group).to_vec();
            progress.partitions.push(PartitionProgress {
                topic: topic.name.clone(),
                partition,
                backup_end_offset: *end,
                complete_at_ms: (*at_ms > 0 && gaps.is_empty()).then(|| until_ms.min(*at_ms)),
                gaps,
                restored: reports.remove(&placement.group),
            });
        }
    }
    Ok(Some(progress))
}
