//! A chain: the roots of the trees that index consecutive offsets in remote storage.
//!
//! A *block* holds record batches. A *page* holds the nodes of the next lower level. Old roots are
//! folded into pages, so a chain grows with the logarithm of the partition's size. All types here
//! are persisted, in checkpoints and in the bucket.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Identifies an immutable object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectId {
    /// The last 64 bits of the id of the cluster that wrote the object.
    pub origin: u64,
    /// Random, except for the [`ObjectId::stamp`].
    pub nonce: Uuid,
}

impl ObjectId {
    /// A new id.
    pub fn random(origin: u64, now_ms: i64) -> ObjectId {
        let nonce = Uuid::new_v4().as_u128() >> 32 << 32 | u128::from((now_ms / 1_000) as u32);
        ObjectId {
            origin,
            nonce: Uuid::from_u128(nonce),
        }
    }

    /// The object's creation time, in seconds. A wrong clock only makes searches read more pages.
    pub fn stamp(self) -> u32 {
        self.nonce.as_u128() as u32
    }
}

/// A byte range of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Extent {
    /// The object.
    pub object: ObjectId,
    /// The position of the first byte.
    pub position: u32,
    /// The number of bytes.
    pub length: u32,
    /// The CRC-32C of the bytes.
    pub crc: u32,
}

/// Refers to a block or a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node's level in the tree, which is 0 for a block.
    pub level: u8,
    /// The offsets of the node; never empty. The first batch can begin earlier or later.
    pub offsets: Range<i64>,
    /// The size of the node's batches; 0 for a page that was truncated while it was unreadable.
    pub bytes: u64,
    /// The greatest timestamp of its records, or -1.
    pub timestamp_max: i64,
    /// Like `timestamp_max`, but with the upload time for batches without timestamps.
    pub retained_since_ms: i64,
    /// The minimum and maximum [`ObjectId::stamp`] of this node and its descendants.
    pub stamps: (u32, u32),
    /// The node's location.
    pub extent: Extent,
}

/// Nodes with consecutive offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    /// The root nodes, ascending by offset.
    pub nodes: Vec<Node>,
    /// The last compaction that was complete when the chain was started.
    pub first_round: u64,
    /// When the chain was begun, or last reached the uncompacted part of the log.
    pub synced: Synced,
}

/// A compaction and a time, from which the earliest removal of a tombstone can be computed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Synced {
    /// The number of a permit or a round of compaction.
    pub round: u64,
    /// The time in ms since 1970.
    pub at_ms: i64,
}

impl Chain {
    /// The offset after the last node, and at least `start`.
    pub fn end(&self, start: i64) -> i64 {
        self.nodes
            .last()
            .map_or(start, |it| it.offsets.end.max(start))
    }

    /// The chain's bytes from `start` on. A partly deleted node is prorated by its offsets.
    pub fn bytes_from(&self, start: i64) -> u64 {
        let share = |Node { offsets, bytes, .. }: &Node| {
            let kept = (offsets.end - offsets.start.max(start)).max(0) as u128;
            (u128::from(*bytes) * kept / (offsets.end - offsets.start).max(1) as u128) as u64
        };
        self.nodes.iter().map(share).sum()
    }

    /// Whether the compaction `latest`, which removes tombstones and markers before `expired_end`,
    /// may remove one that this chain needs and does not have yet. That takes `retention_ms` from
    /// the chain's last sync. This check uses half of `retention_ms`, as a safety margin.
    pub fn may_miss_tombstones(&self, latest: Synced, expired_end: i64, retention_ms: i64) -> bool {
        self.nodes
            .last()
            .is_some_and(|it| it.offsets.end < expired_end)
            && latest.round > self.synced.round
            && (retention_ms == 0
                || latest.at_ms >= self.synced.at_ms.saturating_add(retention_ms / 2))
    }

    /// Adds a node, replacing the nodes that it covers. Returns `false` if the chain would not be
    /// consecutive from `start` on.
    pub(super) fn put(&mut self, node: &Node, start: i64) -> bool {
        let Range {
            start: from,
            end: to,
        } = node.offsets;
        if to <= start {
            return true;
        }
        let first = self.nodes.partition_point(|it| it.offsets.end <= from);
        let after = self.nodes.partition_point(|it| it.offsets.end <= to);
        let follows = self.nodes[..first]
            .last()
            .map_or(from <= start, |it| it.offsets.end == from);
        let precedes = self
            .nodes
            .get(after)
            .is_none_or(|it| it.offsets.start == to);
        let fits = from < to && follows && precedes;
        if fits {
            self.nodes.splice(first..after, [node.clone()]);
        }
        fits
    }

    /// Forgets the nodes that end at or before `start`.
    pub(super) fn trim(&mut self, start: i64) {
        self.nodes.retain(|it| it.offsets.end > start);
    }
}
