//! Confirms the leaders of the partitions whose fetch offsets are out of range.
//!
//! A stale leader lacks the newest records, and OFFSET_OUT_OF_RANGE resets the consumer. A pass
//! collects such partitions, so that they share one round trip. The pass is then repeated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_partition::Partition;
use drave_raft::GroupId;
use futures_util::future::join_all;
use kafka_protocol::ResponseError;

/// The timeout for a quorum to confirm the leader. After it, the quorum is considered lost.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(3);

/// The confirmations of one Fetch request.
#[derive(Default)]
pub(super) struct RangeChecks {
    is_confirmed: BTreeMap<GroupId, bool>,
    pending: BTreeMap<GroupId, Arc<Partition>>,
}

impl RangeChecks {
    /// The error for an offset that is out of range in `replica`.
    pub(super) fn error_of(&mut self, replica: &Arc<Partition>) -> ResponseError {
        match self.is_confirmed.get(&replica.group()) {
            Some(true) => return ResponseError::OffsetOutOfRange,
            Some(false) => {}
            None => drop(self.pending.insert(replica.group(), Arc::clone(replica))),
        }
        ResponseError::NotLeaderOrFollower
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) async fn confirm_pending(&mut self) {
        let pending = std::mem::take(&mut self.pending).into_iter();
        let checks = join_all(pending.map(|(group, replica)| async move {
            let confirmed = replica.confirm_leadership(CONFIRMATION_WAIT).await;
            (group, confirmed.is_ok())
        }));
        self.is_confirmed.extend(checks.await);
    }
}
