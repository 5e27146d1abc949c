//! Finds the offsets that a partition's restore will recover, and the offsets that will be missing.
//!
//! A survey reads all pages and checks the size of each object. Only a download finds a corrupt
//! block.

use std::ops::Range;

use drave_api::restore::{Cause, Gap};
use drave_partition::tiers::chain::{Extent, Node};
use drave_partition::tiers::manifest::{ChainKind, Manifest};
use drave_storage::Unpoisoned;
use futures_util::future::try_join_all;

use super::gaps;
use super::until::Until;
use super::walk::{Part, Walk, or_gap};
use crate::Remote;
use crate::backup::repeated_input;
use crate::catalog::PartitionBackup;
use crate::error::RemoteError;
use crate::format::Key;

/// Maximum number of concurrent object checks for one partition.
const CHECKS_MAX: usize = 8;
/// Maximum number of blocks after the target time that are searched for earlier batches. For
/// further blocks, only the maximum timestamp is known.
const LATE_BLOCKS_MAX: usize = 16;

pub(super) struct Survey<'a> {
    /// The earlier manifests that are restored, and the current manifest.
    pub manifests: Vec<&'a Manifest>,
    /// The restored log.
    pub offsets: Range<i64>,
    pub gaps: Vec<Gap>,
}

impl Survey<'_> {
    /// The start of the restored log, once these offsets have been imported.
    pub(super) fn log_start(&self, imported: &Range<i64>) -> i64 {
        let offsets = self.manifests[0].start_offset..self.offsets.end;
        gaps::log_start(&self.gaps, offsets, imported)
    }
}

/// A partition to restore.
pub(super) struct Subject<'a> {
    pub backup: &'a PartitionBackup,
    pub is_deleted: bool,
    /// Whether backup was enabled in the original cluster.
    pub has_backup: bool,
    pub until_ms: Option<i64>,
    /// The offsets that earlier attempts have imported.
    pub imported: Range<i64>,
    /// The gaps that earlier attempts have skipped.
    pub skipped: Vec<Gap>,
}

impl<'a> Subject<'a> {
    pub(super) async fn survey(&self, remote: &Remote) -> Result<Survey<'a>, RemoteError> {
        let (backup, until_ms) = (self.backup, self.until_ms.unwrap_or(i64::MAX));
        let point = backup.point.as_ref();
        let manifests = backup
            .history
            .since(until_ms)
            .chain(repeated_input::manifests(backup, true));
        let manifests: Vec<&Manifest> = manifests.map(|it| &**it).collect();
        let (start, end) = (
            manifests[0].start_offset,
            backup.manifest.end(ChainKind::Unstable),
        );
        let mut gaps = self.skipped.clone();
        let walk = Walk::new(
            &remote.bucket,
            &manifests,
            start.max(self.imported.end)..end,
        );
        let until = scan(remote, walk, until_ms, &mut gaps).await?;
        gaps.retain(|gap| point.is_none_or(|it| gaps::is_loss(gap, it.end_offset)));
        let end = until.end().unwrap_or(end);
        for gap in self.omissions(start..end, &until) {
            gaps::add(&mut gaps, gap);
        }
        Ok(Survey {
            manifests,
            offsets: gaps::log_start(&gaps, start..end, &self.imported)..end,
            gaps,
        })
    }

    /// Returns the gaps not caused by corruption, such as deleted or never uploaded records.
    fn omissions(&self, Range { start, end }: Range<i64>, until: &Until) -> Vec<Gap> {
        let backup = self.backup;
        let is_after = |at_ms| self.until_ms.is_some_and(|it| at_ms > it.max(0));
        let is_deleted =
            is_after(backup.history.forgotten_at_ms) || (self.until_ms.is_some() && start == end);
        let is_behind = match backup.awaited {
            Some(_) if backup.complete_at_ms == 0 => true,
            None if self.is_deleted => false,
            None if self.has_backup && backup.complete_at_ms == 0 => true,
            _ => self.until_ms > Some(backup.complete_at_ms),
        };
        let awaited_end = backup.awaited.map_or(end, |it| it.0);
        let candidates = [
            (
                (start > 0 && is_deleted) || is_after(backup.history.replaced_at_ms),
                0..start,
                Cause::Deleted,
            ),
            (
                is_after(backup.history.compacted_at_ms),
                start..end,
                Cause::Compacted,
            ),
            (
                is_behind && until.end().is_none(),
                end..awaited_end,
                Cause::NotUploaded,
            ),
        ];
        let found = candidates.into_iter().filter(|it| it.0);
        found
            .map(|(_, offsets, cause)| Gap { offsets, cause })
            .chain(until.gap())
            .collect()
    }
}

async fn scan(
    remote: &Remote,
    mut walk: Walk<'_>,
    until_ms: i64,
    gaps: &mut Vec<Gap>,
) -> Result<Until, RemoteError> {
    let (mut until, mut late_blocks) = (Until::new(until_ms), 0);
    loop {
        let mut parts = walk.window(CHECKS_MAX, u64::MAX).await?;
        if parts.is_empty() {
            return Ok(until);
        } else if !until.is_reached {
            parts = try_join_all(parts.into_iter().map(|it| check(remote, it))).await?;
        }
        for part in parts {
            let observed = match part {
                Ok(node) if node.timestamp_max > until_ms && late_blocks < LATE_BLOCKS_MAX => {
                    late_blocks += usize::from(until.is_reached);
                    let uploaded_ms = i64::from(node.extent.object.stamp()) * 1_000;
                    let block = or_gap(&node, remote.bucket.block(&node).await)?;
                    block.map(|it| until.observe(&it.batches, node.offsets.start, uploaded_ms))
                }
                // Gap batches have the timestamp 0.
                Ok(node) if node.timestamp_max > until_ms || node.timestamp_max == 0 => Ok(()),
                part => part.map(|it| until.observe_early(it.offsets.end)),
            };
            if let (Err(gap), false) = (observed, until.is_reached) {
                gaps::add(gaps, gap);
            }
        }
    }
}

async fn check(remote: &Remote, part: Part<Node>) -> Result<Part<Node>, RemoteError> {
    let Ok(node) = part else { return Ok(part) };
    Ok(or_gap(&node, find(remote, node.extent).await)?.map(|()| node))
}

/// Checks that an object exists. The result is cached, because partitions share objects.
async fn find(remote: &Remote, extent: Extent) -> Result<(), RemoteError> {
    let (found, object) = (&remote.restore.found_objects, extent.object);
    let (digest, end) = (
        object.nonce.as_u64_pair().0,
        u64::from(extent.position) + u64::from(extent.length),
    );
    if found.lock().unpoisoned().get(&digest) < Some(&end) {
        let key = Key::Data(object).to_string();
        let size = remote.bucket.store_of(object).await?.size(&key).await?;
        if size < end {
            return Err(RemoteError::Corrupt(key));
        }
        found.lock().unpoisoned().insert(digest, size);
    }
    Ok(())
}
