//! This broker's metrics for each mirror. The only label is the mirror's name.

use drave_api::mirror::{PartitionStatus, ProblemKind};
use drave_broker::broker::Broker;

/// Values of one mirror on this broker.
#[derive(Clone, Debug)]
pub(crate) struct MirrorMetrics {
    pub name: String,
    pub is_paused: bool,
    pub fetched_bytes: u64,
    /// Problems of the controller's latest pass.
    pub problems: usize,
    /// The partitions that this broker leads and that follow the source.
    partitions: Vec<PartitionStatus>,
}

impl MirrorMetrics {
    pub(crate) fn all(broker: &Broker) -> Vec<MirrorMetrics> {
        let image = broker.metadata.image();
        let mirrors = &image.mirrors;
        let mut all = Vec::new();
        for (name, mirror) in &mirrors.by_name {
            let mut status = broker.mirrors.local_status(name);
            let (following, promoted): (Vec<_>, Vec<_>) = mirrors
                .topics_of(name)
                .partition(|(_, it)| it.phase.follows_source());
            // Once all topics are promoted, report only a diverged source. A missing source is no
            // longer a problem.
            let is_complete = following.is_empty() && !promoted.is_empty();
            let (_, mut problems) = status.sync.unwrap_or_default();
            problems.retain(|it| !is_complete || it.kind == ProblemKind::Diverged);
            let led = following
                .into_iter()
                .filter_map(|(topic, _)| status.topics.remove(topic));
            all.push(MirrorMetrics {
                name: name.clone(),
                is_paused: mirror.is_paused,
                fetched_bytes: status.fetched_bytes,
                problems: problems.len(),
                partitions: led.flatten().map(|it| it.status).collect(),
            });
        }
        all
    }

    /// The lag in records; `None` if it is unknown for every partition.
    pub(crate) fn lag_records(&self) -> Option<i64> {
        let known = self.partitions.iter().filter_map(|it| it.lag_records);
        known.reduce(i64::saturating_add)
    }

    /// The lag in seconds; `None` if it is unknown for every partition.
    pub(crate) fn lag_seconds(&self) -> Option<f64> {
        let known = self.partitions.iter().filter_map(|it| it.lag_ms);
        known.max().map(|ms| ms as f64 / 1000.0)
    }

    pub(crate) fn failing_partitions(&self) -> usize {
        self.partitions
            .iter()
            .filter(|it| it.problem.is_some())
            .count()
    }
}
