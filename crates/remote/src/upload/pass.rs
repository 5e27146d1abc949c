//! Runs a set of jobs: builds, prepares, uploads and commits their objects in a pipeline.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_base::limits::{REMOTE_BLOCK_BYTES_MAX, REMOTE_OBJECT_BYTES_MAX};
use drave_config::Config;
use drave_config::memory::Memory;
use drave_object_store::{Store, StoreError};
use drave_partition::Partition;
use drave_partition::log::ReadError;
use drave_partition::tiers::chain::ObjectId;
use drave_partition::tiers::manifest::{PREPARED_MAX, Upload};
use drave_raft::GroupId;
use futures_util::{StreamExt, stream};
use tokio::task::JoinSet;
use tokio::time::Instant;
use uuid::Uuid;

use super::job::{Job, Turn};
use super::object::Object;
use crate::Remote;
use crate::bucket::Bucket;
use crate::error::RemoteError;
use crate::format::{Key, origin_of};
use crate::problems::Activity;
use crate::rate::RateLimit;

/// After this time, a pass only gives each remaining job its first turn. A large backlog therefore
/// does not delay the backup of other partitions.
const PASS_TIME: Duration = Duration::from_secs(3);
/// Partitions that prepare or commit at the same time.
const PROPOSALS_MAX: usize = 128;

/// The size of a full object.
fn object_bytes(config: &Config) -> usize {
    (Memory::of(config).remote_uploads / PREPARED_MAX)
        .clamp(REMOTE_BLOCK_BYTES_MAX, REMOTE_OBJECT_BYTES_MAX)
}

struct InFlight {
    /// One task, which is aborted with the pass.
    put: JoinSet<Result<(), StoreError>>,
    content: Bytes,
    uploads: Vec<(Arc<Partition>, Upload)>,
}

/// The state that outlives a pass.
pub(super) struct Pipeline {
    remote: Arc<Remote>,
    rate: RateLimit,
    /// The size of a full object.
    pub bytes_full: usize,
    /// The size of the next object. It shrinks while uploads time out, as on a slow link.
    bytes_max: usize,
    /// The memory of uploaded objects.
    buffers: Vec<Vec<u8>>,
    /// The partitions that the current pass has not completed.
    unfinished: BTreeSet<GroupId>,
}

impl Pipeline {
    pub(super) fn new(remote: Arc<Remote>) -> Pipeline {
        let bytes_max = object_bytes(&remote.bucket.settings());
        Pipeline {
            remote,
            rate: RateLimit::default(),
            bytes_full: bytes_max,
            bytes_max,
            buffers: Vec::new(),
            unfinished: BTreeSet::new(),
        }
    }

    pub(super) fn release_memory(&mut self) {
        self.buffers.clear();
    }

    /// Returns the partitions that need another pass.
    pub(super) async fn run(
        &mut self,
        mut jobs: Vec<Job>,
    ) -> Result<BTreeSet<GroupId>, RemoteError> {
        let store = self.remote.bucket.owned().await?;
        jobs.sort_by_key(|job| (job.lifetime(), job.replica.group()));
        let (mut jobs, mut in_flight) = (VecDeque::from(jobs), VecDeque::new());
        let started = Instant::now();
        self.unfinished.clear();
        while jobs
            .front()
            .is_some_and(|job| !job.has_begun || started.elapsed() < PASS_TIME)
        {
            let object = self.build(&mut jobs).await?;
            in_flight.extend(self.begin(&store, object).await);
            // Under a rate limit, the next object would delay this commit.
            let is_limited = self.bytes_per_second() < self.bytes_max as u64;
            if (is_limited || in_flight.len() == PREPARED_MAX)
                && let Some(oldest) = in_flight.pop_front()
            {
                self.commit(oldest).await?;
            }
            jobs.retain(|job| !self.unfinished.contains(&job.replica.group()));
        }
        for object in in_flight {
            self.commit(object).await?;
        }
        self.unfinished
            .extend(jobs.iter().map(|job| job.replica.group()));
        Ok(std::mem::take(&mut self.unfinished))
    }

    fn bytes_per_second(&self) -> u64 {
        self.remote
            .bucket
            .settings()
            .remote_log_manager_copy_max_bytes_per_second
    }

