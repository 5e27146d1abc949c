//! A soak test in which retention deletes as fast as producers write. It charts the brokers'
//! resource usage and latency over time, to show whether they stay stable.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use plotters::coord::Shift;
use plotters::prelude::*;
use tokio::time::Instant;

use crate::load::{Load, latency_lingering};
use crate::servers::Servers;

/// Records of 1 KiB in each second.
const RATE: u64 = 10_000;
/// Retained of each of six partitions: they are full after less than a minute.
const RETENTION_BYTES: &str = "67108864";
/// The time between two points of the plot.
const WINDOW: Duration = Duration::from_secs(30);

/// What is drawn, with its unit.
const CURVES: [&str; 4] = [
    "Memory of three brokers (MB)",
    "File descriptors",
    "Disk usage (MB)",
    "p99 produce latency (ms)",
];

/// Minutes since the start, and a figure for each curve.
type Point = (f64, [f64; CURVES.len()]);

/// Writes at a steady rate for so long, and draws what has become of the brokers.
pub(crate) async fn measure(
    servers: &Servers,
    folder: &Path,
    minutes: u64,
    plot: &Path,
) -> anyhow::Result<()> {
    let load = Load {
        name: "steady",
        topic: "steady".to_owned(),
        partitions: 6,
        record_bytes: 1024,
        warm_up: Duration::ZERO,
        measured: WINDOW,
    };
    let configs = [("retention.bytes", RETENTION_BYTES)];
    load.create_topic_with(servers, &configs).await?;
    let (began, mut points) = (Instant::now(), Vec::<Point>::new());
    while began.elapsed() < Duration::from_secs(minutes * 60) {
        let figures = latency_lingering(&load, servers, RATE).await?;
        let descriptors = servers.pids().iter().map(|pid| descriptors(*pid));
        let point = [
            figures.resident_mb,
            descriptors.sum::<std::io::Result<usize>>()? as f64,
            used_bytes(folder) as f64 / 1e6,
            figures.p99_ms.unwrap_or(f64::NAN),
        ];
        let at = began.elapsed().as_secs_f64() / 60.0;
        eprintln!("  {at:.1} min: {point:.1?}");
        points.push((at, point));
        draw(plot, &points)?;
    }
    Ok(())
}

fn descriptors(pid: u32) -> std::io::Result<usize> {
    Ok(fs::read_dir(format!("/proc/{pid}/fd"))?.count())
}

/// Bytes of all files in a folder. Those that are deleted meanwhile count for nothing.
fn used_bytes(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => used_bytes(&entry.path()),
        Ok(found) => found.len(),
        Err(_) => 0,
    });
    bytes.sum()
}

/// Draws each curve by itself, all from zero on.
fn draw(path: &Path, points: &[Point]) -> anyhow::Result<()> {
    let root = SVGBackend::new(path, (800, 480)).into_drawing_area();
    root.fill(&WHITE)?;
    let areas = root.split_evenly((2, 2));
    for (which, (area, name)) in areas.iter().zip(CURVES).enumerate() {
        draw_curve(
            area,
            name,
            points.iter().map(|(at, point)| (*at, point[which])),
        )
        .context(name)?;
    }
    root.present()?;
    Ok(())
}

fn draw_curve(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    name: &str,
    points: impl Iterator<Item = (f64, f64)> + Clone,
) -> anyhow::Result<()> {
    let greatest = |of: fn((f64, f64)) -> f64| points.clone().map(of).fold(1.0, f64::max);
    let (minutes, most) = (greatest(|point| point.0), greatest(|point| point.1));
    let mut chart = ChartBuilder::on(area)
        .caption(name, ("sans-serif", 14))
        .margin(10)
        .x_label_area_size(30)
        .y_label_area_size(45)
        .build_cartesian_2d(0.0..minutes, 0.0..most * 1.2)?;
    (chart.configure_mesh())
        .x_desc("minutes")
        .x_label_formatter(&|minutes| format!("{minutes:.0}"))
        .max_light_lines(0)
        .draw()?;
    chart.draw_series(LineSeries::new(points, RGBColor(200, 30, 80)))?;
    Ok(())
}
