//! Reusable memory for reads of blocks, in huge pages where the kernel offers them.
//!
//! A heap buffer must be zeroed before each read, and a large one takes a page fault per 4 KiB.

use std::sync::{Arc, Mutex};

use drave_primitives::Unpoisoned;
use memmap2::{Advice, MmapMut};

/// The size of a huge page.
pub(crate) const SLAB_BYTES: usize = 2 << 20;
/// Smaller reads would waste most of a slab.
pub(crate) const SLAB_FILL_BYTES_MIN: usize = SLAB_BYTES / 4;
/// A slab gets a huge page after this many uses. A direct read into a huge page takes a third of
/// the CPU time. However, the first use faults in the whole page, which takes 3 ms in a virtual
/// machine that returns free memory to its host. A short replay would not repay that.
const SMALL_PAGE_USES: u64 = 8;

/// A bounded pool of slabs, which are mapped on demand.
pub(crate) struct Slabs(Arc<Mutex<Pool>>);

struct Pool {
    /// The unused slabs, each with its number of uses.
    free: Vec<(MmapMut, u64)>,
    /// How many more slabs may be in use.
    available: usize,
    /// Whether a slab was taken since the last call of [`Slabs::shrink`].
    is_active: bool,
}

/// Page-aligned memory that still holds the bytes of earlier reads. It returns to its pool on drop.
pub(crate) struct Slab {
    memory: Option<MmapMut>,
    uses: u64,
    pool: Arc<Mutex<Pool>>,
}

impl Slabs {
    pub(crate) fn new(bytes_max: usize) -> Slabs {
        Slabs(Arc::new(Mutex::new(Pool {
            free: Vec::new(),
            available: bytes_max / SLAB_BYTES,
            is_active: false,
        })))
    }

    /// Returns `None` if all slabs are in use.
    pub(crate) fn take(&self) -> Option<Slab> {
        let mut pool = self.0.lock().unpoisoned();
        let available = pool.available.checked_sub(1)?;
        let (memory, uses) = match pool.free.pop() {
            None => (MmapMut::map_anon(SLAB_BYTES).ok()?, 0),
            Some((_, SMALL_PAGE_USES)) => (map_huge_page()?, SMALL_PAGE_USES),
            Some(free) => free,
        };
        (pool.available, pool.is_active) = (available, true);
        Some(Slab {
            memory: Some(memory),
            uses: uses + 1,
            pool: self.0.clone(),
        })
    }

    /// Returns the unused slabs to the operating system, unless a slab was taken since the last
    /// call.
    pub(crate) fn shrink(&self) {
        let mut pool = self.0.lock().unpoisoned();
        if !std::mem::take(&mut pool.is_active) {
            let free = std::mem::take(&mut pool.free);
            drop(pool);
            drop(free);
        }
    }
}

fn map_huge_page() -> Option<MmapMut> {
    let memory = MmapMut::map_anon(SLAB_BYTES).ok()?;
    if let Err(error) = memory.advise(Advice::HugePage) {
        tracing::trace!(%error, "failed to request a huge page");
    }
    Some(memory)
}

impl AsRef<[u8]> for Slab {
    fn as_ref(&self) -> &[u8] {
        self.memory.as_deref().unwrap_or_default()
    }
}

impl AsMut<[u8]> for Slab {
    fn as_mut(&mut self) -> &mut [u8] {
        self.memory.as_deref_mut().unwrap_or_default()
    }
}

impl Drop for Slab {
    fn drop(&mut self) {
        let mut pool = self.pool.lock().unpoisoned();
        pool.free
            .extend(self.memory.take().map(|it| (it, self.uses)));
        pool.available += 1;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_slab_is_replaced_by_a_huge_page_once_after_repeated_use() {
        let slabs = Slabs::new(SLAB_BYTES);
        let is_new =
            |_: &u64| std::mem::replace(&mut slabs.take().expect("a slab").as_mut()[0], 7) == 0;
        let mapped: Vec<u64> = (0..100).filter(is_new).collect();
        assert_eq!(mapped, [0, SMALL_PAGE_USES]);
    }

    #[test]
    fn a_slab_is_reused_only_after_its_last_slice_is_dropped() {
        let slabs = Slabs::new(2 * SLAB_BYTES - 1);
        let mut slab = slabs.take().expect("a slab");
        slab.as_mut()[0] = 7;
        let slice = Bytes::from_owner(slab).slice(..1);
        assert!(slabs.take().is_none());
        drop(slice);
        slabs.shrink();
        assert_eq!(slabs.take().expect("the same slab").as_ref()[0], 7);
        slabs.shrink();
        slabs.shrink();
        assert_eq!(slabs.take().expect("a new slab").as_ref()[0], 0);
    }
}
