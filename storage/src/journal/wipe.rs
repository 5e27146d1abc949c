//! Replaces the dead bytes of a segment with zeros, including those that share a page with a live
//! payload. Like an append, this relies on a write preserving the other bytes of its page.

use std::io::{self, IoSlice};
use std::ops::Range;

use super::PAGE_BYTES;
use super::device::DeviceFile;
use super::segment::{RECORDS_START, Segment};
use crate::planted_bugs::{WIPE_INCLUDES_END, WIPE_ONLY_PAGES};

impl Segment {
    /// Wipes the bytes in `window` that are in no range of `live`, which is sorted by start. With
    /// `trusts_cache`, bytes that read as zeros are not written. All wipes are durable once a
    /// window has included the end of the file.
    pub(crate) fn wipe(
        &self,
        window: Range<u64>,
        live: impl Iterator<Item = Range<u64>>,
        trusts_cache: bool,
    ) -> io::Result<()> {
        let (file, end) = (self.file()?, window.end.min(self.length()));
        let (mut from, mut has_written) = (window.start.max(RECORDS_START.into()), false);
        for range in live.chain(std::iter::once(end..end)) {
            let to = end.min(range.start + u64::from(WIPE_INCLUDES_END.is_planted()));
            if from < to && !WIPE_ONLY_PAGES.is_planted() {
                has_written |= zero(&*file, from..to, trusts_cache)?;
            }
            from = from.max(range.end);
        }
        if has_written || end == self.length() {
            file.sync()?;
        }
        Ok(())
    }
}

/// Makes a range read as zeros. Returns whether that needed a write.
fn zero(file: &dyn DeviceFile, range: Range<u64>, trusts_cache: bool) -> io::Result<bool> {
    let page = PAGE_BYTES as u64;
    let pages = range.start.next_multiple_of(page)..range.end - range.end % page;
    let hole = match (!pages.is_empty()).then(|| file.punch_hole(pages.clone())) {
        Some(Ok(())) => pages,
        Some(Err(error)) if error.kind() != io::ErrorKind::Unsupported => {
            return Err(error);
        }
        _ => range.end..range.end,
    };
    let mut has_written = false;
    for part in [range.start..hole.start, hole.end..range.end] {
        let zeros = vec![0_u8; (part.end - part.start) as usize];
        let is_zero =
            || matches!(file.read(part.start, zeros.len()), Ok(Some(read)) if read == zeros);
        if zeros.is_empty() || trusts_cache && is_zero() {
            continue;
        }
        file.write(part.start, &mut [IoSlice::new(&zeros)])?;
        has_written = true;
    }
    Ok(has_written)
}
