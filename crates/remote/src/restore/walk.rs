//! Visits the blocks of a partition's backup in the order of their offsets.

use std::ops::Range;

use drave_api::restore::{Cause, Gap};
use drave_partition::tiers::chain::Node;
use drave_partition::tiers::manifest::Manifest;
use drave_protocol::batches::Batches;

use crate::bucket::Bucket;
use crate::error::RemoteError;
use crate::format::Key;

/// A block, or a range of offsets without a readable block.
pub(super) type Part<T> = Result<T, Gap>;

pub(super) struct Walk<'a> {
    bucket: &'a Bucket,
    /// The nodes to visit, each with the start offset of its manifest. The next node is on top.
    stack: Vec<(Node, i64)>,
    /// The remaining offsets.
    offsets: Range<i64>,
}

impl<'a> Walk<'a> {
    /// Each of the `manifests` is used up to the start offset of the next one.
    pub(super) fn new(
        bucket: &'a Bucket,
        manifests: &[&Manifest],
        offsets: Range<i64>,
    ) -> Walk<'a> {
        let (mut stack, mut end) = (Vec::new(), i64::MAX);
        for manifest in manifests.iter().rev() {
            let nodes = manifest.stable.nodes.iter().chain(&manifest.unstable.nodes);
            for node in nodes
                .rev()
                .filter(|it| it.offsets.start.max(manifest.start_offset) < end)
            {
                let offsets = node.offsets.start..node.offsets.end.min(end);
                stack.push((
                    Node {
                        offsets,
                        ..node.clone()
                    },
                    manifest.start_offset,
                ));
            }
            end = end.min(manifest.start_offset);
        }
        Walk {
            bucket,
            stack,
            offsets,
        }
    }

    /// Returns the next block, without the offsets that earlier parts have covered.
    pub(super) async fn next(&mut self) -> Result<Option<Part<Node>>, RemoteError> {
        while !self.offsets.is_empty()
            && let Some((node, start)) = self.stack.pop()
        {
            let first = node.offsets.start.max(start);
            if node.offsets.end <= self.offsets.start.max(start) {
                continue;
            } else if first > self.offsets.start {
                let stored = first_stored(self.bucket, node.clone(), first).await?;
                if stored > self.offsets.start {
                    self.stack.push((node, start));
                    return Ok(Some(self.deleted_before(stored.min(self.offsets.end))));
                }
            }
            let end = node.offsets.end.min(self.offsets.end);
            let rest = Node {
                offsets: self.offsets.start..end,
                ..node.clone()
            };
            let part = match node.level {
                0 => Ok(rest),
                _ => match or_gap(&rest, self.bucket.page(&node).await)? {
                    Ok(children) => {
                        self.stack
                            .extend(children.into_iter().rev().map(|it| (it, start)));
                        continue;
                    }
                    Err(gap) => Err(gap),
                },
            };
            self.offsets.start = end;
            return Ok(Some(part));
        }
        Ok((!self.offsets.is_empty()).then(|| self.deleted_before(self.offsets.end)))
    }

    /// Returns up to `count` parts that total about `bytes`. The result is empty at the end of the
    /// walk.
    pub(super) async fn window(
        &mut self,
        count: usize,
        mut bytes: u64,
    ) -> Result<Vec<Part<Node>>, RemoteError> {
        let mut parts = Vec::new();
        while parts.len() < count
            && bytes > 0
            && let Some(part) = self.next().await?
        {
            bytes = bytes.saturating_sub(part.as_ref().map_or(0, |it| it.bytes));
            parts.push(part);
        }
        Ok(parts)
    }

    /// Returns a gap for records that were written and deleted between two catalogs.
    fn deleted_before(&mut self, end: i64) -> Part<Node> {
        let offsets = std::mem::replace(&mut self.offsets.start, end)..end;
        Err(Gap {
            offsets,
            cause: Cause::Deleted,
        })
    }
}

/// The offset from which the block with `offset` has records, and at most `offset`. A restore
/// imports whole blocks, so a gap must end there.
async fn first_stored(bucket: &Bucket, mut node: Node, offset: i64) -> Result<i64, RemoteError> {
    while node.level > 0 {
        let children = or_gap(&node, bucket.page(&node).await)?.unwrap_or_default();
        match children.into_iter().find(|it| it.offsets.end > offset) {
            Some(child) => node = child,
            None => return Ok(offset),
        }
    }
    let Ok(block) = or_gap(&node, bucket.block(&node).await)? else {
        return Ok(offset);
    };
    let first = Batches::of(&block.batches).find(|it| it.record_count() > 0);
    Ok(first.map_or(offset, |it| it.base_offset().min(offset)))
}

/// Turns a missing or corrupt object into a gap. An unavailable store remains an error.
pub(super) fn or_gap<T>(node: &Node, read: Result<T, RemoteError>) -> Result<Part<T>, RemoteError> {
    match read {
        Err(error) if error.is_corruption() => Ok(Err(Gap {
            offsets: node.offsets.clone(),
            cause: Cause::Object(Key::Data(node.extent.object).to_string()),
        })),
        read => read.map(Ok),
    }
}
