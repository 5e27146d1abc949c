//! Predicts how a mirrored partition would behave after its promotion. Changes nothing.

use crate::replica::Partition;

impl Partition {
    /// The timestamp of the first record of the oldest open transaction, if it is local. Blocks.
    pub fn oldest_transaction_time(&self) -> Option<i64> {
        let open = self.view.read().open_transactions();
        let first = open.iter().map(|it| it.first_offset).min()?;
        self.log
            .timestamp_at(first.max(self.view.local_start_offset()))
            .ok()?
    }
}
