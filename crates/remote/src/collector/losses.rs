//! Confirms that objects missing from a listing are really lost. A listing can be stale, and does
//! not include later uploads.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::ledger::{Batch, Ledger};
use super::references::{Owner, References};
use super::walk::Visit;
use crate::Remote;
use crate::error::RemoteError;

/// After this many confirmed losses, the listing is trusted. The leaders verify each loss anyway.
const CONFIRMATIONS_MAX: usize = 64;
/// Maximum number of suspect stamps. Beyond it, the next search examines all objects.
const STAMPS_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct Losses {
    /// The error of the first lost object.
    pub error: Option<RemoteError>,
    /// The offset range that contains the lost objects, by Raft group.
    pub offsets: BTreeMap<u64, Range<i64>>,
    count: usize,
    stamps: BTreeSet<u32>,
}

impl Losses {
    /// Counts the references to the objects in `batch`, and checks the nodes whose objects were not
    /// listed.
    pub(super) async fn search(
        &mut self,
        remote: &Remote,
        references: &References,
        batch: &mut Batch,
    ) -> Result<(), RemoteError> {
        let mut counter = references.reference_counter(&*remote.bucket, batch);
        while let Some(suspects) = counter.step().await? {
            for (owner, visit) in suspects {
                self.examine(remote, owner, visit).await?;
            }
        }
        Ok(())
    }

    async fn examine(
        &mut self,
        remote: &Remote,
        owner: &Owner,
        visit: Visit,
    ) -> Result<(), RemoteError> {
        let (object, offsets) = (visit.node.extent.object, visit.node.offsets.clone());
        if remote
            .metadata
            .image()
            .remote
            .sources
            .contains_key(&object.origin)
        {
            return Ok(());
        } else if self.stamps.len() < STAMPS_MAX {
            self.stamps.insert(object.stamp());
        }
        if self.count < CONFIRMATIONS_MAX {
            let cause = match visit.corruption {
                Some(error) => error,
                None => match remote.recheck_size(visit.node.extent).await {
                    Err(error) if error.is_corruption() => RemoteError::Unreadable {
                        offsets: offsets.clone(),
                        cause: Box::new(error),
                    },
                    outcome => return outcome,
                },
            };
            self.error.get_or_insert(RemoteError::Lost {
                partition: owner.name.clone(),
                cause: Box::new(cause),
            });
        }
        self.count += 1;
        let known = self.offsets.entry(owner.group).or_insert(offsets.clone());
        *known = known.start.min(offsets.start)..known.end.max(offsets.end);
        Ok(())
    }

    /// Marks the suspects as due, so that the next search examines them again.
    pub(super) fn touch(&self, ledger: &mut Ledger) {
        if self.stamps.len() == STAMPS_MAX {
            ledger.touch_stamps((0, u32::MAX));
        }
        for stamp in &self.stamps {
            ledger.touch_stamps((*stamp, *stamp));
        }
    }
}
