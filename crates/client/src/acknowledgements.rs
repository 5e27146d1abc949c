//! Acknowledgements of records in a share group (KIP-932), and their offset ranges in a request.

use std::collections::BTreeMap;

/// A share consumer's acknowledgement of a record, numbered as in requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum AcknowledgeType {
    /// There is no record at the offset.
    Gap = 0,
    /// The record was processed.
    Accept = 1,
    /// The record may be delivered again.
    Release = 2,
    /// The record cannot be processed, and is not delivered again.
    Reject = 3,
}

/// Acknowledgements of one partition, by offset.
pub type Acknowledgements = BTreeMap<i64, AcknowledgeType>;

/// A range of consecutive offsets, as encoded in a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct AcknowledgedRange {
    pub(super) first_offset: i64,
    pub(super) last_offset: i64,
    /// One acknowledgement type for all offsets, or one for each offset.
    pub(super) types: Vec<i8>,
}

/// Merges consecutive offsets into ranges.
pub(super) fn ranges(acknowledgements: &Acknowledgements) -> Vec<AcknowledgedRange> {
    let mut ranges: Vec<AcknowledgedRange> = Vec::new();
    for (offset, kind) in acknowledgements {
        let kind = *kind as i8;
        match ranges.last_mut() {
            Some(last) if last.last_offset + 1 == *offset => {
                last.last_offset = *offset;
                last.types.push(kind);
            }
            _ => ranges.push(AcknowledgedRange {
                first_offset: *offset,
                last_offset: *offset,
                types: vec![kind],
            }),
        }
    }
    for range in &mut ranges {
        if range.types.iter().all(|kind| *kind == range.types[0]) {
            range.types.truncate(1);
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_offsets_form_one_range() {
        use AcknowledgeType::{Accept, Gap, Release};
        let given = [
            (3, Accept),
            (4, Accept),
            (6, Accept),
            (7, Release),
            (8, Gap),
        ];
        let range = |first_offset, last_offset, types: &[i8]| AcknowledgedRange {
            first_offset,
            last_offset,
            types: types.to_vec(),
        };
        assert_eq!(
            ranges(&given.into_iter().collect()),
            [range(3, 4, &[1]), range(6, 8, &[1, 2, 0])]
        );
        assert_eq!(ranges(&Acknowledgements::new()), []);
    }
}
