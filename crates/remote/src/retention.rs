//! Applies retention to the two tiers, on a partition's leader.
//!
//! Total retention is decided here while a partition has records that are only remote, and deletes
//! whole blocks. Their objects are left to the collector.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use drave_metadata::state::image::Image;
use drave_metadata::state::topic_configs::{RemoteStorage, RetentionStep, Tiering, TopicSettings};
use drave_partition::holds::Due;
use drave_partition::irreversible::{DropCopies, Evict, Trim};
use drave_partition::registry::{Led, TopicHandle};
use drave_partition::tiers::chain::Node;
use drave_partition::tiers::manifest::{ChainKind, Manifest};
use drave_partition::{Partition, TimeChecks};
use drave_raft::{GroupId, Selection};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::Remote;
use crate::backup::schemas::accompanies_tiered_topics;
use crate::error::RemoteError;
use crate::limits::LOCAL_HEADROOM_BYTES_MAX;
use crate::problems::Activity;
use crate::read::remote_tier;

/// The interval of the checks of active partitions.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// Postponed checks are repeated after this many rounds, and then include retention by time.
const RETRY_ROUNDS: u64 = 16;
const TRIM_TIMEOUT: Duration = Duration::from_secs(10);
/// A log is purged in steps of this size, so headroom cannot keep the log within a smaller limit.
const PURGE_STEP_BYTES: i64 = 16 << 20;

/// Returns the local bytes to keep after an eviction. The rest of `limit` is headroom for the
/// records that arrive until the next eviction, and for evicted ones that are not purged yet.
fn kept_bytes(limit: i64, retention_bytes: Option<i64>) -> i64 {
    if retention_bytes == Some(limit) {
        // This is the default local limit, which keeps the whole log local.
        return limit;
    }
    (limit - LOCAL_HEADROOM_BYTES_MAX.min(limit / 2)).max(limit.min(PURGE_STEP_BYTES))
}

/// A partition runs at most one check of each kind, so a slow store does not delay evictions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Evict,
    Expire,
    DropCopies,
}

#[derive(Clone)]
struct Check {
    remote: Arc<Remote>,
    /// The source of the topic's settings.
    image: Arc<Image>,
    topic: Arc<TopicHandle>,
    replica: Arc<Partition>,
    /// Set if retention by time is due.
    now_ms: Option<i64>,
    /// Whether a replica's disk is nearly full.
    is_disk_low: bool,
    /// A preview fails at an unreadable page, whose records may expire once it is readable.
    is_preview: bool,
}

pub(crate) async fn run(remote: Arc<Remote>) {
    let interval = Duration::from_millis(remote.bucket.settings().log_retention_check_interval_ms);
    let mut time_checks = TimeChecks::new(interval, Instant::now());
    let (mut tasks, mut running) = (JoinSet::new(), BTreeSet::new());
    let mut seen = Arc::<Image>::default();
    let mut postponed = BTreeSet::new();
    for round in 1..=u64::MAX {
        sleep(ROUND_INTERVAL).await;
        while let Some(ended) = tasks.try_join_next() {
            let (key, is_done): ((GroupId, Kind), bool) =
                ended.expect("a retention check is never aborted and does not panic");
            running.remove(&key);
            if !is_done {
                postponed.insert(key.0);
            }
        }
        let pressed = remote.partitions.brokers_under_pressure();
        let by_time = time_checks.take(Instant::now(), &remote.partitions.low_disks());
        let registry = remote.partitions.registry();
        let image = registry.image();
        let is_full = by_time || !pressed.is_empty() || image.broker_configs != seen.broker_configs;
        let mut groups = if is_full {
            Selection::All
        } else {
            remote.raft.active_groups()
        };
        for topic in image.topics_since(&seen).filter_map(|change| change.now) {
            groups.add(topic.partitions.iter().map(|it| GroupId(it.group)));
        }
        let retried = if round.is_multiple_of(RETRY_ROUNDS) {
            std::mem::take(&mut postponed)
        } else {
            BTreeSet::new()
        };
        groups.add(retried.iter().copied());
        seen = image.clone();
        let has_backup = remote.bucket.settings().remote_backup_enable;
        for (topic, replica) in registry.led(&groups) {
            let placement = &topic.topic.partitions[replica.index as usize];
            let by_time = by_time || retried.contains(&replica.group());
            let check = Check {
                is_disk_low: pressed.iter().any(|broker| placement.is_on(*broker)),
                is_preview: false,
                now_ms: by_time.then(|| remote.partitions.now_ms()),
                remote: remote.clone(),
                image: image.clone(),
                topic,
                replica,
            };
            for kind in [Kind::Evict, Kind::Expire, Kind::DropCopies] {
                let key = (check.replica.group(), kind);
                if !check.is_needed(kind, has_backup) {
                    continue;
                }
                if running.insert(key) {
                    let check = check.clone();
                    tasks.spawn(async move { (key, check.run(kind).await) });
                } else if by_time {
                    postponed.insert(key.0);
                }
            }
        }
    }
}

