//! Draws the two charts of the performance page.

use std::fs;
use std::path::Path;

use anyhow::Context;
use plotters::prelude::*;

use super::TARGETS;
use crate::curves::{Curve, Curves};
use crate::figures::Figures;

const COLORS: [RGBColor; 3] = [
    RGBColor(200, 30, 80),
    RGBColor(30, 100, 180),
    RGBColor(110, 110, 110),
];

struct Axes {
    title: &'static str,
    x: &'static str,
    y: &'static str,
}

/// Writes both charts into `folder`.
pub(super) fn draw(folder: &Path, curves: &Curves) -> anyhow::Result<()> {
    fs::create_dir_all(folder).context("cannot create the directory for the charts")?;
    let p99 = |figures: &Figures| figures.p99_ms;
    let axes = Axes {
        title: "p99 produce latency by load (1 KiB, 6 partitions)",
        x: "MB/s",
        y: "ms",
    };
    plot(&folder.join("load.svg"), &axes, &curves.rising_load, p99)?;
    let cost = |figures: &Figures| Some(figures.cpu_seconds_a_gb);
    let axes = Axes {
        title: "CPU time per GB by number of partitions",
        x: "partitions",
        y: "CPU-s/GB",
    };
    let path = folder.join("partitions.svg");
    plot(&path, &axes, &curves.more_partitions, cost)
}

/// Draws the curves with logarithmic axes.
fn plot(
    path: &Path,
    axes: &Axes,
    curves: &[Curve],
    value: impl Fn(&Figures) -> Option<f64>,
) -> anyhow::Result<()> {
    let lines: Vec<(&str, Vec<(f64, f64)>)> = (curves.iter())
        .map(|curve| {
            let points = curve.points.iter();
            let points = points.filter_map(|(x, figures)| Some((*x, value(figures)?)));
            (curve.target, points.collect())
        })
        .collect();
    let all = || lines.iter().flat_map(|(_, points)| points);
    let range = |of: fn(&(f64, f64)) -> f64, above: f64| {
        let least = all().map(of).fold(f64::MAX, f64::min).max(1e-3);
        least * 0.8..all().map(of).fold(least, f64::max) * above
    };
    let root = SVGBackend::new(path, (800, 360)).into_drawing_area();
    root.fill(&WHITE)?;
    // Above the curves is room for their names.
    let (xs, ys) = (range(|point| point.0, 1.25), range(|point| point.1, 8.0));
    let mut chart = ChartBuilder::on(&root)
        .caption(axes.title, ("sans-serif", 16))
        .margin(10)
        .x_label_area_size(40)
        .y_label_area_size(60)
        .build_cartesian_2d(xs.log_scale(), ys.log_scale())?;
    (chart.configure_mesh())
        .x_desc(axes.x)
        .y_desc(axes.y)
        .light_line_style(WHITE)
        .draw()?;
    for (index, (name, points)) in lines.iter().enumerate() {
        let color = COLORS[index % COLORS.len()];
        let title = TARGETS.iter().find(|(target, _)| target == name);
        (chart.draw_series(LineSeries::new(
            points.iter().copied(),
            color.stroke_width(2),
        ))?)
        .label(title.map_or(*name, |(_, title)| title))
        .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], color));
        let dots = points
            .iter()
            .map(|point| Circle::new(*point, 3, color.filled()));
        chart.draw_series(dots)?;
    }
    (chart.configure_series_labels())
        .position(SeriesLabelPosition::UpperLeft)
        .border_style(BLACK)
        .background_style(WHITE)
        .draw()?;
    root.present()?;
    Ok(())
}
