//! Measures latency as the produce rate rises, and CPU time per byte as the number of partitions
//! grows.

use std::time::Duration;

use crate::load::{Load, latency_at, throughput};
use crate::report::Figures;
use crate::servers::Servers;

/// Records of 1 KiB that are sent in each second, one load after the other.
const RATES: [u64; 9] = [
    1_000, 3_000, 10_000, 20_000, 40_000, 80_000, 160_000, 240_000, 320_000,
];
const PARTITIONS: [i32; 5] = [1, 10, 100, 1_000, 10_000];
/// Brokers that keep up with less than this of a rate have reached their limit.
const KEPT_UP: f64 = 0.9;

/// One target's points: what the load was, and what was measured.
pub(crate) struct Curve {
    pub(crate) target: &'static str,
    pub(crate) points: Vec<(f64, Figures)>,
}

fn load(name: &'static str, number: u64, partitions: i32, measured: Duration) -> Load {
    Load {
        name,
        topic: format!("curve-{name}-{number}"),
        partitions,
        record_bytes: 1024,
        warm_up: Duration::from_secs(2),
        measured,
    }
}

/// Has new brokers work for a while.
pub(crate) async fn warm_up(servers: &Servers, time: Duration) -> anyhow::Result<()> {
    let load = load("warm-up", 0, 6, time);
    load.create_topic(servers).await?;
    throughput(&load, servers).await?;
    load.delete_topic(servers).await
}

/// Measures latencies while the load rises, until the brokers can't keep up.
pub(crate) async fn rising_load(
    target: &'static str,
    servers: &Servers,
    measured: Duration,
) -> Curve {
    let mut points = Vec::new();
    for rate in RATES {
        let load = load("rate", rate, 6, measured);
        let run = async {
            load.create_topic(servers).await?;
            let figures = latency_at(&load, servers, rate).await?;
            load.delete_topic(servers).await?;
            anyhow::Ok(figures)
        };
        match run.await {
            Ok(figures) => {
                eprintln!("  {rate} records/s: {}", figures.sentence());
                let keeps_up = figures.records_a_second >= rate as f64 * KEPT_UP;
                points.push((figures.mb_a_second, figures));
                if !keeps_up {
                    break;
                }
            }
            Err(error) => {
                eprintln!("  {rate} records/s: {error:#}");
                break;
            }
        }
    }
    Curve { target, points }
}

/// Measures what a byte costs at full speed, with ever more partitions.
pub(crate) async fn more_partitions(
    target: &'static str,
    servers: &Servers,
    measured: Duration,
) -> Curve {
    let mut points = Vec::new();
    for partitions in PARTITIONS {
        let load = load("partitions", partitions as u64, partitions, measured);
        let run = async {
            load.create_topic(servers).await?;
            let figures = throughput(&load, servers).await?;
            load.delete_topic(servers).await?;
            anyhow::Ok(figures)
        };
        match run.await {
            Ok(figures) => {
                eprintln!("  {partitions} partitions: {}", figures.sentence());
                points.push((f64::from(partitions), figures));
            }
            Err(error) => {
                eprintln!("  {partitions} partitions: {error:#}");
                break;
            }
        }
    }
    Curve { target, points }
}