impl Remote {
    /// The log start offset that retention with the limits in `settings` would choose in both
    /// tiers, if a step were due now. Deletes nothing.
    pub async fn start_after_retention(
        self: &Arc<Self>,
        led: &Led,
        settings: &TopicSettings,
    ) -> Result<i64, RemoteError> {
        let (partitions, (manifest, local_start)) = (&self.partitions, remote_tier(&led.1));
        let check = Check {
            remote: self.clone(),
            image: self.metadata.image(),
            topic: led.0.clone(),
            replica: led.1.clone(),
            now_ms: Some(partitions.now_ms()),
            is_disk_low: false,
            is_preview: true,
        };
        let mut due = Due::nothing(None);
        if manifest.start_offset < local_start {
            due = (check.find_due(&manifest, settings, RetentionStep::default())).await?;
        }
        Ok(partitions.start_after_retention(led, settings, due).await?)
    }
}

impl Check {
    fn is_needed(&self, kind: Kind, has_backup: bool) -> bool {
        let (shared, settings) = (self.replica.view.read(), &self.topic.settings);
        let Some(manifest) = &shared.manifest else {
            return false;
        };
        let is_local = manifest.start_offset == shared.log.start_offset();
        let by_time = self.now_ms.is_some();
        match kind {
            Kind::Evict | Kind::DropCopies if self.remote.bucket.url().is_err() => false,
            Kind::Evict => settings.remote.tiering().is_some_and(|it| {
                shared.evictable_end() > shared.log.start_offset()
                    && (by_time || self.is_disk_low || it.local_retention_bytes.is_some())
            }),
            Kind::Expire => {
                !is_local
                    && (by_time
                        || settings.retention_bytes.is_some()
                        || settings.remote == RemoteStorage::Deleted)
            }
            Kind::DropCopies => {
                is_local
                    && !has_backup
                    && !settings.remote.is_enabled()
                    && manifest.roots().next().is_some()
                    && !accompanies_tiered_topics(&self.image, &self.topic.topic)
            }
        }
    }

    /// Returns `false` if the check is postponed. A later check also repeats a failed proposal.
    async fn run(&self, kind: Kind) -> bool {
        let outcome = match kind {
            Kind::Evict => self.evict().await,
            Kind::Expire => self.expire().await,
            Kind::DropCopies => self.drop_copies().await,
        };
        let task = match kind {
            Kind::Evict => "local retention",
            Kind::Expire | Kind::DropCopies => "remote retention",
        };
        self.remote.raft.retries().report(
            task,
            Some(self.replica.group()),
            &outcome.as_ref().map_err(|_| "see `drave remote status`"),
        );
        if let Err(error) = &outcome {
            debug!(group = %self.replica.group(), ?kind, %error, "retention is postponed");
        }
        outcome.is_ok()
    }

    async fn evict(&self) -> Result<(), RemoteError> {
        let (partitions, replica) = (&self.remote.partitions, &self.replica);
        let mut offset = replica.view.read().evictable_end();
        if let Some(tiering) = self
            .topic
            .settings
            .remote
            .tiering()
            .filter(|_| !self.is_disk_low)
        {
            let tiering = Tiering {
                local_retention_ms: self.now_ms.and(tiering.local_retention_ms),
                local_retention_bytes: tiering
                    .local_retention_bytes
                    .map(|it| kept_bytes(it, self.topic.settings.retention_bytes)),
                ..tiering
            };
            let (replica, now_ms) = (replica.clone(), partitions.now_ms());
            offset = offset.min(
                partitions
                    .run_blocking(move || replica.end_of_local_retention(tiering, now_ms))
                    .await?,
            );
        }
        // Each step checks a limited number of objects.
        let mut start = replica.view.local_start_offset();
        while start < offset {
            let offset = self
                .remote
                .end_of_present(replica, offset, self.is_disk_low)
                .await?;
            if offset > start {
                let evict = replica.decide(Evict { offset }, &self.image);
                drop(replica.evict(partitions.confirm(evict).await?).await);
            }
            let before = std::mem::replace(&mut start, replica.view.local_start_offset());
            if start == before {
                break;
            }
        }
        Ok(())
    }

    async fn drop_copies(&self) -> Result<(), RemoteError> {
        let decision = self.replica.decide(DropCopies, &self.image);
        drop(
            self.replica
                .drop_copies(self.remote.partitions.confirm(decision).await?)
                .await,
        );
        Ok(())
    }

