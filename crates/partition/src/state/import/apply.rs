//! The state machine's rules for imports. Pure and deterministic.

use drave_api::mirror::OpenTransaction;
use drave_base::planted_bugs;
use drave_protocol::batches::{Batch, Batches};
use drave_protocol::marker::Marker;
use drave_protocol::record_batch::with_base_offset;

use super::state::{Ended, Fingerprint, Import};
use crate::state::log::keys::Keys;
use crate::state::producers::{BatchRefusal, Producers, Verdict};
use crate::state::view::Shared;

/// For this long after an import, a new producer must begin with sequence number 0. Its first batch
/// may have been refused during the promotion, and a later batch in flight must not overtake it.
const STRICT_SEQUENCES_MS: i64 = 60_000;

/// The command that a batch belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Producer,
    Source,
    /// An abort marker at the end of an import.
    Promotion,
    /// An import command that was computed from another state of the log.
    Outdated,
}

impl Origin {
    /// Decides whether a batch is appended at `base_offset`.
    pub(crate) fn check(
        self,
        import: Option<&mut Import>,
        producers: &Producers,
        (batch, base_offset): (&Batch<'_>, i64),
        clock: i64,
    ) -> Verdict {
        match (self, import) {
            (Origin::Producer, None) => producers.check(batch),
            (Origin::Producer, Some(import)) => check_produced(import, producers, batch, clock),
            (Origin::Source, Some(import))
                if import.ended.is_none() && batch.base_offset() == base_offset =>
            {
                if planted_bugs::CHECK_IMPORTED_SEQUENCES.is_planted()
                    && let refused @ Verdict::Refused(BatchRefusal::OutOfOrderSequence) =
                        producers.check(batch)
                {
                    return refused;
                }
                let last = import.last.insert(Fingerprint::of(batch));
                if i64::from(last.record_count) < batch.offset_count() {
                    import.sparse_end = last.end_offset;
                }
                Verdict::New
            }
            (Origin::Promotion, _) => Verdict::New,
            _ => Verdict::Refused(BatchRefusal::Importing),
        }
    }
}

fn check_produced(
    import: &Import,
    producers: &Producers,
    batch: &Batch<'_>,
    clock: i64,
) -> Verdict {
    let is_new = batch.producer_id() >= 0 && producers.epoch(batch.producer_id()).is_none();
    match &import.ended {
        None => Verdict::Refused(BatchRefusal::Importing),
        Some(ended)
            if is_new
                && batch.sequence_first() > 0
                && clock < ended.at_ms.saturating_add(STRICT_SEQUENCES_MS) =>
        {
            Verdict::Refused(BatchRefusal::OutOfOrderSequence)
        }
        Some(_) => producers.check(batch),
    }
}

impl Shared {
    /// Begins an import at `offset`. Returns `false` if the log is in use.
    pub(crate) fn begin_import(&mut self, offset: i64, keys: &mut Keys) -> bool {
        let is_unused = self.import.is_none() && self.log.next_offset() == 0 && offset >= 0;
        if is_unused {
            self.log.start_at(offset, keys);
            self.shares.trim(offset, &mut self.discarded_letters);
            self.import = Some(Box::default());
        }
        is_unused
    }

    /// Splits an import's payload into its batches and the CRC of the preceding batch. Without the
    /// CRC, batches from before and after a truncation of the source could be joined.
    pub(crate) fn split_import<'a>(&self, payload: &'a [u8]) -> (&'a [u8], Origin) {
        let last = self.import.as_ref().and_then(|it| it.last);
        match payload.strip_suffix(&last.map_or(0, |it| it.crc).to_be_bytes()) {
            Some(batches) => (batches, Origin::Source),
            None => (payload, Origin::Outdated),
        }
    }

    /// The open transactions, ordered by producer id.
    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        let open = self
            .producers
            .describe()
            .filter(|it| it.transactions.is_open());
        open.map(|it| OpenTransaction {
            producer_id: it.id,
            first_offset: it.transactions.first_offset,
        })
        .collect()
    }

    /// The payload of the command that ends the import now.
    pub(crate) fn abort_markers(&self, now_ms: i64) -> Vec<u8> {
        let mut payload = Vec::new();
        for (open, offset) in self
            .open_transactions()
            .iter()
            .zip(self.log.next_offset()..)
        {
            let marker = Marker {
                producer_id: open.producer_id,
                producer_epoch: self.producers.epoch(open.producer_id).unwrap_or(0),
                coordinator_epoch: 0,
                committed: false,
            };
            payload.extend_from_slice(&with_base_offset(&marker.encode(now_ms), offset));
        }
        payload
    }

    /// Describes the end of the import, if `markers` abort exactly the open transactions. Batches
    /// that were imported after the markers were computed can make the markers outdated.
    pub(crate) fn plan_end(&self, markers: &[u8], at_ms: i64) -> Option<Ended> {
        let written_at = Batches::of(markers)
            .next()
            .map_or(0, |it| it.timestamp_max());
        let is_open = self.import.as_ref().is_none_or(|it| it.ended.is_none());
        (is_open && self.abort_markers(written_at) == markers).then(|| Ended {
            offset: self.log.next_offset(),
            at_ms,
            aborted: self.open_transactions(),
        })
    }

    /// Called after the markers are appended.
    pub(crate) fn end_import(&mut self, ended: Ended) {
        if !planted_bugs::KEEP_IMPORTED_PRODUCERS.is_planted() {
            self.producers.clear();
        }
        self.import.get_or_insert_default().ended = Some(ended);
    }
}
