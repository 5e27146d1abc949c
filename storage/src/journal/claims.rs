//! The ranges that are being loaded from the device.
//!
//! A page that is still being read looks like a page cache miss. A reader therefore *claims* the
//! range that it loads. Otherwise each concurrent reader would count the range against the limits
//! on device reads, and would cause an additional throttling pause.

use std::sync::{Condvar, Mutex};

use drave_primitives::Unpoisoned;

use super::Place;

#[derive(Default)]
pub(super) struct Claims {
    ranges: Mutex<Vec<Place>>,
    released: Condvar,
}

/// A claim on a range. Other readers of the range wait until it is dropped.
pub(super) struct Claim<'a> {
    claims: &'a Claims,
    range: Place,
}

/// Whether a claim covers the middle of `range`. A small overlap is not worth a wait.
fn is_claimed(claimed: &[Place], range: Place) -> bool {
    claimed
        .iter()
        .any(|claimed| claimed.includes(range.middle()))
}

impl Claims {
    /// Returns `None` if the range is being loaded already.
    pub(super) fn try_claim(&self, range: Place) -> Option<Claim<'_>> {
        let mut ranges = self.ranges.lock().unpoisoned();
        if is_claimed(&ranges, range) {
            return None;
        }
        ranges.push(range);
        Some(Claim {
            claims: self,
            range,
        })
    }

    /// Waits while the range is being loaded. The caller must hold no claim and no read permit.
    pub(super) fn wait_for(&self, range: Place) {
        let ranges = self.ranges.lock().unpoisoned();
        let waited = (self.released).wait_while(ranges, |ranges| is_claimed(ranges, range));
        drop(waited.unpoisoned());
    }
}

impl Claim<'_> {
    pub(super) fn range(&self) -> Place {
        self.range
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        // Equal ranges exclude each other, so this removes one claim.
        (self.claims.ranges.lock().unpoisoned()).retain(|range| *range != self.range);
        self.claims.released.notify_all();
    }
}
