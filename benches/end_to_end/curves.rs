//! Measures latency as the produce rate rises, and CPU time per byte as the number of partitions
//! grows.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;

use crate::arguments::Arguments;
use crate::figures::Figures;
use crate::load::{Load, latency_at, throughput};
use crate::servers::Servers;
use crate::target::{Target, recreate};

/// Records of 1 KiB that are sent in each second, one load after the other.
const RATES: [u64; 9] = [
    1_000, 3_000, 10_000, 20_000, 40_000, 80_000, 160_000, 240_000, 320_000,
];
const PARTITIONS: [i32; 5] = [1, 10, 100, 1_000, 10_000];
/// Brokers that keep up with less than this of a rate have reached their limit.
const KEPT_UP: f64 = 0.9;
/// Duration of the measurement for each point.
const POINT: Duration = Duration::from_secs(6);

/// One target's points: what the load was, and what was measured.
pub(crate) struct Curve {
    pub(crate) target: &'static str,
    pub(crate) points: Vec<(f64, Figures)>,
}

/// The data of both charts, with a curve for each target.
#[derive(Default)]
pub(crate) struct Curves {
    pub(crate) rising_load: Vec<Curve>,
    pub(crate) more_partitions: Vec<Curve>,
}

/// Measures each curve once, for all targets except the earlier build.
pub(crate) async fn measure(arguments: &Arguments, data: &Path) -> anyhow::Result<Curves> {
    let mut curves = Curves::default();
    let mut targets = Target::all(arguments);
    targets.retain(|target| *target != Target::Earlier);
    for target in targets {
        let name = target.name(arguments);
        eprintln!("charts: {name}");
        let folder = data.join(name);
        // Each curve gets new brokers, because some do not recover from the overload at its end.
        let servers = start(arguments, target, &folder).await.context(name)?;
        curves.rising_load.push(rising_load(name, &servers).await);
        servers.stop().await?;
        let servers = start(arguments, target, &folder).await.context(name)?;
        let curve = more_partitions(name, &servers).await;
        curves.more_partitions.push(curve);
        servers.stop().await?;
        std::fs::remove_dir_all(&folder).ok();
    }
    Ok(curves)
}

async fn start(arguments: &Arguments, target: Target, folder: &Path) -> anyhow::Result<Servers> {
    recreate(folder)?;
    target.start(arguments, folder, arguments.disk_rate).await
}

fn load(name: &'static str, number: u64, partitions: i32) -> Load {
    Load {
        name,
        topic: format!("curve-{name}-{number}"),
        partitions,
        record_bytes: 1024,
        warm_up: Duration::from_secs(2),
        measured: POINT,
    }
}

/// Measures latencies while the load rises, until the brokers can't keep up.
async fn rising_load(target: &'static str, servers: &Servers) -> Curve {
    let mut points = Vec::new();
    for rate in RATES {
        let load = load("rate", rate, 6);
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
async fn more_partitions(target: &'static str, servers: &Servers) -> Curve {
    let mut points = Vec::new();
    for partitions in PARTITIONS {
        let load = load("partitions", partitions as u64, partitions);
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
