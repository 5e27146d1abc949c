//! Predicts how a mirrored partition would behave after its promotion. Changes nothing.

use drave_metadata::state::topic_configs::TopicSettings;

use crate::replica::Partition;
use crate::state::log::ReadError;
use crate::state::tiers::manifest::ChainKind;

impl Partition {
    /// The log start offset that retention with these settings would choose now. If some records
    /// are only in remote storage, the result is an estimate and ignores `retention.ms`. Blocks.
    pub fn start_after_retention(&self, settings: &TopicSettings) -> Result<i64, ReadError> {
        let (mut start, local_start) =
            (self.view.log_start_offset(), self.view.local_start_offset());
        let is_local = start >= local_start;
        if let Some(bytes) = settings.retention_bytes.map(i64::cast_unsigned) {
            if self.log.bytes_from(local_start)? > bytes {
                start = self.log.start_of_newest(bytes, 0)?;
            } else if !is_local {
                let manifest = self.view.read().current_manifest();
                let newer = self.log.bytes_after(manifest.end(ChainKind::Stable))?;
                let mut fits = local_start;
                while start < fits {
                    let middle = start.midpoint(fits);
                    if newer + manifest.stable.bytes_from(middle) > bytes {
                        start = middle + 1;
                    } else {
                        fits = middle;
                    }
                }
            }
        }
        if let Some(ms) = settings.retention_ms.filter(|_| is_local) {
            let cutoff = self.clock.now_ms().saturating_sub(ms);
            loop {
                let expired = self.log.end_of_expired(cutoff)?;
                if expired.is_complete {
                    return Ok(start.max(expired.end));
                }
            }
        }
        Ok(start)
    }

    /// The timestamp of the first record of the oldest open transaction, if it is local. Blocks.
    pub fn oldest_transaction_time(&self) -> Option<i64> {
        let open = self.view.read().open_transactions();
        let first = open.iter().map(|it| it.first_offset).min()?;
        self.log
            .timestamp_at(first.max(self.view.local_start_offset()))
            .ok()?
    }
}
