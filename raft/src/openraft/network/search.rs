//! Finds the last entry that a follower shares with its leader, with appends that have no entries.
//!
//! openraft's own search bisects the whole log, and reads and sends up to eight entries for each
//! step. On a saturated disk or link, those entries would delay every election by seconds. This
//! search reads nothing, and takes one round trip if the follower is up to date.

use std::ops::RangeInclusive;

/// The state of a search over the indexes of the leader's log.
#[derive(Debug)]
pub(crate) struct Search {
    first: u64,
    last: u64,
    /// The highest index that is known to match.
    matching: Option<u64>,
    /// The lowest index that is known not to match.
    conflicting: Option<u64>,
}

impl Search {
    pub(crate) fn new(indexes: RangeInclusive<u64>) -> Search {
        Search {
            first: *indexes.start(),
            last: *indexes.end(),
            matching: None,
            conflicting: None,
        }
    }

    /// The index to test next, or `None` if the search is complete.
    pub(crate) fn next_index(&self) -> Option<u64> {
        match (self.matching, self.conflicting) {
            (None, None) => Some(self.last),
            (Some(_), None) => None,
            // Probe the first index next, because a new replica has an empty log.
            (None, Some(conflicting)) => (self.first < conflicting).then_some(self.first),
            // Most followers lack few entries, so the steps from the end start small.
            (Some(matching), Some(conflicting)) => {
                let step = ((conflicting - matching) / 2).min(self.last - conflicting + 1);
                (step > 0).then(|| conflicting - step)
            }
        }
    }

    pub(crate) fn record(&mut self, index: u64, matches: bool) {
        if matches {
            self.matching = Some(index);
        } else {
            self.conflicting = Some(index);
        }
    }

    /// Returns the last matching index, and the first conflicting index if one was probed.
    pub(crate) fn result(&self) -> (Option<u64>, Option<u64>) {
        (self.matching, self.conflicting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Searches a follower whose log matches before `end`. Also returns the number of round trips.
    fn run(indexes: RangeInclusive<u64>, end: u64) -> ((Option<u64>, Option<u64>), usize) {
        let (mut search, mut round_trips) = (Search::new(indexes.clone()), 0);
        while let Some(index) = search.next_index() {
            assert!(indexes.contains(&index) && round_trips < 200);
            search.record(index, index < end);
            round_trips += 1;
        }
        (search.result(), round_trips)
    }

    #[test]
    fn the_search_finds_the_exact_log_end_of_any_follower() {
        for (first, last) in (0..4).flat_map(|first| (first..40).map(move |last| (first, last))) {
            for end in 0..=last + 2 {
                let matching = (end > first).then(|| last.min(end - 1));
                let conflicting = (end <= last).then(|| end.max(first));
                assert_eq!(run(first..=last, end).0, (matching, conflicting));
            }
        }
    }

    #[test]
    fn search_round_trips_depend_on_the_lag_and_not_on_the_log_length() {
        let last = 1 << 40;
        assert_eq!(run(0..=last, last + 1).1, 1);
        assert_eq!(run(0..=last, 0).1, 2);
        assert_eq!(run(0..=last, last).1, 3);
        assert!(run(0..=last, last - 8).1 <= 9);
    }
}
