//! Hides the elections of partitions from Kafka clients.
//!
//! Kafka replaces a leader in one step, so its clients take leader -1 for an outage. kafka-go then
//! drops records, and rskafka never refreshes its metadata.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use drave_metadata::broker::view::{ClusterView, PartitionInfo};
use drave_metadata::state::image::Placement;
use drave_storage::Unpoisoned;
use tokio::time::Instant;

/// A partition that has no leader for this long is offline, for example because of lost disks.
const ELECTION_MAX: Duration = Duration::from_secs(10);

/// For each group without a leader: its last epoch, and when a request first found it so.
#[derive(Default)]
pub(crate) struct Elections(Mutex<HashMap<u64, (i32, Instant)>>);

impl Elections {
    /// How Kafka clients see a partition that is electing a leader; `None` for any other partition.
    pub(crate) fn interim(
        &self,
        view: &ClusterView<'_>,
        placement: &Placement,
        partition: &PartitionInfo,
    ) -> Option<PartitionInfo> {
        let leader = partition
            .leader
            .is_none()
            .then(|| view.interim_leader(placement));
        let mut running = self.0.lock().unpoisoned();
        let (known, leader) = (running.remove(&placement.group), leader??);
        let term = view.last_epoch(placement);
        let since = known
            .filter(|it| it.0 == term)
            .map_or_else(Instant::now, |it| it.1);
        running.insert(placement.group, (term, since));
        (since.elapsed() < ELECTION_MAX).then(|| PartitionInfo {
            leader: Some(leader),
            // No tool may stop another broker now.
            in_sync: vec![leader.0 as i32],
            ..partition.clone()
        })
    }
}
