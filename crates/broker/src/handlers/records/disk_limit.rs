//! Limits the bytes that one response reads from disk, and predicts the reads of the next response.
//!
//! The store reads ahead within a partition. A consumer of many partitions returns to each of them
//! only after many responses, so that read-ahead would fill the read buffers long before its use.
//! Such a consumer needs the partitions that the limit has skipped instead.

use drave_partition::log::read::ReadRange;

/// Reads are predicted for this many responses.
const RESPONSES_AHEAD: usize = 2;

/// A soft limit on the bytes that one response reads from disk. `P` is a partition.
pub(crate) struct DiskLimit<P> {
    bytes_max: usize,
    used: usize,
    /// The first of the skipped reads.
    next_reads: Vec<(P, ReadRange)>,
    /// The sum of the limits of all skipped reads.
    skipped_bytes: usize,
}

impl<P: Clone> DiskLimit<P> {
    pub(crate) fn new(bytes_max: usize) -> Self {
        DiskLimit {
            bytes_max,
            used: 0,
            next_reads: Vec::new(),
            skipped_bytes: 0,
        }
    }

    /// The limit of the next read. Reads are not cut down to a remainder, because small reads are
    /// expensive.
    pub(super) fn next_read(&self) -> usize {
        if self.used < self.bytes_max / 4 * 3 {
            self.bytes_max
        } else {
            0
        }
    }

    pub(super) fn charge(&mut self, bytes: usize) {
        self.used += bytes;
    }

    /// Records a read that the limit has left without records.
    pub(super) fn skip(&mut self, partition: &P, wanted: ReadRange) {
        let bytes_max = wanted.bytes_max.min(self.bytes_max);
        if self.skipped_bytes < self.bytes_ahead() {
            (self.next_reads).push((
                partition.clone(),
                ReadRange {
                    bytes_max,
                    ..wanted
                },
            ));
        }
        self.skipped_bytes = self.skipped_bytes.saturating_add(bytes_max);
    }

    pub(super) fn has_skipped(&self) -> bool {
        self.skipped_bytes > 0
    }

    /// The reads of the next responses. Empty if these return to a partition of this response.
    pub(super) fn next_reads(&self) -> &[(P, ReadRange)] {
        if self.skipped_bytes < self.bytes_ahead() {
            return &[];
        }
        &self.next_reads
    }

    fn bytes_ahead(&self) -> usize {
        self.bytes_max.saturating_mul(RESPONSES_AHEAD)
    }
}

#[cfg(test)]
mod tests {
    use drave_partition::isolation::Isolation;

    use super::*;

    fn predicted(skipped: usize, bytes_max: usize) -> Vec<(usize, usize)> {
        let mut limit = DiskLimit::new(200);
        let wanted = ReadRange {
            offset: 0,
            bytes_max,
            at_least_one: false,
            isolation: Isolation::ReadCommitted,
        };
        (0..skipped).for_each(|partition| limit.skip(&partition, wanted));
        assert_eq!(limit.has_skipped(), skipped > 0);
        let reads = limit.next_reads().iter();
        reads.map(|(at, range)| (*at, range.bytes_max)).collect()
    }

    #[test]
    fn reads_are_predicted_only_if_the_skipped_partitions_fill_two_responses() {
        assert_eq!(predicted(0, 100), []);
        assert_eq!(predicted(3, 100), []);
        assert_eq!(predicted(4, 100), [0, 1, 2, 3].map(|at| (at, 100)));
        assert_eq!(predicted(1_000, 100), predicted(4, 100));
        assert_eq!(predicted(1, usize::MAX), []);
        assert_eq!(predicted(9, usize::MAX), [(0, 200), (1, 200)]);
    }
}
