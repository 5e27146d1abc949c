//! [`Block`]: consecutive entries in one buffer that belongs to the reader.
//!
//! The reader can change the payloads in place and send them without a copy. An [`Entry`] allows
//! neither, and costs a reference count per payload.

use std::ops::Range;

use bytes::Bytes;

use crate::journal::Buffer;
use crate::log::Entry;

/// An entry of a [`Block`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockEntry {
    /// See [`Entry::term`].
    pub term: u64,
    /// See [`Entry::tag`].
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
    /// Copies consecutive entries.
    pub fn copy_of(entries: &[Entry]) -> Block {
        let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
        let mut buffer = Vec::with_capacity(bytes);
        let entries = entries.iter().map(|entry| {
            let start = buffer.len();
            buffer.extend_from_slice(&entry.payload);
            BlockEntry {
                term: entry.term,
                tag: entry.tag,
                payload: start..buffer.len(),
            }
        });
        Block {
            entries: entries.collect(),
            buffer: Buffer::Heap(buffer),
            is_partial: false,
        }
    }

    /// The entries in index order, and the buffer. Bytes outside the payloads may belong to other
    /// logs and must not be served.
    pub fn parts(&mut self) -> (&[BlockEntry], &mut [u8]) {
        (&self.entries, self.buffer.as_mut())
    }

    /// Whether the size of the buffer has ended the read before the reader's limit.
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
