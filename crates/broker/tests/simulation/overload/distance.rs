//! Scenarios in which many partitions fail over at once, also between distant brokers.

use std::sync::atomic::Ordering;

use anyhow::{Result, ensure};

use super::lab::{Lab, SETUP_MS_MAX};
use super::load::{LIGHT, Topic};
use crate::trace::now_ms;

/// The metadata of a single large topic would exceed the simulation's frame size.
const TOPICS: [&str; 10] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];

/// Kills the leader of all partitions during a write. Every broker has a replica of each partition,
/// in the same order, so the survivors also queue their elections in the same order.
pub(super) fn failover(
    lab: &mut Lab,
    partitions: usize,
    round_trip_ms: u64,
    ms_max: u64,
) -> Result<()> {
    (lab.cluster.park_after_ms).store(SETUP_MS_MAX, Ordering::Relaxed);
    let mut nodes = Vec::from_iter(0..lab.cluster.shape.nodes);
    nodes.rotate_left(lab.random_node());
    let replicas = vec![&nodes[..]; partitions / TOPICS.len()];
    let topics = TOPICS.iter().map(|name| lab.create(name, &replicas, &[]));
    let topics: Vec<Topic> = topics.collect::<Result<_>>()?;
    let places = || topics.iter().flat_map(|topic| topic.places());
    lab.set_round_trip_ms(round_trip_ms);
    lab.run_for(2_000)?;
    for topic in &topics {
        lab.send_burst(*topic, LIGHT.record_bytes);
    }
    lab.run_for(lab.cluster.random(10..1_000))?;
    let epochs = |lab: &Lab| places().filter_map(|it| lab.leader_epoch(it)).sum::<i32>();
    let (killed_ms, epochs_before) = (now_ms(), epochs(lab));
    lab.kill(nodes[0]);
    // A leader serves only after it has committed an entry.
    lab.wait_for("new leaders", SETUP_MS_MAX, |lab| {
        places().all(|place| lab.leader(place) != Some(nodes[0]))
    })?;
    let ms = now_ms() - killed_ms;
    let failed = (epochs(lab) - epochs_before) as usize - partitions;
    lab.record("failover_ms", ms);
    lab.record("failed_elections", failed as u64);
    ensure!(ms <= ms_max, "the failover took {ms} ms");
    ensure!(failed <= partitions / 100, "{failed} elections failed");
    Ok(())
}
