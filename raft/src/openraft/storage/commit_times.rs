//! [`CommitTimes`]: when a log's recent entries were committed.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Commits within this time share a sample, so an age can be too high by as much.
const RESOLUTION: Duration = Duration::from_millis(100);
const SAMPLES_MAX: usize = 32;

/// Each sample has the first index of a commit, and its time.
#[derive(Debug, Default)]
pub(super) struct CommitTimes(VecDeque<(u64, Instant)>);

impl CommitTimes {
    /// Records a commit that begins with the entry at `index`.
    pub(super) fn record(&mut self, index: u64) {
        let now = Instant::now();
        if self.0.back().is_none_or(|(_, at)| now >= *at + RESOLUTION) {
            if self.0.len() == SAMPLES_MAX {
                self.0.pop_front();
            }
            self.0.push_back((index, now));
        }
    }

    /// How long ago the entry at `index` was committed; the maximum if it precedes all samples.
    pub(super) fn age(&self, index: u64) -> Duration {
        let sample = self.0.iter().rfind(|(first, _)| *first <= index);
        sample.map_or(Duration::MAX, |(_, at)| at.elapsed())
    }
}
