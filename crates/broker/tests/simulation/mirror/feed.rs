//! The source cluster, for scenarios that need mirrored topics without a migration.

use std::sync::Arc;

use drave_mirror::Mirroring;

use super::model::Scenario;
use super::source;
use super::source_log::SourceLog;
use crate::cluster::{Cluster, STATE, TopicPartition};

pub(crate) const BOOTSTRAP: &str = source::BOOTSTRAP;

/// A source whose logs change only on request. It has no transactions.
pub(crate) struct Feed(Arc<Scenario>);

impl Feed {
    /// Makes the source reachable for the brokers' mirrors.
    pub(crate) fn start(cluster: Arc<Cluster>) -> Feed {
        let scenario = Scenario::new(cluster, 0);
        for log in scenario.model().logs.values_mut() {
            *log = SourceLog::starting_at(0);
        }
        Mirroring::simulate_source(source::dial(scenario.clone()));
        Feed(scenario)
    }

    fn change<T>(&self, place: TopicPartition, change: impl FnOnce(&mut SourceLog) -> T) -> T {
        change(self.0.model().logs.get_mut(&place).unwrap())
    }

    /// Appends batches, and returns the log end offset.
    pub(crate) fn write(&self, place: TopicPartition, batches: u64) -> i64 {
        self.change(place, |log| {
            for _ in 0..batches {
                log.produce(&self.0.cluster, 0, false, place.0 == STATE);
            }
            log.end
        })
    }

    /// Compacts the compacted topic, and deletes the older half of any other.
    pub(crate) fn shrink(&self, place: TopicPartition) {
        self.change(place, |log| match place.0 {
            STATE => log.compact(&self.0.cluster),
            _ => log.start = log.start.midpoint(log.end),
        });
    }

    /// Replaces a log with an empty one.
    pub(crate) fn clear(&self, place: TopicPartition) {
        self.change(place, |log| *log = SourceLog::starting_at(0));
    }
}
