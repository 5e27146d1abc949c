//! Adjusts the history of a cluster that was restored from backups. Acknowledgements and reads in
//! the lost interval carry no guarantees.

use serde::{Deserialize, Serialize};

use super::{History, Outcome};
use crate::operation::{OperationKind, OperationResult};

/// The interval whose writes a restored cluster may have lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollback {
    /// When the earliest of the restored backups was taken.
    pub from_us: u64,
    /// When the restored cluster was running again.
    pub until_us: u64,
}

impl Rollback {
    fn applies_to(self, called_us: u64, answered_us: u64) -> bool {
        answered_us >= self.from_us && called_us <= self.until_us
    }
}

impl History {
    /// Returns the history that the guarantees cover. Records that were acknowledged or read in the
    /// lost interval may or may not exist. Later reads are dropped, because the consumers' offsets
    /// may refer to other records.
    pub(crate) fn without_lost_time(&self) -> Option<History> {
        let lost = self.rollback?;
        let mut history = self.clone();
        for write in &mut history.writes {
            if lost.applies_to(write.sent_us, write.answered_us) {
                let error = "the cluster was restored to an earlier state".to_owned();
                write.outcome = Outcome::GivenUp { error };
            }
        }
        for live in &mut history.live {
            live.seen.retain(|(seen_us, _)| *seen_us < lost.from_us);
        }
        history.read_until_us = lost.from_us;
        history.operations.retain_mut(|operation| {
            let is_lost = lost.applies_to(operation.called_us, operation.answered_us);
            let reads = matches!(
                operation.asked,
                OperationKind::TopicExists { .. } | OperationKind::FetchOffset
            );
            if is_lost {
                operation.answer = OperationResult::Unknown("the cluster was restored".to_owned());
            }
            !(is_lost && reads)
        });
        Some(history)
    }
}
