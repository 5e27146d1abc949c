//! [`Block`]: consecutive entries in one buffer that belongs to the reader.
//!
//! The reader can change the payloads in place and send them without a copy. An [`crate::Entry`]
//! allows neither, and costs a reference count per payload.

use std::ops::Range;

use bytes::Bytes;

use crate::slabs::Slab;

/// Memory with a single owner.
pub(crate) enum Buffer {
    Slab(Slab),
    Heap(Vec<u8>),
}

impl AsMut<[u8]> for Buffer {
    fn as_mut(&mut self) -> &mut [u8] {
        match self {
            Buffer::Slab(slab) => slab.as_mut(),
            Buffer::Heap(bytes) => bytes,
        }
    }
}

/// An entry of a [`Block`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockEntry {
    /// See [`crate::Entry::term`].
    pub term: u64,
    /// See [`crate::Entry::tag`].
    pub tag: u8,
    /// The range of the buffer that holds the verified payload.
    pub payload: Range<usize>,
}

/// The result of [`crate::Log::read_block`].
pub struct Block {
    pub(crate) entries: Vec<BlockEntry>,
    pub(crate) buffer: Buffer,
    pub(crate) is_partial: bool,
}

impl Block {
    /// The entries in index order, and the buffer. Bytes outside the payloads may belong to other
    /// logs and must not be served.
    pub fn parts(&mut self) -> (&[BlockEntry], &mut [u8]) {
        (&self.entries, self.buffer.as_mut())
    }

    /// Whether the read stopped because the buffer was full, before it reached the reader's limit.
    pub fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// The bytes that the buffer has allocated outside the store's own memory limits.
    pub fn heap_bytes(&self) -> usize {
        match &self.buffer {
            Buffer::Slab(_) => 0,
            Buffer::Heap(bytes) => bytes.len(),
        }
    }

    /// Returns the buffer.
    pub fn freeze(self) -> Bytes {
        match self.buffer {
            Buffer::Slab(slab) => Bytes::from_owner(slab),
            Buffer::Heap(bytes) => bytes.into(),
        }
    }
}
