//! The state of remote storage for operators. No function here calls the object store.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_api::remote::{Backup, BrokerStatus, Mode, Problem, Sizes, Status, Tiers, TopicStatus};
use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_metadata::state::topic_configs::RemoteStorage;
use drave_partition::Partition;
use drave_partition::tiers::manifest::ChainKind;
use drave_raft::Selection;
use drave_storage::Unpoisoned;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::Remote;
use crate::problems::Activity;

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The backup completion time that the metadata stores when objects are lost. The next controller
/// keeps reporting the loss until it has searched the bucket itself.
pub(crate) const LOST_AT_MS: i64 = -1;

/// The time since which backup has been enabled on this broker without a backup existing.
pub(crate) struct BackupWait(Mutex<Option<Instant>>);

impl Default for BackupWait {
    fn default() -> BackupWait {
        BackupWait(Mutex::new(Some(Instant::now())))
    }
}

#[derive(Serialize, Deserialize)]
struct StatusRequest {
    topic: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct LocalStatus {
    problems: Vec<Problem>,
    /// The partitions that the broker leads, by group.
    partitions: Vec<(u64, Tiers)>,
}

peer_request!(StatusRequest, Option<LocalStatus>, Service::RemoteStatus);

pub(crate) fn serve(remote: &Arc<Remote>) {
    peer_calls::serve(
        &remote.raft,
        remote,
        |remote, _, StatusRequest { topic }| async move {
            let local = remote.clone();
            remote.compute(move || local.local_status(topic)).await.ok()
        },
    );
}

impl Remote {
    /// Whether this broker or the cluster has a bucket.
    pub fn is_used(&self) -> bool {
        self.bucket.url().is_ok() || self.metadata.image().remote.is_claimed
    }

    /// Collects the state of one topic, or of all topics, from all brokers.
    pub async fn status(&self, topic: Option<String>, with_partitions: bool) -> Status {
        if !self.is_used() {
            return Status::default();
        }
        let (brokers, tiers) = self.collect_status(topic.clone()).await;
        let mut topics = BTreeMap::new();
        for handle in self.partitions.registry().topics() {
            let name = &handle.topic.name;
            if topic.as_ref().is_some_and(|it| it != name) {
                continue;
            }
            let mut status = TopicStatus {
                name: name.clone(),
                mode: self.mode(handle.settings.remote),
                sizes: Sizes::default(),
                unknown_partitions: 0,
                partitions: Vec::new(),
            };
            for slot in &handle.partitions {
                let known = tiers.get(&slot.group.0).copied();
                match known {
                    Some(tiers) => status.sizes += tiers.sizes,
                    None => status.unknown_partitions += 1,
                }
                status.partitions.extend(with_partitions.then_some(known));
            }
            topics.insert(name.clone(), status);
        }
        Status {
            url: self.bucket.url().ok().map(str::to_owned),
            backup: self.backup_status(),
            brokers,
            topics: topics.into_values().collect(),
        }
    }

    /// Returns the brokers, and the partitions by group.
    pub(crate) async fn collect_status(
        &self,
        topic: Option<String>,
    ) -> (Vec<BrokerStatus>, BTreeMap<u64, Tiers>) {
        let ids: Vec<u32> = self.metadata.image().brokers.keys().copied().collect();
        let request = StatusRequest { topic };
        let call = |id: &u32| peer_calls::call(&self.raft, *id, &request, CALL_TIMEOUT);
        let responses = join_all(Vec::from_iter(ids.iter().map(call))).await;
        let (mut brokers, mut tiers) = (Vec::new(), BTreeMap::new());
        for (id, response) in ids.into_iter().zip(responses) {
            let local = response.ok().flatten();
            tiers.extend(local.iter().flat_map(|it| &it.partitions).copied());
            brokers.push(BrokerStatus {
                id,
                responded: local.is_some(),
                problems: local.map(|it| it.problems).unwrap_or_default(),
            });
        }
        (brokers, tiers)
    }

    /// Returns this broker's part of the status. Blocks.
    fn local_status(&self, topic: Option<String>) -> LocalStatus {
        let mut led = self.partitions.registry().led(&Selection::All);
        led.retain(|(handle, _)| topic.as_ref().is_none_or(|it| *it == handle.topic.name));
        let partitions = led.iter().filter_map(|(handle, replica)| {
            let mut tiers = self.tiers(handle.settings.remote, replica);
            tiers.sizes.local_bytes = replica.log.size_on_disk();
            if tiers.sizes.pending_records > 0 {
                // The records can be uploaded and evicted concurrently.
                let pending = || {
                    let from = replica.view.local_start_offset();
                    replica.log.bytes_after(from.max(tiers.remote_end_offset))
                };
                tiers.sizes.pending_bytes = pending().or_else(|_| pending()).ok()?;
            }
            Some((replica.group().0, tiers))
        });
        LocalStatus {
            problems: self.problems(),
            partitions: partitions.collect(),
        }
    }

