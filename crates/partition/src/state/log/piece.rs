//! [`Piece`]: consecutive batches of a compacted prefix, stored as one run in the store.

use drave_protocol::batches::{Batch, Batches};
use drave_raft::FormatError;
use drave_storage::RunRecord;
use serde::{Deserialize, Serialize};

use super::position::Offset;
use crate::limits::{PIECE_SECTIONS_MAX, SECTION_BYTES_MIN};
use crate::state::list::List;

/// The description of a piece. Its batches never change, but a cut can drop the first ones.
/// Persisted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Piece {
    pub run: u64,
    /// The offset of the first batch. The run may still have earlier batches, which are dead.
    pub start: Offset,
    /// The offset after the last batch.
    pub end: Offset,
    /// The total of the sections' bytes.
    pub bytes: u64,
    /// Ascending, and never empty.
    #[serde(with = "List::<u32>")]
    pub sections: Vec<Section>,
}

/// The batches from one offset up to the next section. Persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Section {
    /// The offset of the first batch.
    pub start: Offset,
    /// The exact size of the batches, which shows whether the store has lost one.
    pub bytes: u64,
    /// No record has a greater timestamp.
    pub timestamp_max: i64,
}

/// Returns the batch of a record in a run.
pub(crate) fn batch_of(record: &RunRecord) -> Result<Batch<'_>, FormatError> {
    let batch = Batches::of(&record.bytes).next();
    batch.ok_or_else(|| FormatError::Malformed("a compacted batch".to_owned()))
}

impl Piece {
    /// Describes a run with these records. Returns `None` if there are none.
    pub(super) fn describe(run: u64, records: &[RunRecord]) -> Result<Option<Piece>, FormatError> {
        let bytes: u64 = records.iter().map(|it| it.bytes.len() as u64).sum();
        let section_bytes = bytes.div_ceil(PIECE_SECTIONS_MAX).max(SECTION_BYTES_MIN);
        let mut sections: Vec<Section> = Vec::new();
        let mut end = Offset(0);
        for record in records {
            let batch = batch_of(record)?;
            let start = Offset(batch.base_offset());
            end = start + batch.offset_count();
            let batch_bytes = record.bytes.len() as u64;
            match sections.last_mut() {
                Some(last) if last.bytes < section_bytes => {
                    last.bytes += batch_bytes;
                    last.timestamp_max = last.timestamp_max.max(batch.timestamp_max());
                }
                _ => sections.push(Section {
                    start,
                    bytes: batch_bytes,
                    timestamp_max: batch.timestamp_max(),
                }),
            }
        }
        Ok(Piece::of_sections(run, sections, end))
    }

    /// Returns `None` if there are no sections.
    pub(super) fn of_sections(run: u64, sections: Vec<Section>, end: Offset) -> Option<Piece> {
        Some(Piece {
            run,
            start: sections.first()?.start,
            end,
            bytes: sections.iter().map(|it| it.bytes).sum(),
            sections,
        })
    }

    /// The place of the section that contains `offset`, or of the first section.
    pub(crate) fn section_at(&self, offset: Offset) -> usize {
        let after = self.sections.partition_point(|it| it.start <= offset);
        after.saturating_sub(1)
    }

    /// The offset at which the section at `place` ends.
    pub(crate) fn section_end(&self, place: usize) -> Offset {
        self.sections.get(place + 1).map_or(self.end, |it| it.start)
    }
}
