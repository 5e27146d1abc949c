//! All references to data objects at one time: the newest catalog's references, which a restore
//! needs, and the leaders' references, which consumers need.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_metadata::state::remote::CatalogId;
use drave_object_store::StoreError;
use drave_partition::tiers::chain::ObjectId;
use drave_partition::tiers::manifest::{ChainKind, Manifest};
use tokio::time::sleep;
use uuid::Uuid;

use crate::Remote;
use crate::backup::leaders;
use crate::bucket::read_catalog;
use crate::catalog::Catalog;
use crate::error::RemoteError;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const ATTEMPTS: usize = 4;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A topic id and a partition index.
pub(super) type PartitionId = (Uuid, usize);

/// The reason why an object is unreadable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Missing,
    Corrupt,
}

impl Fault {
    /// Classifies a read error. Returns it unchanged unless the object is missing or corrupt.
    pub(super) fn of(error: RemoteError) -> Result<Fault, RemoteError> {
        match error {
            RemoteError::Unreadable { cause, .. } => Fault::of(*cause),
            RemoteError::Store(StoreError::NotFound(_)) => Ok(Fault::Missing),
            error if error.is_corruption() => Ok(Fault::Corrupt),
            error => Err(error),
        }
    }
}

/// Retries a failed call, so that a long check survives a brief outage.
pub(super) async fn retry<T, F: Future<Output = Result<T, RemoteError>>>(
    attempt: impl Fn() -> F,
) -> Result<T, RemoteError> {
    let mut attempts = 1;
    loop {
        match attempt().await {
            Err(_) if attempts < ATTEMPTS => attempts += 1,
            outcome => return outcome,
        }
        sleep(RETRY_PAUSE).await;
    }
}

#[derive(Default)]
pub(super) struct References {
    pub topic: String,
    /// The manifests, oldest first.
    pub manifests: Vec<Arc<Manifest>>,
}

#[derive(Default)]
pub(super) struct Snapshot {
    pub partitions: BTreeMap<PartitionId, References>,
    /// The partitions whose leaders have not responded.
    pub unreported: usize,
    /// The newest catalog, if it is unreadable.
    pub lost_catalog: Option<(CatalogId, Fault)>,
}

impl Snapshot {
    /// Collects the references. Each reference was current at some time during this call.
    pub(super) async fn take(remote: &Remote) -> Result<Snapshot, RemoteError> {
        let mut snapshot = Snapshot::default();
        let catalog = snapshot.newest_catalog(remote).await?;
        for (id, topic) in catalog.iter().flat_map(|it| &it.topics) {
            for (index, partition) in topic.partitions.iter().enumerate() {
                for manifest in partition.manifests() {
                    snapshot.add((*id, index), &topic.name, manifest);
                }
            }
        }
        let image = remote.metadata.image();
        let placements = image.topics.values().flat_map(|it| &it.partitions);
        let groups = placements.map(|it| it.group).collect();
        let reports = leaders::collect(remote, groups, None).await;
        for topic in image.topics.values() {
            for (index, placement) in topic.partitions.iter().enumerate() {
                match reports.get(&placement.group) {
                    Some(report) => snapshot.add((topic.id, index), &topic.name, &report.manifest),
                    None => snapshot.unreported += 1,
                }
            }
        }
        Ok(snapshot)
    }

    /// A catalog counts as lost if two reads fail, and it is still the newest catalog between them.
    async fn newest_catalog(&mut self, remote: &Remote) -> Result<Option<Catalog>, RemoteError> {
        let mut failed = None;
        loop {
            let store = remote.bucket.owned().await?;
            let caught_up = remote.metadata.catch_up(CATCH_UP_TIMEOUT).await;
            caught_up.map_err(|error| error.refusal())?;
            let Some(id) = remote.metadata.image().remote.catalog_id() else {
                return Ok(None);
            };
            let fault = match read_catalog(&store, id).await {
                Ok(catalog) => return Ok(Some(catalog)),
                Err(error) => Fault::of(error)?,
            };
            if failed.replace(id) == Some(id) {
                self.lost_catalog = Some((id, fault));
                return Ok(None);
            }
        }
    }

    fn add(&mut self, id: PartitionId, topic: &str, manifest: &Arc<Manifest>) {
        let references = self.partitions.entry(id).or_default();
        topic.clone_into(&mut references.topic);
        references.manifests.push(manifest.clone());
        references.manifests.dedup();
    }

    /// The objects of uploads that may be in flight.
    pub(super) fn prepared(&self) -> impl Iterator<Item = &ObjectId> {
        let manifests = self.partitions.values().flat_map(|it| &it.manifests);
        manifests.flat_map(|it| &it.prepared)
    }

    /// An estimate of the referenced record batches.
    pub(super) fn bytes(&self) -> u64 {
        let newest = self
            .partitions
            .values()
            .filter_map(|it| it.manifests.last());
        let kinds = [ChainKind::Stable, ChainKind::Unstable, ChainKind::Rebuilt];
        newest
            .flat_map(|it| kinds.map(|kind| it.chain(kind).bytes_from(it.start(kind))))
            .sum()
    }
}
