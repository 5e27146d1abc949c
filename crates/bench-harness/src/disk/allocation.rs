//! Tracks which pages of one file are allocated, both now and as of the last sync.
//!
//! The backing file system cannot provide this information: `SEEK_DATA` reports preallocated pages
//! as holes, and a simulated power cut writes zeros into pages that were holes.

use super::extents::Extents;
use super::space::Space;
use std::ops::Range;

/// Allocated pages of a file.
#[derive(Debug, Default)]
pub(super) struct Allocation {
    current: Extents,
    /// The pages as of the last sync; `None` if nothing has changed since.
    synced: Option<Extents>,
    /// Pages freed by hole punches that are not durable yet.
    punched: Extents,
    /// Sum of the pages that these holes freed; a page that was freed twice counts twice.
    punched_pages: u64,
    /// Value of [`Space::commits`] when these holes were punched.
    punched_in: u64,
}

impl Allocation {
    /// The allocation of an existing file, which is durable.
    pub(super) fn durable(pages: Extents) -> Self {
        Self {
            current: pages,
            ..Self::default()
        }
    }

    pub(super) fn current(&self) -> &Extents {
        &self.current
    }

    /// The pages as of the last sync.
    pub(super) fn synced(&self) -> &Extents {
        self.synced.as_ref().unwrap_or(&self.current)
    }

    fn change(&mut self) -> &mut Extents {
        self.synced.get_or_insert_with(|| self.current.clone());
        &mut self.current
    }

    /// Adds pages whose space the caller has already allocated.
    pub(super) fn insert(&mut self, start: u64, end: u64) {
        if self.current.missing(start, end) > 0 {
            self.change().insert(start, end);
        }
    }

    /// Frees the pages of a truncated or deleted file.
    pub(super) fn free(&mut self, start: u64, end: u64, space: &Space) {
        let pages = self.current.pages();
        self.change().remove(start, end);
        space.free(pages - self.current.pages());
    }

    /// Frees the pages of a hole. Returns the pages of earlier holes that have become durable.
    pub(super) fn punch(&mut self, start: u64, end: u64, space: &Space) -> Extents {
        let freed = self.current.within(start, end);
        let pages = freed.iter().map(|range| range.end - range.start).sum();
        let committed = self.take_committed(space.free_uncommitted(pages));
        self.change().remove(start, end);
        for Range { start, end } in freed {
            self.punched.insert(start, end);
        }
        self.punched_pages += pages;
        committed
    }

    /// Returns the pages of holes that have become durable without a sync of this file, given
    /// the current value of [`Space::commits`].
    pub(super) fn take_committed(&mut self, commits: u64) -> Extents {
        if std::mem::replace(&mut self.punched_in, commits) == commits {
            return Extents::default();
        }
        self.punched_pages = 0;
        let committed = std::mem::take(&mut self.punched);
        if let Some(synced) = &mut self.synced {
            for Range { start, end } in committed.within(0, u64::MAX) {
                synced.remove(start, end);
            }
        }
        committed
    }

    /// Makes the current allocation durable.
    pub(super) fn sync(&mut self, space: &Space) {
        space.commit(std::mem::take(&mut self.punched_pages), self.punched_in);
        self.punched = Extents::default();
        self.synced = None;
    }
}