    fn mode(&self, storage: RemoteStorage) -> Mode {
        match storage {
            RemoteStorage::Tiered(_) => Mode::Tiered,
            RemoteStorage::ReadOnly => Mode::CopyDisabled,
            _ if self.bucket.settings().remote_backup_enable => Mode::Backup,
            _ => Mode::Local,
        }
    }

    /// The tiers of a replica, without the local and pending bytes, which need disk reads.
    pub fn tiers(&self, storage: RemoteStorage, replica: &Partition) -> Tiers {
        let (manifest, local_start_offset) = crate::read::remote_tier(replica);
        let (uploaded, end_offset) = (
            manifest.end(ChainKind::Unstable),
            replica.view.high_watermark(),
        );
        let is_copied = storage.tiering().is_some() || self.bucket.settings().remote_backup_enable;
        let pending = if is_copied { end_offset - uploaded } else { 0 };
        let bytes = |kind| manifest.chain(kind).bytes_from(manifest.start(kind));
        Tiers {
            start_offset: manifest.start_offset,
            local_start_offset,
            remote_end_offset: uploaded,
            end_offset,
            sizes: Sizes {
                remote_bytes: bytes(ChainKind::Stable) + bytes(ChainKind::Unstable),
                pending_records: pending.try_into().unwrap_or(0),
                ..Sizes::default()
            },
        }
    }

    /// The state of the backup; `None` if backup is off, or if the broker is still starting.
    pub fn backup_status(&self) -> Option<Backup> {
        if !self.is_used() || !self.metadata.has_caught_up() {
            return None;
        }
        let (settings, catalog) = (self.bucket.settings(), self.metadata.image().remote.catalog);
        let complete_at_ms = catalog
            .and_then(|it| it.complete_at_ms)
            .filter(|it| *it != LOST_AT_MS);
        let mut wait = self.backup_wait.0.lock().unpoisoned();
        let since = wait.take().unwrap_or_else(Instant::now);
        settings.remote_backup_enable.then(|| Backup {
            exists: complete_at_ms.is_some(),
            lag_ms: match complete_at_ms {
                Some(at_ms) => (self.partitions.now_ms() - at_ms).try_into().unwrap_or(0),
                None => wait.insert(since).elapsed().as_millis() as u64,
            },
            interval_ms: settings.remote_backup_interval_ms,
        })
    }

    /// This broker's failures, including the reason why its tasks have not started.
    pub fn problems(&self) -> Vec<Problem> {
        let mut all = self.bucket.problems.current();
        if let Err(error) = self.bucket.url()
            && self.has_remote_data()
        {
            all.push((Activity::Access, error.to_string()));
        }
        let problem = |(activity, message): (Activity, String)| Problem {
            activity: activity.name().to_owned(),
            message,
        };
        all.into_iter().map(problem).collect()
    }

    /// Whether the cluster still relies on its bucket.
    fn has_remote_data(&self) -> bool {
        let registry = self.partitions.registry();
        self.metadata.image().remote.is_claimed
            && (self.bucket.settings().remote_backup_enable
                || registry.topics().any(|it| it.settings.remote.is_enabled()))
    }

    /// Whether this broker, as the controller, knows that objects of existing topics are lost.
    pub(crate) fn has_lost_objects(&self) -> bool {
        let problems = self.bucket.problems.current();
        problems.iter().any(|it| it.0 == Activity::Integrity)
    }

    /// The problems that degrade the health. `/health` needs no authentication, so the entries omit
    /// the error messages, which reveal the bucket and its server.
    pub fn degraded(&self) -> Vec<String> {
        let overdue = self.backup_status().and_then(|it| it.overdue());
        let problems = self.problems().into_iter().map(|Problem { activity, .. }| {
            match self.bucket.problems.overdue_point() {
                Some(cause) if activity == Activity::Backup.name() => cause,
                _ if activity == Activity::Integrity.name() => {
                    "objects are missing from remote storage: see `drave remote status`".to_owned()
                }
                _ => format!("remote storage {activity} fails: see `drave remote status`"),
            }
        });
        problems.chain(overdue).collect()
    }
}
