//! Sets the offsets at which a share group begins to read its partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use drave_metadata::broker::confirmation::Premise;
use drave_metadata::state::group_configs::OffsetReset;
use drave_metadata::state::image::Image;
use drave_partition::irreversible::ShareStart;
use drave_partition::share::Sharing;
use drave_partition::share::sessions::TopicPartition;
use drave_partition::share::settings::ShareSettings;
use drave_partition::{Partition, Partitions};
use drave_primitives::CollectTree;
use drave_remote::read::Reader;
use kafka_protocol::ResponseError;
use tokio::time::Instant;

use super::share_acknowledge::find;
use crate::handlers::records::record_reads;
use crate::handlers::round_trips::{self, ITEMS_MAX};

/// A member and the limits of its fetch.
pub(crate) struct Member {
    pub group: String,
    pub id: Arc<str>,
    pub settings: ShareSettings,
    /// The requested number of records per response.
    pub records_max: i64,
    /// Whether `records_max` is a hard limit, even in the middle of a batch.
    pub is_strict: bool,
    /// The number of records per acquired range in the response.
    pub range_records: i64,
    /// Set once partition 0 of a topic was unavailable, so that a request waits for it only once.
    pub is_start_blocked: AtomicBool,
    /// Set once the member's connection can't receive an acknowledgement.
    pub is_closing: Arc<AtomicBool>,
}

/// Starts the member's group in all `wanted` partitions that it has not read yet, and returns the
/// failures. A partition that started with a later request would skip the records in between.
pub(super) async fn start_all(
    partitions: &Arc<Partitions>,
    remote: &Arc<Reader>,
    member: &Member,
    wanted: &[TopicPartition],
) -> BTreeMap<TopicPartition, ResponseError> {
    let (registry, mut unread) = (partitions.registry(), Vec::new());
    for at in wanted {
        if let Ok((replica, epoch)) = find(&registry, *at).and_then(|it| it.leader())
            && replica.shares.get(&member.group, epoch).is_none()
        {
            if matches!(member.settings.reset, OffsetReset::Latest) {
                // The replica remembers this offset while the partition waits for its turn.
                replica.shares.latest_start(&member.group);
            }
            unread.push((*at, replica, epoch));
        }
    }
    let failures = round_trips::each(unread, ITEMS_MAX, |(at, replica, epoch)| async move {
        let started = sharing(partitions, remote, at, &replica, epoch, member).await;
        Some((at, started.err()?))
    });
    failures.await.into_iter().flatten().collect_tree()
}

/// Returns the state of the member's group in a partition. A new group starts at the offset that
/// its `share.auto.offset.reset` selects. It reads an added partition, and a topic that lists it in
/// `retention.groups`, from the beginning.
pub(super) async fn sharing(
    partitions: &Arc<Partitions>,
    remote: &Arc<Reader>,
    at: TopicPartition,
    replica: &Arc<Partition>,
    epoch: i32,
    member: &Member,
) -> Result<Arc<Sharing>, ResponseError> {
    if let Some(sharing) = replica.shares.get(&member.group, epoch) {
        return Ok(sharing);
    }
    let (image, mut time) = (partitions.image(), None);
    let is_retained = image.is_retained_for(&at.0, &member.group);
    let reset = if is_retained {
        OffsetReset::Earliest
    } else {
        partitions.share_settings_in(&image, &member.group).reset
    };
    let mut start_offset = match reset {
        OffsetReset::Earliest => replica.view.log_start_offset(),
        OffsetReset::Latest => replica.shares.latest_start(&member.group),
        OffsetReset::ByDuration { ms } => {
            let now_ms = *time.insert(partitions.now_ms());
            let from = Some(now_ms.saturating_sub(ms));
            let found = remote
                .find_by_timestamp(
                    partitions,
                    replica,
                    from,
                    Instant::now() + remote.fetch_wait(),
                )
                .await;
            let found = found.map_err(|error| record_reads::code_of_remote(replica, &error))?;
            found.map_or_else(|| replica.view.high_watermark(), |found| found.offset)
        }
    };
    let partition_count =
        |image: &Image| u32::try_from(image.topic_by_id(&at.0)?.partitions.len()).ok();
    let (count, log_start_offset) = (partition_count(&image), replica.view.log_start_offset());
    if count.is_some()
        && replica.index > 0
        && start_offset > log_start_offset
        && is_added(partitions, member, at).await?
    {
        start_offset = log_start_offset;
    }
    let start = ShareStart {
        group: member.group.clone(),
        start_offset,
        partitions: count.filter(|_| replica.index == 0),
    };
    let decision = (replica.decide(start, &image))
        .with_premises([Premise::GroupConfigs(member.group.clone())])
        .with_premises(time.map(Premise::Time));
    let start = partitions.confirm(decision).await;
    let start = start.map_err(|_| ResponseError::NotLeaderOrFollower)?;
    // The confirmation has updated the image.
    let image = partitions.image();
    if partition_count(&image) != count
        || image.is_retained_for(&at.0, &member.group) != is_retained
    {
        return Err(ResponseError::NotLeaderOrFollower);
    }
    replica.start_sharing(start).await?;
    let sharing = replica.shares.get(&member.group, epoch);
    sharing.ok_or(ResponseError::NotLeaderOrFollower)
}

async fn is_added(
    partitions: &Partitions,
    member: &Member,
    at: TopicPartition,
) -> Result<bool, ResponseError> {
    if !member.is_start_blocked.load(Ordering::Relaxed)
        && let Some(is_added) = partitions.is_added_for(&member.group, at).await
    {
        return Ok(is_added);
    }
    member.is_start_blocked.store(true, Ordering::Relaxed);
    Err(ResponseError::NotLeaderOrFollower)
}