    async fn build(&mut self, jobs: &mut VecDeque<Job>) -> Result<Object, RemoteError> {
        let id = ObjectId {
            origin: origin_of(self.remote.metadata.image().cluster_id),
            nonce: Uuid::new_v4(),
        };
        // Under a rate limit, an object is a burst of at most a second.
        let bytes_max = self
            .bytes_per_second()
            .clamp(REMOTE_BLOCK_BYTES_MAX as u64, self.bytes_max as u64);
        let mut object = Object::new(
            id,
            bytes_max as usize,
            self.buffers.pop().unwrap_or_default(),
        );
        let (mut taken, bucket) = (std::mem::take(jobs), self.remote.bucket.clone());
        let filled = self
            .remote
            .compute(move || (fill(&bucket, &mut object, &mut taken), object, taken));
        let (outdated, object, left) = filled.await?;
        *jobs = left;
        self.unfinished.extend(outdated);
        Ok(object)
    }

    async fn begin(&mut self, store: &Store, object: Object) -> Option<InFlight> {
        let Object {
            id,
            bytes,
            mut uploads,
            ..
        } = object;
        self.rate
            .take(bytes.len(), || self.bytes_per_second())
            .await;
        let replicas: Vec<_> = uploads.iter().map(|(replica, _)| replica.clone()).collect();
        let proposals = replicas.into_iter().map(|replica| async move {
            replica
                .prepare_upload(id)
                .await
                .err()
                .map(|_| replica.group())
        });
        let failed = self.propose(proposals.collect()).await;
        uploads.retain(|(replica, _)| !failed.contains(&replica.group()));
        if uploads.is_empty() {
            return None;
        }
        let (store, content, mut put) = (store.clone(), Bytes::from(bytes), JoinSet::new());
        let parts = vec![content.clone()];
        put.spawn(async move { store.put(&Key::Data(id).to_string(), parts).await });
        Some(InFlight {
            put,
            content,
            uploads,
        })
    }

    async fn commit(&mut self, mut object: InFlight) -> Result<(), RemoteError> {
        let put = object
            .put
            .join_next()
            .await
            .and_then(Result::ok)
            .ok_or(ReadError::Stopping)?;
        let next = match put {
            Err(StoreError::TimedOut(_)) => self.bytes_max / 2,
            _ => self.bytes_max + self.bytes_max / 16,
        };
        self.bytes_max = next.clamp(REMOTE_BLOCK_BYTES_MAX, self.bytes_full);
        put?;
        self.buffers
            .extend(object.content.try_into_mut().map(Vec::from));
        let proposals = (object.uploads.into_iter()).map(|(replica, upload)| async move {
            replica
                .commit_upload(upload)
                .await
                .err()
                .map(|_| replica.group())
        });
        self.propose(proposals.collect()).await;
        Ok(())
    }

    /// Runs proposals that return their partition if they fail. Returns those partitions.
    async fn propose(
        &mut self,
        proposals: Vec<impl Future<Output = Option<GroupId>>>,
    ) -> BTreeSet<GroupId> {
        let outcomes: Vec<_> = stream::iter(proposals)
            .buffer_unordered(PROPOSALS_MAX)
            .collect()
            .await;
        let failed: BTreeSet<GroupId> = outcomes.into_iter().flatten().collect();
        self.unfinished.extend(&failed);
        failed
    }
}

/// Gives jobs their turns until the object is complete. Returns the outdated jobs. Blocks.
fn fill(bucket: &Bucket, object: &mut Object, jobs: &mut VecDeque<Job>) -> Vec<GroupId> {
    let mut outdated = Vec::new();
    while let Some(mut job) = jobs.pop_front() {
        match job.fill(object) {
            Ok(Turn::Done) => {}
            Ok(Turn::Outdated) => outdated.push(job.replica.group()),
            Ok(Turn::More) => {
                jobs.push_back(job);
                break;
            }
            Err(error) => {
                bucket
                    .problems
                    .report_partition(Activity::Export, &job.replica, &error.into())
            }
        }
        // A few long-lived records must not keep a large object of short-lived ones.
        let is_last = jobs.front().is_some_and(|next| {
            (next.lifetime() != job.lifetime() && object.bytes.len() >= REMOTE_BLOCK_BYTES_MAX)
                || (next.replica.topic != job.replica.topic && object.is_half_full())
        });
        if is_last || object.is_full() {
            break;
        }
    }
    outdated
}
