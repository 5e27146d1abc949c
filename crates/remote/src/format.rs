//! The keys of a bucket and the layout of its data objects. docs/REMOTE-FORMAT.md describes them.

use bytes::Bytes;
use drave_metadata::state::remote::CatalogId;
use drave_partition::log::export::AbortedRange;
use drave_partition::tiers::chain::{Node, ObjectId};
use drave_protocol::batches::Batches;
use drave_raft::codec;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The version of all formats in the bucket. Catalogs can also use a newer version.
pub const VERSION: u8 = 1;
/// The key of the [`Marker`].
pub const MARKER_KEY: &str = "cluster.json";
/// The key of the newest [`CatalogId`], as JSON.
pub const LATEST_KEY: &str = "latest.json";
/// The folder of the objects with blocks and pages.
pub const DATA_FOLDER: &str = "data";
/// The folder of the catalogs.
pub const CATALOG_FOLDER: &str = "catalog";
/// The first bytes of a data object.
pub(crate) const DATA_HEADER: &[u8] = &[b'D', b'R', b'A', b'V', b'E', b'-', b'D', VERSION];
/// The length of the footer of a data object.
pub(crate) const FOOTER_BYTES: u64 = 12;

/// The ownership marker, which identifies the cluster that may write to a bucket.
#[derive(Debug, Serialize, Deserialize)]
pub struct Marker {
    /// The bucket's [`VERSION`].
    pub format: u32,
    /// The cluster id, as Kafka's tools show it.
    #[serde(default)]
    pub cluster_id: String,
}

/// An immutable object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// Blocks and pages.
    Data(ObjectId),
    /// A catalog.
    Catalog(CatalogId),
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Key::Data(ObjectId { origin, nonce }) => {
                let folder = nonce.as_bytes()[0];
                write!(
                    f,
                    "{DATA_FOLDER}/{folder:02x}/{origin:016x}-{}",
                    nonce.simple()
                )
            }
            Key::Catalog(CatalogId { sequence, nonce }) => {
                write!(f, "{CATALOG_FOLDER}/{sequence:016x}-{}", nonce.simple())
            }
        }
    }
}

impl Key {
    /// Returns `None` for a key that drave would not write.
    pub fn parse(key: &str) -> Option<Key> {
        let (number, nonce) = key.rsplit_once('/')?.1.split_once('-')?;
        let (number, nonce) = (u64::from_str_radix(number, 16).ok()?, nonce.parse().ok()?);
        let data = Key::Data(ObjectId {
            origin: number,
            nonce,
        });
        let catalog = Key::Catalog(CatalogId {
            sequence: number,
            nonce,
        });
        [data, catalog].into_iter().find(|it| it.to_string() == key)
    }
}

/// The [`ObjectId::origin`] of a cluster's objects.
pub fn origin_of(cluster_id: Uuid) -> u64 {
    cluster_id.as_u64_pair().1
}

/// Separates the region from a source such as `s3://BUCKET/PREFIX?region=eu-west-1`.
pub fn split_region(url: &str) -> (&str, Option<&str>) {
    let is_code = |it: &str| {
        (1..64).contains(&it.len())
            && it
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || it == b'-')
    };
    match url.split_once("?region=") {
        Some((url, region)) if url.starts_with("s3://") && is_code(region) => (url, Some(region)),
        _ => (url, None),
    }
}

/// The content of a node of level 0.
#[derive(Clone, Debug)]
pub struct Block {
    /// Record batches, in the format of a Fetch response.
    pub batches: Bytes,
    /// The aborted transactions that overlap the block. Empty in the unstable chain.
    pub aborted: Vec<AbortedRange>,
}

impl Block {
    /// The bytes that follow the batches.
    pub(crate) fn trailer(aborted: &[AbortedRange]) -> Bytes {
        codec::encode(VERSION, &aborted)
    }

    pub(crate) fn decode(node: &Node, mut batches: Bytes) -> Option<Block> {
        let length = usize::try_from(node.bytes).ok()?;
        let aborted = codec::decode(VERSION, batches.get(length..)?).ok()?;
        let (mut parsed, mut used) = (0, 0);
        for batch in Batches::of(&batches[..length]) {
            parsed += batch.bytes.len();
            if batch.base_offset() < node.offsets.end {
                used = parsed;
            }
        }
        batches.truncate(used);
        (parsed == length).then_some(Block { batches, aborted })
    }
}

/// The footer of a data object whose blocks have this length. It lets the collector distinguish
/// unused blocks from unused pages, which hold no records.
pub(crate) fn encode_footer(block_bytes: u32) -> Vec<u8> {
    let length = block_bytes.to_be_bytes();
    [
        length,
        crc_fast::crc32_iscsi(&length).to_be_bytes(),
        *b"DRVF",
    ]
    .concat()
}

/// Decodes a footer. Returns `None` if the object does not end with one.
pub(crate) fn decode_footer(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.first_chunk()?)).filter(|it| encode_footer(*it) == bytes)
}

pub(crate) fn encode_page(children: &[Node]) -> Bytes {
    codec::encode(VERSION, &children)
}

/// Returns `None` unless the children cover the page's offsets.
pub(crate) fn decode_page(page: &Node, bytes: Bytes) -> Option<Vec<Node>> {
    let mut children: Vec<Node> = codec::decode(VERSION, &bytes).ok()?;
    children.retain(|it| it.offsets.start < page.offsets.end);
    let last = &mut children.last_mut()?.offsets;
    last.end = last.end.min(page.offsets.end);
    let end = children.iter().try_fold(page.offsets.start, |next, it| {
        let follows = it.offsets.start == next && !it.offsets.is_empty();
        let fits = it.bytes <= page.bytes || page.bytes == 0;
        (follows && fits && it.level < page.level).then_some(it.offsets.end)
    });
    (end == Some(page.offsets.end)).then_some(children)
}
