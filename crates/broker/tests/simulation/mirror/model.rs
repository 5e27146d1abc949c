//! The source's topics, their workload, and the state that the checker needs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use rand::seq::SliceRandom;

use super::application::Application;
use super::source_log::SourceLog;
use crate::cluster::{Cluster, EXPIRING, LEDGER, STATE, TRIMMED, TopicPartition};
use crate::history::RecordId;

pub(super) const GROUP: &str = "readers";
/// Each topic with one of its configs. All but the ledger have transactions. The source never
/// applies retention, so the expiring topic loses records only after its promotion.
pub(super) const TOPICS: [(&str, (&str, &str)); 4] = [
    (LEDGER, ("retention.ms", "-1")),
    (STATE, ("cleanup.policy", "compact")),
    (TRIMMED.0, ("retention.ms", "-1")),
    (EXPIRING.0, ("retention.bytes", "3000")),
];
pub(super) const PLACES: [TopicPartition; 5] =
    [(LEDGER, 0), (LEDGER, 1), (STATE, 0), TRIMMED, EXPIRING];

/// The partitions of some topics.
pub(super) fn places(topics: &[&str]) -> Vec<TopicPartition> {
    PLACES
        .into_iter()
        .filter(|it| topics.contains(&it.0))
        .collect()
}

/// The state that the source, the clients and the checker share.
pub(super) struct Scenario {
    pub cluster: Arc<Cluster>,
    /// The topics of the planned promotion.
    pub planned: Vec<&'static str>,
    /// The other topics, which are promoted without the source.
    pub forced: Vec<&'static str>,
    model: Mutex<Model>,
}

#[derive(Default)]
pub(super) struct Model {
    pub logs: BTreeMap<TopicPartition, SourceLog>,
    /// Has two more topics, which are promoted separately.
    pub application: Application,
    pub producer_ids: Vec<i64>,
    /// The source refuses connections and requests until this time.
    pub down_until_ms: u64,
    /// Whether a Fetch response has the requested size instead of a random size.
    pub fills_responses: bool,
    /// Whether the source's clients have left the topics of the planned promotion.
    pub is_drained: bool,
    /// Whether they have also left the other topics.
    pub is_idle: bool,
    /// The maximum high watermark of any replica. The source deletes no records beyond it.
    pub copied: BTreeMap<TopicPartition, i64>,
    /// The highest log start offset of any replica.
    pub log_starts: BTreeMap<TopicPartition, i64>,
    /// The Raft group of the newest copy, and the highest leader epoch.
    pub epochs: BTreeMap<TopicPartition, (u64, i32)>,
    pub import_ends: BTreeMap<TopicPartition, i64>,
    /// The records that new producers have written, with their acknowledged offsets.
    pub produced: BTreeMap<TopicPartition, Vec<(i64, RecordId)>>,
}

impl Scenario {
    pub(super) fn new(cluster: Arc<Cluster>, number: u64) -> Arc<Scenario> {
        let mut planned = TOPICS.map(|it| it.0).to_vec();
        planned.shuffle(&mut *cluster.rng());
        let forced = planned.split_off(cluster.random(1..TOPICS.len() as u64) as usize);
        let start = || [0, 1_000, 5 << 32][cluster.random(0..3) as usize];
        let logs = PLACES
            .map(|place| (place, SourceLog::starting_at(start())))
            .into();
        let model = Mutex::new(Model {
            logs,
            application: Application::new(number),
            producer_ids: vec![0, 1, 2],
            ..Model::default()
        });
        Arc::new(Scenario {
            cluster,
            planned,
            forced,
            model,
        })
    }

    pub(super) fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock().unwrap()
    }

    /// Writes the source's history. Its producers have the ids from 0 on, and `colliding_ids`.
    pub(super) fn fill(&self, colliding_ids: [i64; 2]) {
        self.model().producer_ids.extend(colliding_ids);
        (0..40).for_each(|_| self.work());
        for (place, log) in &mut self.model().logs {
            if place.0 == STATE {
                log.compact(&self.cluster);
            } else if self.cluster.random(0..2) == 0 {
                log.start = self.between(log.start, log.group_offset);
            }
        }
    }

    /// Makes the source withhold the next records of the trimmed topic. Returns their offset.
    pub(super) fn withhold(&self) -> i64 {
        self.work();
        let end = self.model().logs[&TRIMMED].end;
        self.model().logs.get_mut(&TRIMMED).unwrap().withheld_from = Some(end);
        (0..3).for_each(|_| self.work());
        end
    }

    /// Deletes the withheld records in the source, but sometimes keeps the last record.
    pub(super) fn overtake(&self) {
        let mut model = self.model();
        let log = model.logs.get_mut(&TRIMMED).unwrap();
        (log.start, log.withheld_from) = (log.end - self.cluster.random(0..2) as i64, None);
    }

    /// Runs one step of the source's clients on each partition.
    pub(super) fn work(&self) {
        let (cluster, model) = (&self.cluster, &mut *self.model());
        model.application.work(cluster);
        if model.is_idle {
            return;
        }
        for (place, log) in &mut model.logs {
            let ids = &model.producer_ids;
            let producer = ids[cluster.random(0..ids.len() as u64) as usize];
            if model.is_drained && self.planned.contains(&place.0) {
                ids.iter()
                    .for_each(|id| log.end_transaction(*id, cluster.random(0..3) > 0));
                continue;
            }
            log.produce(
                cluster,
                producer,
                place.0 != LEDGER && producer != 1,
                place.0 == STATE,
            );
            for id in ids.iter().filter(|_| cluster.random(0..4) == 0) {
                log.end_transaction(*id, cluster.random(0..3) > 0);
            }
            match cluster.random(0..24) {
                0..6 => log.group_offset = self.between(log.group_offset, log.stable()),
                6..9 if place.0 == STATE => log.compact(cluster),
                6..9 if [TRIMMED, (LEDGER, 1)].contains(place) => {
                    let copied = model.copied.get(place).copied().unwrap_or(0);
                    log.start = self.between(log.start, copied.min(log.group_offset));
                }
                9 if cluster.fails(1) => log.elect_leader(),
                _ => {}
            }
        }
    }

    /// Chooses an offset from `low` on, often exactly `high`.
    fn between(&self, low: i64, high: i64) -> i64 {
        let span = (high - low).max(0) as u64;
        low + self.cluster.random(0..span + span / 3 + 1).min(span) as i64
    }
}
