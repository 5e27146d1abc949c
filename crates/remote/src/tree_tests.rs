//! Builds trees of pages in memory for unit tests. An object is named by its stamp.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use drave_partition::tiers::chain::{Extent, Node, ObjectId};
use drave_partition::tiers::manifest::Manifest;
use futures_util::future::BoxFuture;
use uuid::Uuid;

use crate::bucket::Pages;
use crate::error::RemoteError;

pub(crate) fn object(stamp: u32) -> ObjectId {
    ObjectId {
        origin: 1,
        nonce: Uuid::from_u128(stamp.into()),
    }
}

/// A block of 10 offsets and 100 bytes.
pub(crate) fn block(stamp: u32, start: i64) -> Node {
    Node {
        level: 0,
        offsets: start..start + 10,
        bytes: 98,
        timestamp_max: 0,
        retained_since_ms: 0,
        stamps: (stamp, stamp),
        extent: Extent {
            object: object(stamp),
            position: 8,
            length: 100,
            crc: 0,
        },
    }
}

pub(crate) fn manifest(start_offset: i64, roots: Vec<Node>) -> Manifest {
    let mut manifest = Manifest::starting_at(start_offset);
    manifest.stable.nodes = roots;
    manifest
}

#[derive(Default)]
pub(crate) struct Trees {
    pub pages: BTreeMap<u32, Vec<Node>>,
    pub reads: AtomicUsize,
}

impl Trees {
    /// Adds a page that is newer than its children.
    pub(crate) fn page(&mut self, stamp: u32, children: Vec<Node>) -> Node {
        let page = Node {
            level: children[0].level + 1,
            offsets: children[0].offsets.start..children[children.len() - 1].offsets.end,
            stamps: (
                children.iter().map(|it| it.stamps.0).fold(stamp, u32::min),
                stamp,
            ),
            ..block(stamp, 0)
        };
        self.pages.insert(stamp, children);
        page
    }
}

impl Pages for Trees {
    fn children<'a>(&'a self, page: &'a Node) -> BoxFuture<'a, Result<Vec<Node>, RemoteError>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let children = self.pages.get(&page.extent.object.stamp()).cloned();
        Box::pin(async { children.ok_or(RemoteError::Corrupt(String::new())) })
    }
}
