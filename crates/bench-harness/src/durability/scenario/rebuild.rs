//! Rebuilds replicas on another broker, over a link with a long round trip that producers share.
//!
//! The reassigned partitions have one replica. All of their data therefore crosses one known link,
//! and a read afterwards verifies the new replicas.

use std::time::Duration;

use tokio::time::sleep;

use super::reassignments::{is_moving, reassign, wait_reassigned};
use super::stopwatch::Stopwatch;
use crate::durability::bulk;
use crate::durability::testbed::Testbed;
use crate::durability::topics::create_topic_on;
use crate::history::Bound;
use crate::network::Link;

const LINK_BYTES_PER_SECOND: u32 = 5_000_000;
/// The link between two brokers, in each direction.
pub(super) const LINK: Link = Link {
    lost: 0.0,
    delay: Duration::from_millis(15),
    jitter: Duration::ZERO,
    bytes_per_second: Some(LINK_BYTES_PER_SECOND),
};
/// The fraction of a full packet that is TCP payload.
const PAYLOAD_SHARE: f64 = 1448.0 / 1500.0;
/// The fraction of the link's spare bandwidth that the rebuild should use.
const UTILIZATION_MIN: f64 = 0.7;
const LATENCY_FACTOR_MAX: u64 = 2;

const SOURCE: u32 = 1;
const TARGET: u32 = 2;
const PARTITIONS: u32 = 6;
const RECORDS_PER_PARTITION: u64 = 250;
const BYTES: u64 = PARTITIONS as u64 * RECORDS_PER_PARTITION * bulk::RECORD_BYTES as u64;
/// Time in which the latency and the traffic without a rebuild are measured.
const BASELINE: Duration = Duration::from_secs(5);

pub(super) async fn distant_rebuild(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let cluster = testbed.cluster.clone();
    create_topic_on(&cluster, bulk::TOPIC, PARTITIONS, SOURCE).await?;
    bulk::fill(&cluster, RECORDS_PER_PARTITION).await?;
    // Let these writes settle, so that they don't distort the baseline.
    sleep(Duration::from_secs(1)).await;

    let network = testbed.driver.local()?.network()?;
    let sent_bytes = || network.traffic(SOURCE, TARGET).passed_bytes;
    let (baseline, before) = (Stopwatch::start(testbed.clock), sent_bytes());
    sleep(BASELINE).await;
    let baseline_us = baseline.interval_us();
    let used_rate = (sent_bytes() - before) as f64 / BASELINE.as_secs_f64();
    let spare_rate = (f64::from(LINK_BYTES_PER_SECOND) - used_rate).max(1.0) * PAYLOAD_SHARE;
    let limit = Duration::from_secs_f64(BYTES as f64 / (spare_rate * UTILIZATION_MIN));
    let note = format!("the link had {:.1} MB/s to spare", spare_rate / 1e6);
    testbed.notes.push(note);

    let megabytes = BYTES / 1_000_000;
    testbed.begin_fault(format!(
        "{megabytes} MB are reassigned from broker {SOURCE} to broker {TARGET}"
    ));
    let stopwatch = Stopwatch::start(testbed.clock);
    reassign(&cluster, bulk::TOPIC, (0..PARTITIONS).map(|_| vec![TARGET])).await?;
    let is_done = async || is_moving(&cluster).await == Some(false);
    let rebuild = Bound::Transfer(stopwatch.time("rebuild", limit, is_done).await);
    let latency = Bound::Latency {
        baseline_us,
        during_us: stopwatch.interval_us(),
        factor: LATENCY_FACTOR_MAX,
    };
    testbed.bounds.extend([rebuild, latency]);

    testbed.local()?.network()?.set_all(Link::default());
    wait_reassigned(testbed).await?;
    testbed.end_fault().await?;
    bulk::verify(&cluster, PARTITIONS, RECORDS_PER_PARTITION).await
}
