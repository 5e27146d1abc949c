//! Serves records from remote storage.
//!
//! A read returns only data from the [`cache`], and starts [`downloads`] for the missing data.

mod cache;
mod downloads;
mod search;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_config::memory::Memory;
use drave_partition::Partition;
use drave_partition::isolation::Isolation;
use drave_partition::log::read::{ReadRange, Records};
use drave_partition::tiers::chain::Node;
use drave_partition::tiers::manifest::Manifest;
use drave_protocol::batches::Batches;
use drave_protocol::fetch::AbortedTransaction;
use tokio::sync::Semaphore;

use self::cache::{Cache, CacheKey, Entry};
pub use self::cache::{Loading, Miss};
use self::downloads::WINDOW_MAX;
pub use self::search::SEARCH_TIMEOUT;
use crate::bucket::Bucket;
use crate::error::RemoteError;
use crate::format::Block;
use crate::problems::Activity;
use crate::rate::RateLimit;

/// Maximum number of downloads in flight for all consumers.
pub const DOWNLOADS_MAX: usize = 64;
/// The number of pages that are prefetched with a missing page. Without prefetching, a consumer
/// would get only one page of blocks per round trip.
const PAGES_AHEAD: usize = 3;
/// Pages get this fraction of the cache.
const PAGES_FRACTION: usize = 8;

/// A broker's reads from remote storage.
pub struct Reader {
    bucket: Arc<Bucket>,
    blocks: Arc<Cache<Block>>,
    pages: Arc<Cache<Vec<Node>>>,
    downloads: Semaphore,
    rate: RateLimit,
}

impl Reader {
    /// Creates a reader with an empty cache.
    pub fn new(bucket: Arc<Bucket>) -> Arc<Reader> {
        let bytes = Memory::of(&bucket.settings()).remote_cache;
        Arc::new(Reader {
            bucket,
            blocks: Cache::new(bytes - bytes / PAGES_FRACTION),
            pages: Cache::new(bytes / PAGES_FRACTION),
            downloads: Semaphore::new(DOWNLOADS_MAX),
            rate: RateLimit::default(),
        })
    }

    /// The memory that the cache uses.
    pub fn cached_bytes(&self) -> usize {
        self.blocks.used_bytes() + self.pages.used_bytes()
    }

    /// `remote.fetch.max.wait.ms`
    pub fn fetch_wait(&self) -> Duration {
        Duration::from_millis(self.bucket.settings().remote_fetch_max_wait_ms.into())
    }

    /// Reads records that were evicted from the local log, without waiting. Returns `None` if the
    /// offset is not in the remote tier. If `may_load` is false, a cache miss returns no records.
    pub fn read(
        self: &Arc<Self>,
        replica: &Partition,
        wanted: ReadRange,
        may_load: bool,
    ) -> Option<Result<Records, Miss>> {
        let (manifest, end) = remote_tier(replica);
        (manifest.start_offset..end)
            .contains(&wanted.offset)
            .then(|| {
                let read = self.read_blocks(&manifest, end, wanted, may_load);
                if let Err(Miss::Failed(error)) = &read {
                    self.bucket
                        .problems
                        .report_partition(Activity::Read, replica, error);
                }
                read
            })
    }

    /// Like [`Reader::read`], but waits for the object store.
    pub async fn load(
        self: &Arc<Self>,
        replica: &Partition,
        wanted: ReadRange,
    ) -> Option<Result<Records, RemoteError>> {
        loop {
            match self.read(replica, wanted, true)? {
                Ok(records) => return Some(Ok(records)),
                Err(Miss::Failed(error)) => return Some(Err(error)),
                Err(Miss::Loading(loading)) => loading.any().await,
            }
        }
    }

    fn read_blocks(
        self: &Arc<Self>,
        manifest: &Manifest,
        end: i64,
        wanted: ReadRange,
        may_load: bool,
    ) -> Result<Records, Miss> {
        let mut records = Records::default();
        if wanted.bytes_max == 0 && !wanted.at_least_one {
            return Ok(records);
        }
        let mut nodes = Vec::new();
        let listed = self.list_blocks(&manifest.stable.nodes, wanted.offset, end, &mut nodes);
        let Some(first) = nodes
            .first()
            .filter(|it| it.offsets.contains(&wanted.offset))
        else {
            return listed.and(Err(Miss::Failed(RemoteError::Uncovered(wanted.offset))));
        };
        if !may_load && self.blocks.find(key_of(manifest, first)).is_none() {
            return Ok(records);
        }
        let entries = self
            .request_blocks(manifest, &nodes)
            .map_err(Miss::Failed)?;
        for (node, entry) in nodes.iter().zip(entries) {
            let block = match entry.content() {
                Ok(block) => block,
                Err(_) if records.bytes > 0 => break,
                Err(miss) => return Err(miss),
            };
            if take_batches(&block, wanted, &mut records).is_break() {
                break;
            }
            entry.unpin();
            // Stop if an aborted transaction continues past this block, because the next block
            // lists it again. After a restore, the next block can also have another producer with
            // the same id.
            let is_aborting = block
                .aborted
                .iter()
                .any(|it| it.marker_offset >= node.offsets.end);
            if is_aborting || records.bytes >= wanted.bytes_max / 4 * 3 {
                break;
            }
        }
        Ok(records)
    }

