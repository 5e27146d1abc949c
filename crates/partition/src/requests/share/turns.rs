//! Ends the empty fetches of a queue early while other leaders may have records for it. librdkafka
//! fetches from one broker at a time, so each wait at a broker without records delays the others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::sessions::TopicPartition;
use crate::replica::Partition;
use crate::replica::share::queue::QueueRules;
use crate::requests::Partitions;

/// Two such waits between the records of a key leave time for over ten records per second.
const TURN_MS_MIN: u64 = 30;
/// The wait grows with a group's sessions, so that they end at most 200 fetches per second early.
const TURN_MS_PER_SESSION: u64 = 5;

impl Partitions {
    /// The time after which a fetch of the `wanted` partitions ends, even without records.
    pub fn share_turn(&self, group: &str, wanted: &[TopicPartition]) -> Option<Duration> {
        let rules = QueueRules::of(&self.image(), group)?;
        let has_work_elsewhere = |replica: Arc<Partition>| {
            let start = (replica.view.read().shares.get(group)).map(|it| it.start_offset);
            let start = start.map(|it| it.max(replica.view.log_start_offset()));
            replica.serving_epoch().is_none()
                && start.is_some_and(|it| it < replica.view.end_offset(rules.isolation))
        };
        let (registry, ids) = (self.registry(), wanted.iter().map(|(topic, _)| topic));
        let topics = BTreeSet::from_iter(ids).into_iter();
        let topics = topics.filter_map(|id| registry.by_id(id));
        // Only a replica knows whether a partition has unsettled records.
        let mut slots = topics.flat_map(|topic| &topic.partitions);
        let is_needed = slots.any(|slot| slot.replica().is_none_or(has_work_elsewhere));
        (is_needed && !self.is_group_paused(group)).then(|| {
            let sessions = self.share_sessions.count_of(group) as u64;
            Duration::from_millis(TURN_MS_MIN.max(sessions * TURN_MS_PER_SESSION))
        })
    }
}