    async fn expire(&self) -> Result<(), RemoteError> {
        let (settings, (manifest, local_start)) =
            (&self.topic.settings, remote_tier(&self.replica));
        let (partitions, replica) = (&self.remote.partitions, &self.replica);
        let (offset, due) = if settings.remote == RemoteStorage::Deleted {
            (local_start, None)
        } else {
            let step = partitions.retention_step(&self.topic, replica);
            let due = self.find_due(&manifest, settings, step).await?;
            (due.end(), Some(due))
        };
        if offset <= manifest.start_offset {
            return Ok(());
        }
        let pin = &replica.backup_pin;
        let _expiry = pin.wait_to_expire(offset, || self.is_disk_low).await;
        let decision = match due {
            Some(due) => (partitions.decide_expiry(&self.topic, replica, &self.image, due)).await,
            None => Some(replica.decide(Trim { offset }, &self.image)),
        };
        if let Some(decision) = decision {
            let trim = partitions.confirm(decision).await?;
            drop(replica.delete_before(trim, TRIM_TIMEOUT).await);
        }
        Ok(())
    }

    /// Finds the blocks that exceed the limits in `settings`, if they amount to a `step`.
    async fn find_due(
        &self,
        manifest: &Manifest,
        settings: &TopicSettings,
        step: RetentionStep,
    ) -> Result<Due, RemoteError> {
        let (start, mut due) = (manifest.start_offset, Due::nothing(self.now_ms));
        if let Some((now_ms, ms)) = self.now_ms.zip(settings.retention_ms) {
            let cutoff = now_ms.saturating_sub(ms);
            let end = self.end_of_expired(manifest, cutoff).await?;
            let overdue = cutoff.saturating_sub(step.ms);
            // Local records expire only after the remote ones, and may never be uploaded.
            let last = match settings.remote {
                RemoteStorage::ReadOnly => manifest.stable.end(start),
                _ => self.replica.view.high_watermark(),
            };
            if end >= last
                || manifest.stable.bytes_from(start) >= manifest.stable.bytes_from(end) + step.bytes
                || self.end_of_expired(manifest, overdue).await? > start
            {
                due.by_time = end;
            }
        }
        if let Some(bytes) = settings.retention_bytes.map(i64::cast_unsigned)
            && self.end_of_excess(manifest, bytes + step.bytes).await? > start
        {
            due.by_size = self.end_of_excess(manifest, bytes).await?;
        }
        Ok(due)
    }

    /// Returns the end offset of the oldest blocks that contain only records older than `cutoff`.
    async fn end_of_expired(&self, manifest: &Manifest, cutoff: i64) -> Result<i64, RemoteError> {
        let mut end = manifest.start_offset;
        let mut stack: Vec<Node> = manifest.stable.nodes.iter().rev().cloned().collect();
        while let Some(node) = stack.pop() {
            if node.offsets.end <= end || node.retained_since_ms < cutoff {
                end = end.max(node.offsets.end);
            } else if let Some(children) = self.children(&node).await? {
                stack.extend(children.iter().rev().cloned());
            } else {
                break;
            }
        }
        Ok(end)
    }

    /// A page's children. `None` for a block, or an unreadable page, which expires as a whole.
    async fn children(&self, node: &Node) -> Result<Option<Arc<Vec<Node>>>, RemoteError> {
        if node.level == 0 {
            return Ok(None);
        }
        let problems = &self.remote.bucket.problems;
        let report = |error: &_| problems.report_partition(Activity::Read, &self.replica, error);
        match self.remote.reader.children(node).await.inspect_err(report) {
            Err(error) if self.is_preview => Err(error),
            read => Ok(read.ok()),
        }
    }

    /// Returns the offset up to which blocks can be deleted while the log keeps at least `bytes`. A
    /// record that is in both tiers counts once.
    async fn end_of_excess(&self, manifest: &Manifest, bytes: u64) -> Result<i64, RemoteError> {
        let (log, mut end) = (self.replica.log.clone(), manifest.end(ChainKind::Stable));
        let mut kept = self
            .remote
            .partitions
            .run_blocking(move || log.bytes_after(end))
            .await?;
        // Between the periodic checks, pages are read only for an estimated excess.
        let estimate = kept + manifest.stable.bytes_from(manifest.start_offset);
        if self.now_ms.is_none() && estimate <= bytes {
            return Ok(manifest.start_offset);
        }
        let mut stack = manifest.stable.nodes.clone();
        while kept < bytes
            && end > manifest.start_offset
            && let Some(node) = stack.pop()
        {
            if kept + node.bytes > bytes
                && let Some(children) = self.children(&node).await?
            {
                stack.extend_from_slice(&children);
            } else {
                (kept, end) = (kept + node.bytes, node.offsets.start);
            }
        }
        Ok(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_leaves_headroom_only_for_an_explicit_limit_above_a_purge_step() {
        for (limit, kept) in [
            (0, 0),
            (16, 16),
            (17, 16),
            (34, 17),
            (1024, 512),
            (9000, 8488),
        ] {
            assert_eq!(kept_bytes(limit << 20, None), kept << 20);
            assert_eq!(kept_bytes(limit << 20, Some(limit << 20)), limit << 20);
        }
    }
}