    /// Appends the first blocks of `from..end`, as far as their pages are cached.
    fn list_blocks(
        self: &Arc<Self>,
        nodes: &[Node],
        from: i64,
        end: i64,
        blocks: &mut Vec<Node>,
    ) -> Result<(), Miss> {
        let mut wanted =
            (nodes.iter()).filter(|it| it.offsets.end > from && it.offsets.start < end);
        while let Some(node) = wanted.next() {
            // Pages are loaded a window before their blocks are requested.
            if blocks.len() > 2 * WINDOW_MAX {
                break;
            } else if node.level == 0 {
                blocks.push(node.clone());
            } else {
                // A page stays pinned until the pages below it have been loaded.
                let page = self.page_entry(node).map_err(Miss::Failed)?;
                let children = page.content().inspect_err(|_| {
                    for next in wanted.clone().take(PAGES_AHEAD).filter(|it| it.level > 0) {
                        if self.pages.spare_bytes() > 0
                            && let Ok(entry) = self.page_entry(next)
                        {
                            entry.unpin();
                        }
                    }
                })?;
                self.list_blocks(&children, from, end, blocks)?;
                page.unpin();
            }
        }
        Ok(())
    }

    fn page_entry(self: &Arc<Self>, node: &Node) -> Result<Arc<Entry<Vec<Node>>>, RemoteError> {
        self.pages.get(page_key(node), || {
            let (reader, node) = (self.clone(), node.clone());
            Box::pin(async move {
                let _download = reader.downloads.acquire().await;
                reader.bucket.page(&node).await
            })
        })
    }

    /// Caches a page that this broker uploads, because retention reads it soon.
    pub(crate) fn cache_page(&self, page: &Node, children: Vec<Node>) {
        let load = || Box::pin(std::future::ready(Ok(children))) as _;
        if self.pages.spare_bytes() > 0
            && let Ok(entry) = self.pages.get(page_key(page), load)
        {
            entry.unpin();
        }
    }

    /// Returns the children of a page, using the cache.
    pub(crate) async fn children(
        self: &Arc<Self>,
        page: &Node,
    ) -> Result<Arc<Vec<Node>>, RemoteError> {
        self.page_entry(page)?.take().await
    }
}

/// A replica's manifest and local log start offset, from the same entry.
pub(crate) fn remote_tier(replica: &Partition) -> (Arc<Manifest>, i64) {
    let shared = replica.view.read();
    (shared.current_manifest(), shared.log.start_offset())
}

fn page_key(page: &Node) -> CacheKey {
    (page.extent, page.offsets.end, false)
}

fn key_of(manifest: &Manifest, block: &Node) -> CacheKey {
    (
        block.extent,
        block.offsets.end,
        block.offsets.end <= manifest.attached_end,
    )
}

/// Adds the wanted batches of a block. Breaks if they do not all fit.
fn take_batches(block: &Block, wanted: ReadRange, records: &mut Records) -> ControlFlow<()> {
    let (mut place, mut end_offset, mut flow) = (0..0, 0, ControlFlow::Continue(()));
    for batch in Batches::of(&block.batches) {
        let after = batch.start + batch.bytes.len();
        let batch_end = batch.base_offset().saturating_add(batch.offset_count());
        let is_first = records.bytes + place.len() == 0 && wanted.at_least_one;
        if batch_end <= wanted.offset {
            place = after..after;
        } else if is_first || records.bytes + (after - place.start) <= wanted.bytes_max {
            (place.end, end_offset) = (after, batch_end);
        } else {
            flow = ControlFlow::Break(());
            break;
        }
    }
    if place.is_empty() {
        return flow;
    }
    records.bytes += place.len();
    // A small slice would keep the whole block in memory, outside of any budget.
    records
        .chunks
        .push(if place.len() < block.batches.len() / 2 {
            Bytes::copy_from_slice(&block.batches[place])
        } else {
            block.batches.slice(place)
        });
    if wanted.isolation == Isolation::ReadCommitted {
        let overlapping = (block.aborted.iter())
            .filter(|it| it.marker_offset >= wanted.offset && it.first_offset < end_offset);
        records
            .aborted
            .extend(overlapping.map(|it| AbortedTransaction {
                producer_id: it.producer_id,
                first_offset: it.first_offset,
            }));
    }
    flow
}
